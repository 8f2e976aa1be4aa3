//! The credentials in pull secrets, and the choice of those that apply to an image.
//!
//! Upstream: `pkg/credentialprovider`, `pkg/credentialprovider/secrets`.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use json_tree::Value;
use k8s_openapi::api::core::v1::Secret;
use proto::cri::AuthConfig;
use serde::{Deserialize, Serialize};
use sha2::Digest;

/// The key of Docker's own registry in its configuration files.
const DOCKER_HUB: &str = "index.docker.io";

/// Identifies a Secret object, or the service account for which a provider has returned a credential.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SecretId {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

/// An entry of a pull secret.
#[derive(Clone, PartialEq)]
pub struct PullCredential {
    /// What the runtime gets. It contains no server address: runtimes ignore credentials whose address is not exactly
    /// that of the registry, and the keys in secrets are patterns.
    pub auth: AuthConfig,
    pub source: SecretId,
    /// Equal for equal credentials in different secrets.
    pub hash: String,
}

/// What a pull carries.
#[derive(Clone, PartialEq)]
pub struct PullAuth {
    pub auth: AuthConfig,
    /// What other pods need to use the image; `None` for a login of the node, which all pods have.
    pub owner: Option<PullCredential>,
}

/// Bytes of all pull secrets of a pod, which can name a large one many times.
const SECRET_BYTES_MAX: usize = 4 << 20;

/// The credentials of several secrets.
#[derive(Default)]
pub struct PullKeyring {
    entries: Vec<(RegistryScope, PullCredential)>,
    bytes: usize,
}

/// The registry, or a part of it, that an entry is for.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RegistryScope {
    /// Host with port. Each `*` stands for any characters within one part between dots.
    host: String,
    /// Beginning of the repository's path; empty for all repositories.
    path: String,
}

impl PullKeyring {
    /// Adds the entries of a secret. Returns what is wrong with it; correct entries are used nevertheless.
    pub fn add(&mut self, secret: &Secret) -> Result<(), String> {
        self.bytes += secret
            .data
            .iter()
            .flatten()
            .map(|(_, data)| data.0.len())
            .sum::<usize>();

        if self.bytes > SECRET_BYTES_MAX {
            return Err(format!(
                "the pull secrets of the pod exceed {} MiB",
                SECRET_BYTES_MAX >> 20
            ));
        }

        let data = |key: &str| {
            secret
                .data
                .as_ref()
                .and_then(|data| data.get(key))
                .map(|data| data.0.as_slice())
        };

        let parse = |data: &[u8]| -> Result<Value, String> {
            serde_json::from_slice(data).map_err(|error| format!("it is not valid JSON: {error}"))
        };

        let entries = match secret.type_.as_deref() {
            Some("kubernetes.io/dockerconfigjson") => data(".dockerconfigjson")
                .map(|data| Ok::<_, String>(parse(data)?["auths"].take()))
                .transpose()?,
            Some("kubernetes.io/dockercfg") => data(".dockercfg").map(parse).transpose()?,
            _ => None,
        };

        let source = SecretId {
            namespace: secret.metadata.namespace.clone().unwrap_or_default(),
            name: secret.metadata.name.clone().unwrap_or_default(),
            uid: secret.metadata.uid.clone().unwrap_or_default(),
        };

        let mut wrong = Ok(());

        for (server, entry) in entries.as_ref().and_then(Value::as_object).into_iter().flatten() {
            match credentials(entry) {
                Ok(auth) => self.insert(server, auth, &source),
                Err(why) => wrong = Err(format!("the entry {server:?} {why}")),
            }
        }

        wrong
    }

    /// Adds a credential for the repositories that `pattern` covers.
    pub fn insert(&mut self, pattern: &str, auth: AuthConfig, source: &SecretId) {
        let hash = hash(&auth);

        self.entries.push((
            RegistryScope::parse(pattern),
            PullCredential {
                auth,
                source: source.clone(),
                hash,
            },
        ));
    }

    /// Returns the credentials for a repository such as `docker.io/library/busybox`, the most specific ones first.
    pub fn matching(&self, repository: &str) -> Vec<PullCredential> {
        let wanted = RegistryScope::parse(repository);

        let mut found: Vec<_> = self
            .entries
            .iter()
            .filter(|(scope, _)| scope.covers(&wanted))
            .collect();

        if found.is_empty() && wanted.host == "docker.io" {
            let is_hub = |scope: &RegistryScope| scope.host == DOCKER_HUB && scope.path.is_empty();
            found = self.entries.iter().filter(|(scope, _)| is_hub(scope)).collect();
        }

        // The order is stable: for equal keys, the order of the pod's secrets decides.
        found.sort_by_key(|(scope, _)| std::cmp::Reverse(scope.key()));

        found
            .into_iter()
            .map(|(_, credential)| credential.clone())
            .collect()
    }
}

