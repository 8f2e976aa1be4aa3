//! Reads a file in the format of k3s's registries.yaml. Errors never contain a password.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use json_tree::{Map, Value, json};
use proto::cri::AuthConfig;
use regex::Regex;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use schema::decode::{YamlFileError, YamlNumbers, yaml_file};

use super::{
    ANY, HUB, HUB_SERVER, Mirrors, RegistriesConfig, RegistryConfig, RegistryEndpoint, RegistryTls, server_of,
};
use crate::images::keyring;

const KEYS: &str = "mirrors{*{endpoint rewrite}} auths{*{username password auth identity_token}} \
     configs{*{auth{username password auth identity_token} tls{ca_file cert_file key_file insecure_skip_verify}}}";

impl RegistriesConfig {
    /// Reads the text of a file. Relative paths in it start at `folder`.
    pub fn parse(text: &str, folder: &Path) -> Result<Self, String> {
        let tree = yaml_file(text, YamlNumbers::Resolved).map_err(without_quotes)?;

        entries(&tree).map_err(|why| format!("the file {why}"))?;
        values::keys::check(&tree, KEYS).map_err(|error| error.to_string())?;
        let mut problems = Vec::new();
        let mut of_registry = BTreeMap::new();

        // As in k3s, the mirrors of `docker.io` serve its images. An entry for another of its names stands in for a missing one.
        for (name, entry) in section(&tree, "mirrors", &mut problems, mirrors) {
            let is_replaced = tree["mirrors"].get(HUB).is_some() || of_registry.contains_key(HUB);

            of_registry.insert(
                if is_replaced {
                    name
                } else {
                    canonical(&name).to_owned()
                },
                entry,
            );
        }

        let current = section(&tree, "configs", &mut problems, |host, entry| {
            let tls = tls(&entry["tls"], folder).map_err(|why| format!("tls: {why}"))?;

            Ok((
                auth(host, &entry["auth"]).map_err(|why| format!("auth: {why}"))?,
                tls,
            ))
        });

        let mut configs = BTreeMap::<String, RegistryConfig>::new();
        let mut with_login = Vec::new();

        for (name, (login, tls)) in current {
            let config = configs.entry(canonical(&name).to_owned()).or_default();
            with_login.extend(login.is_some().then_some(name));
            config.logins.extend(login);

            if config.tls == RegistryTls::default() {
                config.tls = tls;
            }
        }

        // The older place of logins counts only for hosts without one.
        for (name, login) in section(&tree, "auths", &mut problems, auth) {
            let logins = &mut configs.entry(canonical(&name).to_owned()).or_default().logins;
            logins.extend(login.filter(|_| !with_login.contains(&name)));
        }

        if problems.is_empty() {
            Ok(Self {
                mirrors: of_registry,
                configs,
            })
        } else {
            Err(problems.join("; "))
        }
    }
}

/// Keeps only the line of a syntax error, because the parser may quote the text.
fn without_quotes(error: YamlFileError) -> String {
    match error {
        YamlFileError::Syntax { line: Some(line), .. } => format!("it is not valid YAML near line {line}"),
        YamlFileError::Syntax { line: None, .. } => "it is not valid YAML".to_owned(),
        other => other.to_string(),
    }
}

/// Reads the entries below a key of the file, with their hosts. That of Docker's server comes first, because k3s prefers it.
fn section<T>(
    tree: &Value,
    name: &str,
    problems: &mut Vec<String>,
    read: impl Fn(&str, &Value) -> Result<T, String>,
) -> Vec<(String, T)> {
    let mut found = Vec::new();
    let all = entries(&tree[name]).inspect_err(|why| problems.push(format!("{name} {why}")));

    for (key, entry) in all.unwrap_or_default() {
        let host = if key == ANY { Ok(key.clone()) } else { host(&key) };

        match host.and_then(|host| entries(&entry).and_then(|_| read(&host, &entry))) {
            Ok(entry) => found.push((key, entry)),
            Err(why) => problems.push(format!("{name}[{key:?}]: {why}")),
        }
    }

    found.sort_by_key(|(key, _)| (key != HUB_SERVER, key != HUB));
    found
}

fn entries(value: &Value) -> Result<Map, String> {
    match value {
        Value::Null => Ok(Map::new()),
        Value::Object(entries) => Ok(entries.clone()),
        _ => Err("must contain keys with values".to_owned()),
    }
}

fn text<'a>(entry: &'a Value, key: &str) -> Result<&'a str, String> {
    match &entry[key] {
        Value::Null => Ok(""),
        value => value
            .as_str()
            .ok_or_else(|| format!("{key} must be a text; write it in quotes")),
    }
}

/// Checks a host with an optional port. It becomes the name of a folder.
fn host(text: &str) -> Result<String, String> {
    let is_valid = text.starts_with(|first: char| first.is_ascii_alphanumeric() || first == '[')
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b".-_:[]".contains(&byte))
        && text
            .parse::<http::uri::Authority>()
            .is_ok_and(|host| host.port().is_some() || host.host() == text);

    is_valid
        .then(|| canonical(text).to_owned())
        .ok_or_else(|| "expected a host with an optional port, such as registry.example:5000".to_owned())
}

