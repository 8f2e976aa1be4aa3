//! Reads a kubeconfig with one cluster and one user, as kontiki and upstream's tools write it.

use std::path::Path;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The address of a server and the credentials for it.
#[derive(Debug)]
pub struct KubeconfigAccess {
    /// `https://HOST:PORT`.
    pub server: String,
    /// Trusted certificates, PEM.
    pub authority: Vec<u8>,
    /// Client certificate and key, PEM.
    pub client: Option<(Vec<u8>, Vec<u8>)>,
    pub token: Option<String>,
}

pub fn read(path: &Path) -> anyhow::Result<KubeconfigAccess> {
    let text = std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
    parse(&text).with_context(|| format!("in {}", path.display()))
}

fn parse(text: &str) -> anyhow::Result<KubeconfigAccess> {
    let certificate = decoded(text, "client-certificate-data")?;
    let key = decoded(text, "client-key-data")?;

    Ok(KubeconfigAccess {
        server: value(text, "server").context("no server")?.to_owned(),
        authority: decoded(text, "certificate-authority-data")?.context("no certificate-authority-data")?,
        client: certificate.zip(key),
        token: value(text, "token").map(str::to_owned),
    })
}

fn decoded(text: &str, key: &str) -> anyhow::Result<Option<Vec<u8>>> {
    value(text, key)
        .map(|value| {
            STANDARD
                .decode(value)
                .with_context(|| format!("{key} is not base64"))
        })
        .transpose()
}

fn value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let rest = line
            .trim_start_matches([' ', '-'])
            .strip_prefix(key)?
            .strip_prefix(':')?;

        Some(rest.trim().trim_matches('"'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_kinds_of_credentials() {
        let access = parse("clusters:\n- name: a\n  cluster:\n    certificate-authority-data: QQ==\n    server: \"https://127.0.0.1:1\"\nusers:\n- user:\n    token: abc\n")
            .expect("a kubeconfig");

        assert_eq!(access.server, "https://127.0.0.1:1");
        assert_eq!(access.authority, b"A");
        assert_eq!(access.token.as_deref(), Some("abc"));
        assert!(access.client.is_none());
    }
}
