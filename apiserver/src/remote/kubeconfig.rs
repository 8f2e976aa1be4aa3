//! Reads the address and the credentials of a webhook from the current context of a
//! kubeconfig, and the credentials for admission webhooks from its users. A field that has no effect here, but would change
//! the connection, is refused.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/webhook`.

use super::credential::{self, HeaderCredential};
use super::https::{HttpsClient, HttpsError};
use super::proxy::EgressRoute;
use super::url;
use crate::config_files::{AdmissionFile, ConfigFileError, read_yaml};
use access::text_file;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::InvalidHeaderValue;
use schema::Tree;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

/// Fields of a cluster and of a user that are not supported.
const UNSUPPORTED_OF_CLUSTER: [&str; 1] = ["insecure-skip-tls-verify"];

const UNSUPPORTED_OF_USER: [&str; 6] = [
    "exec",
    "auth-provider",
    "as",
    "as-uid",
    "as-groups",
    "as-user-extra",
];

/// The address of a webhook and a client for it.
#[derive(Clone)]
pub(crate) struct RemoteWebhook {
    pub(crate) url: String,
    pub(crate) https: HttpsClient,
}

/// Reads a kubeconfig.
pub(crate) fn read(path: &Path) -> Result<RemoteWebhook, ConfigFileError> {
    let content = |why: String| ConfigFileError::Content {
        path: path.to_owned(),
        why,
    };

    let tree = read_yaml(path)?;
    let file = KubeconfigFile { path, tree: &tree };
    let name = text(&tree, "current-context");

    if name.is_empty() {
        return Err(content("current-context is missing".to_owned()));
    }

    let context = file.entry("contexts", name, "context")?;
    let cluster = file.entry("clusters", text(context.tree, "cluster"), "cluster")?;
    cluster.refuse(&UNSUPPORTED_OF_CLUSTER)?;
    let url = cluster.url()?;
    let roots = cluster.material("certificate-authority")?;

    let KubeconfigUser {
        certificate,
        credential,
    } = match text(context.tree, "user") {
        "" => KubeconfigUser::default(),
        name => file.entry("users", name, "user")?.user()?,
    };

    let wrong = |error: HttpsError| content(error.to_string());

    let client = certificate
        .as_ref()
        .map(|(chain, key)| (chain.as_str(), key.as_str()));

    let https = if url.starts_with("http://") {
        HttpsClient::plain()
    } else {
        HttpsClient::new(&roots, client)
    };

    let mut https = https
        .map_err(wrong)?
        .with_server_name(text(cluster.tree, "tls-server-name"))
        .map_err(wrong)?;

    match text(cluster.tree, "proxy-url") {
        "" => {}
        _ if url.starts_with("http://") => {
            return Err(cluster.wrong("proxy-url", "needs a server with https://"));
        }
        proxy => {
            let proxy = proxy
                .parse()
                .map_err(|why| cluster.wrong("proxy-url", &format!("is invalid: {why}")))?;

            https = https.with_route(EgressRoute::Through(proxy));
        }
    }

    Ok(RemoteWebhook {
        url,
        https: https.with_credential(credential).keeping_connections(),
    })
}

/// The credentials that a server presents to admission webhooks.
#[derive(Default)]
pub struct WebhookCredentials {
    pub(crate) mutating: KubeconfigUsers,
    pub(crate) validating: KubeconfigUsers,
}

impl WebhookCredentials {
    /// Reads the kubeconfigs that an `AdmissionConfiguration` names.
    ///
    /// # Errors
    /// One of them cannot be read or is invalid.
    pub fn read(file: &AdmissionFile) -> Result<Self, ConfigFileError> {
        let read = |path: Option<&Path>| {
            path.map(KubeconfigUsers::read)
                .transpose()
                .map(Option::unwrap_or_default)
        };

        Ok(Self {
            mutating: read(file.mutating.as_deref())?,
            validating: read(file.validating.as_deref())?,
        })
    }
}

/// The users of a kubeconfig. Their names say for which servers they are.
#[derive(Clone, Default)]
pub(crate) struct KubeconfigUsers {
    named: BTreeMap<String, KubeconfigUser>,
    /// The user of the current context.
    current: String,
}

/// What a client presents.
#[derive(Clone, Default)]
pub(super) struct KubeconfigUser {
    /// PEM of the certificate and of its key.
    pub(super) certificate: Option<(String, String)>,
    pub(super) credential: Option<HeaderCredential>,
}

impl KubeconfigUsers {
    fn read(path: &Path) -> Result<Self, ConfigFileError> {
        let tree = read_yaml(path)?;
        let file = KubeconfigFile { path, tree: &tree };
        let mut users = Self::default();

        for name in kinds::tree::list_at(&tree, "users")
            .iter()
            .map(|user| text(user, "name"))
        {
            users
                .named
                .insert(name.to_owned(), file.entry("users", name, "user")?.user()?);
        }

        if let Ok(context) = file.entry("contexts", text(&tree, "current-context"), "context") {
            text(context.tree, "user").clone_into(&mut users.current);
        }

        Ok(users)
    }

