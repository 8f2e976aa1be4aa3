//! The TLS settings of the cluster: aws-lc-rs, TLS 1.2 and 1.3, HTTP/2 preferred over HTTP/1.1.

use std::sync::Arc;

use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::CertificateDer;

use super::{IssuedCertificate, PkiError, provider, trusting};

/// Returns the configuration of a server with the certificate `identity`. Clients may connect without a certificate,
/// because they may have a token. A certificate of another authority is refused.
pub fn server_config(
    authority: &CertificateDer<'static>,
    identity: &IssuedCertificate,
) -> Result<ServerConfig, PkiError> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(authority)?), provider())
        .allow_unauthenticated()
        .build()?;

    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![identity.certificate.clone()], identity.key())?;

    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Returns the configuration of a client that trusts `authority` and sends `identity` if the server asks for a
/// certificate.
pub fn client_config(
    authority: &CertificateDer<'static>,
    identity: Option<&IssuedCertificate>,
) -> Result<ClientConfig, PkiError> {
    let client = identity.map(|identity| (vec![identity.certificate.clone()], identity.key()));
    trusting([authority.clone()], client)
}

pub(super) fn roots(authority: &CertificateDer<'static>) -> Result<RootCertStore, PkiError> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.clone())?;
    Ok(roots)
}
