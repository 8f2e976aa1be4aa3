//! TLS without verification of the server: for the proxies to pods and Services, because the cluster has no authority for
//! the certificates of pods, and for a host whose clock is in question, because validity depends on it. A caller sends no
//! secret over such a connection.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::{ClientConfig, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::handshake::signature_checks;
use super::trust::identified;
use super::{ClientIdentity, provider};

/// The configuration of a client that accepts every certificate, and sends its own if the server asks for one.
///
/// # Errors
/// The key does not belong to the certificate of the client.
pub fn unverified(client: Option<ClientIdentity>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAll));

    identified(builder, client)
}

#[derive(Debug)]
struct AcceptAll;

impl ServerCertVerifier for AcceptAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}
