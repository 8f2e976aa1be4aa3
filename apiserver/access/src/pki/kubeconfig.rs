//! The kubeconfig file, with embedded certificates.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{IssuedCertificate, certificates, hex, key_id};

/// The content of a kubeconfig.
#[derive(Clone, Copy, Debug)]
pub struct Kubeconfig<'a> {
    /// The name of the cluster and of the context, such as `kontiki`.
    pub cluster: &'a str,
    /// The name of the user entry.
    pub user: &'a str,
    /// The URL of the API server, `https://HOST:PORT`.
    pub server: &'a str,
    /// The certificate of the authority in PEM format.
    pub authority_pem: &'a str,
    /// The client's certificate and key.
    pub client: &'a IssuedCertificate,
}

/// Returns a name such as `kontiki-3fa9c2d1` for the cluster in a kubeconfig. When files are merged, the first entry of a name
/// hides the others, so the name depends on the authority and, because clusters can share one, on the URL.
pub fn kubeconfig_cluster_name(authority_pem: &str, server: &str) -> String {
    let authority = certificates(authority_pem)
        .first()
        .and_then(key_id)
        .unwrap_or_default();
    let identity = format!("{authority} {server}");
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, identity.as_bytes());
    format!("kontiki-{}", hex(&digest.as_ref()[..4]))
}

/// Returns the content of the file. Names are quoted, so that they may contain any character.
pub fn kubeconfig(config: &Kubeconfig<'_>) -> String {
    let quoted = |text: &str| json_tree::Value::from(text).to_string();

    let Kubeconfig {
        cluster,
        user,
        server,
        authority_pem,
        client,
    } = config;

    format!(
        "apiVersion: v1\n\
         kind: Config\n\
         clusters:\n\
         - name: {cluster}\n\
         \x20 cluster:\n\
         \x20   certificate-authority-data: {authority}\n\
         \x20   server: {server}\n\
         contexts:\n\
         - name: {cluster}\n\
         \x20 context:\n\
         \x20   cluster: {cluster}\n\
         \x20   user: {user}\n\
         current-context: {cluster}\n\
         preferences: {{}}\n\
         users:\n\
         - name: {user}\n\
         \x20 user:\n\
         \x20   client-certificate-data: {certificate}\n\
         \x20   client-key-data: {key}\n",
        cluster = quoted(cluster),
        user = quoted(user),
        server = quoted(server),
        authority = STANDARD.encode(authority_pem),
        certificate = STANDARD.encode(client.certificate_pem()),
        key = STANDARD.encode(client.kubeconfig_key_pem()),
    )
}