/// Docker's registry has three names.
fn canonical(host: &str) -> &str {
    if matches!(host, HUB_SERVER | "index.docker.io") {
        HUB
    } else {
        host
    }
}

fn mirrors(registry: &str, entry: &Value) -> Result<Mirrors, String> {
    let list = match &entry["endpoint"] {
        Value::Null => &Vec::new(),
        list => list.as_array().ok_or("endpoint must be a list of URLs")?,
    };

    let mut mirrors = Mirrors::default();

    for (index, url) in list.iter().enumerate() {
        let endpoint = endpoint(url.as_str().unwrap_or_default());
        let endpoint = endpoint.map_err(|why| format!("endpoint[{index}]: {why}"))?;

        // The registry itself is asked last, and only for the name that the user wrote.
        let is_registry = endpoint.url == format!("https://{}/v2", server_of(registry));

        if !is_registry && !mirrors.endpoints.contains(&endpoint) {
            mirrors.endpoints.push(endpoint);
        }
    }

    for pattern in entries(&entry["rewrite"])
        .map_err(|why| format!("rewrite {why}"))?
        .keys()
    {
        let compiled =
            Regex::new(pattern).map_err(|_| format!("rewrite: {pattern:?} is not a regular expression"))?;

        mirrors
            .rewrites
            .push((compiled, text(&entry["rewrite"], pattern)?.to_owned()));
    }

    mirrors
        .rewrites
        .sort_by_key(|(pattern, _)| std::cmp::Reverse(pattern.as_str().len()));

    if mirrors.endpoints.is_empty() && !mirrors.rewrites.is_empty() {
        return Err(
            "rewrite applies to mirrors only, and endpoint names none except the registry itself".to_owned(),
        );
    }

    Ok(mirrors)
}

fn endpoint(url: &str) -> Result<RegistryEndpoint, String> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));

    if rest.contains('@') {
        return Err("a login belongs below configs, not into the URL".to_owned());
    }

    let host = host(authority)?;
    let (name, port) = keyring::split_port(&host);

    let is_loopback = name == "localhost"
        || name
            .trim_matches(['[', ']'])
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback());

    let scheme = match scheme {
        "" if is_loopback && !matches!(port, "" | "443") => "http",
        "" => "https",
        "http" | "https" => scheme,
        _ => return Err("the URL must begin with https:// or http://".to_owned()),
    };

    if !path
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/.-_~".contains(&byte))
    {
        return Err("the path may contain only letters, digits and /.-_~".to_owned());
    }

    let path = Some(path.trim_end_matches('/'))
        .filter(|path| !path.is_empty())
        .unwrap_or("/v2");

    Ok(RegistryEndpoint {
        url: format!("{scheme}://{}{path}", server_of(&host)),
        host,
    })
}

fn auth(host: &str, entry: &Value) -> Result<Option<AuthConfig>, String> {
    entries(entry)?;
    let username = text(entry, "username")?;
    let password = text(entry, "password")?;
    let pair = text(entry, "auth")?;
    let token = text(entry, "identity_token")?;
    let entry = json!({"username": username, "password": password, "auth": pair, "identitytoken": token});
    let auth = keyring::credentials(&entry)?;

    if auth == AuthConfig::default() {
        return Ok(None);
    }

    if host == ANY {
        return Err(
            "this login would be sent to every registry; write it below the host that it is for".to_owned(),
        );
    }

    if auth.username.is_empty() != auth.password.is_empty() {
        return Err("username and password must be set together".to_owned());
    }

    Ok(Some(auth))
}

fn tls(entry: &Value, folder: &Path) -> Result<RegistryTls, String> {
    entries(entry)?;

    let file = |key: &str, is_valid: fn(&[u8]) -> bool| -> Result<Option<PathBuf>, String> {
        let name = text(entry, key)?;

        if name.is_empty() {
            return Ok(None);
        }

        let path = folder.join(name);

        // containerd reads this file too, and decodes nothing.
        let pem = std::fs::read(&path)
            .map_err(|error| format!("{key}: cannot read {}: {error}", path.display()))?;

        if is_valid(&pem) {
            Ok(Some(path))
        } else {
            Err(format!(
                "{key}: {} has no such PEM block in UTF-8 without a byte-order mark",
                path.display()
            ))
        }
    };

    let has_certificate = |pem: &[u8]| CertificateDer::from_pem_slice(pem).is_ok();
    let has_key = |pem: &[u8]| PrivateKeyDer::from_pem_slice(pem).is_ok();

    let client = match (file("cert_file", has_certificate)?, file("key_file", has_key)?) {
        (None, None) => None,
        (Some(certificate), Some(key)) => Some((certificate, key)),
        _ => return Err("cert_file and key_file must be set together".to_owned()),
    };

    let skips_verification = match &entry["insecure_skip_verify"] {
        Value::Null => false,
        value => value
            .as_bool()
            .ok_or("insecure_skip_verify must be true or false")?,
    };

    Ok(RegistryTls {
        authority: file("ca_file", has_certificate)?,
        client,
        skips_verification,
    })
}