impl RegistryScope {
    /// Reads a key of a secret: a URL, or a host with an optional port and path. `/v1/` and `/v2/` are parts of the
    /// registry's API and not of a repository.
    fn parse(text: &str) -> Self {
        let text = text
            .strip_prefix("https://")
            .or_else(|| text.strip_prefix("http://"))
            .unwrap_or(text);

        let text = text.split(['?', '#']).next().unwrap_or(text);
        let (host, path) = text.split_at(text.find('/').unwrap_or(text.len()));

        let path = if path.starts_with("/v1/") || path.starts_with("/v2/") {
            &path[3..]
        } else {
            path
        };

        RegistryScope {
            host: host.to_owned(),
            path: if path == "/" {
                String::new()
            } else {
                path.to_owned()
            },
        }
    }

    fn key(&self) -> String {
        format!("{}{}", self.host, self.path)
    }

    fn covers(&self, wanted: &RegistryScope) -> bool {
        let (host, port) = split_port(&self.host);
        let (wanted_host, wanted_port) = split_port(&wanted.host);
        let parts = host.split('.');
        let wanted_parts = wanted_host.split('.');

        port == wanted_port
            && wanted.path.starts_with(&self.path)
            && parts.clone().count() == wanted_parts.clone().count()
            && parts.zip(wanted_parts).all(|(pattern, part)| fits(pattern, part))
    }
}

/// Whether a pattern such as `*.example/team` applies to a repository.
pub fn covers(pattern: &str, repository: &str) -> bool {
    RegistryScope::parse(pattern).covers(&RegistryScope::parse(repository))
}

/// Splits `host:port`. A colon inside the brackets of an IPv6 address separates no port.
pub fn split_port(host: &str) -> (&str, &str) {
    match host.rsplit_once(':') {
        Some((name, port)) if !port.contains(']') => (name, port),
        _ => (host, ""),
    }
}

/// Whether `text` fits a pattern in which `*` stands for any characters.
fn fits(pattern: &str, text: &str) -> bool {
    let Some((start, rest)) = pattern.split_once('*') else {
        return pattern == text;
    };

    let Some(mut text) = text.strip_prefix(start) else {
        return false;
    };

    let mut pieces: Vec<&str> = rest.split('*').collect();
    let end = pieces.pop().unwrap_or_default();

    for piece in pieces {
        let Some(at) = text.find(piece) else { return false };
        text = &text[at + piece.len()..];
    }

    text.ends_with(end)
}

/// Reads the credentials of an entry. `auth` replaces user name and password, and an identity token replaces both.
pub fn credentials(entry: &Value) -> Result<AuthConfig, String> {
    let text = |name: &str| entry[name].as_str().unwrap_or_default().to_owned();
    let identity_token = text("identitytoken");
    let registry_token = text("registrytoken");

    if !identity_token.is_empty() || !registry_token.is_empty() {
        return Ok(AuthConfig {
            identity_token,
            registry_token,
            ..AuthConfig::default()
        });
    }

    let auth = text("auth");

    if auth.is_empty() {
        return Ok(AuthConfig {
            username: text("username"),
            password: text("password"),
            ..AuthConfig::default()
        });
    }

    let decoded = if auth.trim().ends_with('=') {
        STANDARD.decode(&auth)
    } else {
        STANDARD_NO_PAD.decode(&auth)
    };

    let decoded = decoded.ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let pair = decoded.as_deref().and_then(|text| text.split_once(':'));

    let (username, password) =
        pair.ok_or("has an invalid field auth: it must be base64(username:password)")?;

    Ok(AuthConfig {
        username: username.to_owned(),
        password: password.to_owned(),
        ..AuthConfig::default()
    })
}