    /// The user for the server at `HOST:PORT`.
    pub(super) fn of(&self, server: &str) -> Option<&KubeconfigUser> {
        self.name_for(server).and_then(|name| self.named.get(&name))
    }

    /// The most specific name that the file has. The port 443 may be left out, and `*` stands for the first labels.
    fn name_for(&self, server: &str) -> Option<String> {
        let patterns = |name: &str| -> Vec<String> {
            let wider = name.match_indices('.').map(|(at, _)| format!("*{}", &name[at..]));
            std::iter::once(name.to_owned()).chain(wider).collect()
        };

        let names = [server]
            .into_iter()
            .chain(server.strip_suffix(":443"))
            .flat_map(patterns);

        let last = ["*".to_owned(), self.current.clone()];

        names
            .chain(last)
            .find(|name| !name.is_empty() && self.named.contains_key(name))
    }
}

#[derive(Clone, Copy)]
struct KubeconfigFile<'a> {
    path: &'a Path,
    tree: &'a Tree,
}

/// A named cluster, user or context.
struct KubeconfigEntry<'a> {
    file: KubeconfigFile<'a>,
    /// The place of the entry, for errors, such as `clusters["hook"].cluster`.
    place: String,
    tree: &'a Tree,
}

impl<'a> KubeconfigFile<'a> {
    fn entry(self, list: &str, name: &str, field: &str) -> Result<KubeconfigEntry<'a>, ConfigFileError> {
        let entries = self.tree[list].as_array().map(Vec::as_slice).unwrap_or_default();
        let found = entries.iter().find(|entry| text(entry, "name") == name);

        match found.and_then(|entry| entry.get(field)) {
            Some(tree) => Ok(KubeconfigEntry {
                file: self,
                place: format!("{list}[{name:?}].{field}"),
                tree,
            }),
            None => Err(self.wrong(format!("{field} {name:?} does not exist"))),
        }
    }

    fn wrong(self, why: String) -> ConfigFileError {
        ConfigFileError::Content {
            path: self.path.to_owned(),
            why,
        }
    }

    /// The path of another file, which is relative to this one.
    fn beside(self, other: &str) -> PathBuf {
        self.path.parent().unwrap_or(Path::new(".")).join(other)
    }
}

impl KubeconfigEntry<'_> {
    fn wrong(&self, field: &str, why: &str) -> ConfigFileError {
        self.file.wrong(format!("{}.{field} {why}", self.place))
    }

    fn refuse(&self, fields: &[&str]) -> Result<(), ConfigFileError> {
        let is_set = |field: &&&str| {
            !matches!(
                self.tree.get(**field),
                None | Some(Tree::Null | Tree::Bool(false))
            )
        };

        match fields.iter().find(is_set) {
            Some(field) => Err(self.wrong(field, "is not supported")),
            None => Ok(()),
        }
    }

    fn user(&self) -> Result<KubeconfigUser, ConfigFileError> {
        self.refuse(&UNSUPPORTED_OF_USER)?;
        let chain = self.material("client-certificate")?;
        let key = self.material("client-key")?;
        let credential = self.credential()?;

        if chain.is_empty() != key.is_empty() {
            return Err(self
                .file
                .wrong("client-certificate and client-key must be set together".to_owned()));
        }

        Ok(KubeconfigUser {
            certificate: (!chain.is_empty()).then_some((chain, key)),
            credential,
        })
    }

    /// The address of the server. Credentials are sent there, so it has to use TLS unless it is on this host.
    fn url(&self) -> Result<String, ConfigFileError> {
        let url = text(self.tree, "server");
        let parsed = url.parse::<http::Uri>().unwrap_or_default();
        let host = parsed.host().unwrap_or_default().trim_matches(['[', ']']);

        let is_local =
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback());

        if (parsed.scheme_str() == Some("https") && !host.is_empty())
            || (url.starts_with("http://") && is_local)
        {
            return Ok(url.to_owned());
        }

        let shown = url::without_login(url);

        Err(self.wrong(
            "server",
            &format!("is {shown:?}, but must be a URL that starts with https://"),
        ))
    }

    /// PEM from the kubeconfig (`NAME-data`) or from another file (`NAME`).
    fn material(&self, name: &str) -> Result<String, ConfigFileError> {
        let field = format!("{name}-data");
        let inline = text(self.tree, &field);

        if !inline.is_empty() {
            let decoded = STANDARD
                .decode(inline.split_whitespace().collect::<String>())
                .ok();

            let pem = decoded.and_then(|bytes| text_file::decode(&bytes).ok());
            return pem.ok_or_else(|| self.wrong(&field, "is not PEM encoded as base64"));
        }

        match text(self.tree, name) {
            "" => Ok(String::new()),
            other => Ok(text_file::read(&self.file.beside(other))?),
        }
    }

    /// What is sent in the header `Authorization`. As upstream, a token takes precedence over a password, and a token file
    /// over a token.
    fn credential(&self) -> Result<Option<HeaderCredential>, ConfigFileError> {
        let field = |name: &str| text(self.tree, name);

        let refused = |name: &'static str| {
            move |error: InvalidHeaderValue| self.wrong(name, &format!("cannot be used: {error}"))
        };

        if !field("tokenFile").is_empty() {
            let path = self.file.beside(field("tokenFile"));
            credential::bearer(&text_file::read(&path)?).map_err(refused("tokenFile"))?;
            return Ok(Some(HeaderCredential::File(path)));
        }

        if !field("token").is_empty() {
            return credential::bearer(field("token"))
                .map(HeaderCredential::Header)
                .map(Some)
                .map_err(refused("token"));
        }

        if !field("username").is_empty() || !field("password").is_empty() {
            let basic = credential::basic(field("username").as_bytes(), field("password").as_bytes());
            return Ok(Some(HeaderCredential::Header(basic)));
        }

        Ok(None)
    }
}