fn hash(auth: &AuthConfig) -> String {
    let fields = [
        &auth.username,
        &auth.password,
        &auth.identity_token,
        &auth.registry_token,
    ];

    let text = serde_json::to_vec(&fields).expect("strings can always be encoded");

    sha2::Sha256::digest(text)
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    fn secret(name: &str, kind: &str, key: &str, content: &Value) -> Secret {
        let data = STANDARD.encode(content.to_string());

        json_tree::from_value(
            json!({"metadata": {"namespace": "shop", "name": name, "uid": format!("uid-{name}")},
            "type": format!("kubernetes.io/{kind}"), "data": {key: data}}),
        )
        .expect("a secret")
    }

    /// A keyring with one secret, in which every key has itself as user name.
    fn keyring(keys: &[&str]) -> PullKeyring {
        let auths: json_tree::Map = keys
            .iter()
            .map(|key| ((*key).to_owned(), json!({"username": key, "password": "p"})))
            .collect();

        let mut keyring = PullKeyring::default();

        let secret = secret(
            "s",
            "dockerconfigjson",
            ".dockerconfigjson",
            &json!({"auths": auths}),
        );

        keyring.add(&secret).expect("a valid secret");
        keyring
    }

    #[test]
    fn keys_match_as_upstreams() {
        let cases: [(&[&str], &str, &[&str]); 15] = [
            (&["r.example"], "r.example/a", &["r.example"]),
            (&["r.example"], "other.example/a", &[]),
            (
                &["https://r.example/v2/"],
                "r.example/a",
                &["https://r.example/v2/"],
            ),
            (
                &["http://r.example/v1/team"],
                "r.example/team/a",
                &["http://r.example/v1/team"],
            ),
            (&["r.example/team"], "r.example/b", &[]),
            (&["r.example"], "r.example:5000/a", &[]),
            (&["r.example:5000"], "r.example:5000/a", &["r.example:5000"]),
            (&["*.example"], "r.example/a", &["*.example"]),
            (&["*.example"], "a.r.example/a", &[]),
            (
                &["*.r*y.example:5000/t"],
                "a.registry.example:5000/team/b",
                &["*.r*y.example:5000/t"],
            ),
            // The most specific one first.
            (
                &["r.example", "r.example/a/b", "r.example/a"],
                "r.example/a/b",
                &["r.example/a/b", "r.example/a", "r.example"],
            ),
            (
                &["https://index.docker.io/v1/"],
                "docker.io/library/busybox",
                &["https://index.docker.io/v1/"],
            ),
            (
                &["https://index.docker.io/v1/", "docker.io"],
                "docker.io/me/app",
                &["docker.io"],
            ),
            (&["https://index.docker.io/v1/"], "localhost/app", &[]),
            (&["[::1]:5000"], "[::1]:5000/a", &["[::1]:5000"]),
        ];

        for (keys, repository, expected) in cases {
            let found = keyring(keys).matching(repository);
            let users: Vec<&str> = found.iter().map(|found| found.auth.username.as_str()).collect();
            assert_eq!(users, expected, "{keys:?} for {repository}");
            assert!(found.iter().all(|found| found.auth.server_address.is_empty()));
        }
    }

    #[test]
    fn entries_have_several_forms() {
        let check = |entry: Value, expected: Result<[&str; 3], &str>| {
            let found = credentials(&entry);

            let found = found
                .as_ref()
                .map(|auth| [auth.username.as_str(), &auth.password, &auth.identity_token]);

            assert_eq!(
                found.map_err(|error| error.split(':').next().unwrap_or_default()),
                expected,
                "{entry}"
            );
        };

        check(json!({"username": "u", "password": "p"}), Ok(["u", "p", ""]));

        check(
            json!({"username": "x", "auth": STANDARD.encode("u:p:q")}),
            Ok(["u", "p:q", ""]),
        );

        check(
            json!({"auth": STANDARD_NO_PAD.encode("u:pp")}),
            Ok(["u", "pp", ""]),
        );

        check(
            json!({"auth": STANDARD.encode("0000:"), "identitytoken": "t"}),
            Ok(["", "", "t"]),
        );

        check(json!({"auth": "?"}), Err("has an invalid field auth"));

        check(
            json!({"auth": STANDARD.encode("nothing")}),
            Err("has an invalid field auth"),
        );
    }

    #[test]
    fn both_types_of_secrets_are_read() {
        let entry = json!({"r.example": {"username": "u", "password": "p"}});
        let mut keyring = PullKeyring::default();

        keyring
            .add(&secret(
                "new",
                "dockerconfigjson",
                ".dockerconfigjson",
                &json!({"auths": entry}),
            ))
            .expect("valid");

        keyring
            .add(&secret("old", "dockercfg", ".dockercfg", &entry))
            .expect("valid");

        // The key has to fit the type.
        keyring
            .add(&secret(
                "wrong",
                "dockercfg",
                ".dockerconfigjson",
                &json!({"auths": entry}),
            ))
            .expect("ignored");

        let found = keyring.matching("r.example/a");
        let names: Vec<&str> = found.iter().map(|found| found.source.name.as_str()).collect();
        assert_eq!(names, ["new", "old"]);
        assert_eq!(found[0].hash, found[1].hash);
        let partly = json!({"auths": {"a.example": {"auth": "?"}, "b.example": {"username": "u"}}});

        let error = keyring
            .add(&secret("bad", "dockerconfigjson", ".dockerconfigjson", &partly))
            .expect_err("an error");

        assert!(
            error.starts_with("the entry \"a.example\" has an invalid field auth"),
            "{error}"
        );

        assert_eq!(keyring.matching("b.example/x").len(), 1);
    }

    #[test]
    fn errors_quote_no_credential_and_secrets_are_limited() {
        let with = |text: &str| {
            let mut secret = secret("s", "dockercfg", ".dockercfg", &json!({}));

            secret
                .data
                .iter_mut()
                .flatten()
                .for_each(|(_, data)| data.0 = text.into());

            secret
        };

        for text in [
            r#"{"r": {"password": "hidden" x"#,
            r#"{"r": {"auth": "hidden!"}}"#,
            r#"{"r": {"auth": "aGlkZGVu"}}"#,
        ] {
            let error = PullKeyring::default().add(&with(text)).expect_err("an error");
            assert!(!error.contains("hidden") && !error.contains("aGlk"), "{error}");
        }

        let large = with(&json!({"r": {"password": "x".repeat(1_000_000)}}).to_string());
        let mut keyring = PullKeyring::default();
        assert_eq!((0..100).filter(|_| keyring.add(&large).is_ok()).count(), 4);
    }
}