fn text<'a>(tree: &'a Tree, name: &str) -> &'a str {
    tree[name].as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    /// What is said about a kubeconfig with these fields of cluster and user.
    fn check(cluster: &Tree, user: &Tree, want: &str) {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = folder.path().join("hook");

        let file = json!({
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "hook", "user": "me"}}],
            "clusters": [{"name": "hook", "cluster": cluster}],
            "users": [{"name": "me", "user": user}],
        });

        std::fs::write(&path, file.to_string()).expect("written");
        std::fs::write(folder.path().join("token"), "abc\r\n").expect("written");

        let got = read(&path)
            .err()
            .map(|error| error.to_string())
            .unwrap_or_default();

        let said = got
            .strip_prefix(&format!("invalid file {}: ", path.display()))
            .unwrap_or(&got);

        assert_eq!(said, want);
    }

    #[test]
    fn a_webhook_gets_the_user_with_the_most_specific_name() {
        let names = ["a.b.svc:8443", "a.b.svc", "*.b.svc", "*.svc:443", "me"];

        let named = names
            .into_iter()
            .map(|name| (name.to_owned(), KubeconfigUser::default()))
            .collect();

        let mut users = KubeconfigUsers {
            named,
            current: String::new(),
        };

        for (server, expected) in [
            ("a.b.svc:8443", Some("a.b.svc:8443")),
            ("a.b.svc:443", Some("*.svc:443")),
            ("a.b.svc:444", None),
            ("a.b.svc.example:443", None),
        ] {
            assert_eq!(users.name_for(server).as_deref(), expected, "{server}");
        }

        users.named.remove("*.svc:443");
        assert_eq!(users.name_for("a.b.svc:443").as_deref(), Some("a.b.svc"));
        assert_eq!(users.name_for("c.b.svc:443").as_deref(), Some("*.b.svc"));
        users.current = "me".to_owned();
        assert_eq!(users.name_for("other:443").as_deref(), Some("me"));
        users.named.insert("*".to_owned(), KubeconfigUser::default());
        assert_eq!(users.name_for("other:443").as_deref(), Some("*"));
    }

    #[test]
    fn unusable_fields_are_named() {
        let good = json!({"server": "https://hook.example/review"});
        let of_user = |field: &str| format!("users[\"me\"].user.{field} is not supported");

        let wrong_url = |url: &str| {
            format!(
                "clusters[\"hook\"].cluster.server is {url:?}, but must be a URL that starts with https://"
            )
        };

        check(&good, &json!({}), "");
        check(&good, &json!({"username": "a", "password": "b"}), "");
        check(&good, &json!({"tokenFile": "token"}), "");
        check(&good, &json!({"exec": {"command": "x"}}), &of_user("exec"));

        check(
            &good,
            &json!({"auth-provider": {"name": "x"}}),
            &of_user("auth-provider"),
        );

        check(
            &json!({"server": "http://hook"}),
            &json!({}),
            &wrong_url("http://hook"),
        );

        check(&json!({"server": "hook:443"}), &json!({}), &wrong_url("hook:443"));
        check(&json!({}), &json!({}), &wrong_url(""));

        check(
            &json!({"server": "http://me:hidden@hook"}),
            &json!({}),
            &wrong_url("http://hook"),
        );

        check(&json!({"server": "http://[::1]:9765/k8s-audit"}), &json!({}), "");
        let proxy = json!({"server": "https://hook", "proxy-url": "ftp://me:hidden@p"});
        let why = "is invalid: the URL must begin with http://, https:// or socks5://";

        check(
            &proxy,
            &json!({}),
            &format!("clusters[\"hook\"].cluster.proxy-url {why}"),
        );

        let skip = json!({"server": "https://hook", "insecure-skip-tls-verify": true});

        check(
            &skip,
            &json!({}),
            "clusters[\"hook\"].cluster.insecure-skip-tls-verify is not supported",
        );

        let certificate = json!({"client-certificate-data": STANDARD.encode("x")});

        check(
            &good,
            &certificate,
            "client-certificate and client-key must be set together",
        );
    }
}
