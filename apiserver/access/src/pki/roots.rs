//! Trusted authorities that are replaced while TLS uses them. New connections are verified with the new ones.

use std::sync::Arc;

use parking_lot::RwLock;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, ClientConfig, DistinguishedName, Error};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

use super::handshake::signature_checks;
use super::trust::TrustStore;
use super::{ClientCertificateVerifier, PkiError, RenewableCertificate, provider};

/// Verifies the certificates of servers and of clients. Clones share the authorities.
#[derive(Clone, Debug)]
pub struct TrustedRoots(Arc<RwLock<Arc<Verifiers>>>);

#[derive(Debug)]
struct Verifiers {
    servers: TrustStore,
    /// `None` without a usable authority.
    clients: Option<ClientCertificateVerifier>,
}

impl Verifiers {
    fn new(roots: &[CertificateDer<'static>]) -> Arc<Self> {
        Arc::new(Self {
            servers: TrustStore::new(roots.iter().cloned()),
            clients: ClientCertificateVerifier::new(roots).ok(),
        })
    }
}

impl TrustedRoots {
    /// Trusts these authorities. One that cannot be parsed is not trusted.
    pub fn new(roots: &[CertificateDer<'static>]) -> Self {
        Self(Arc::new(RwLock::new(Verifiers::new(roots))))
    }

    /// Trusts only these authorities from now on.
    pub fn replace(&self, roots: &[CertificateDer<'static>]) {
        let verifiers = Verifiers::new(roots);
        *self.0.write() = verifiers;
    }

    /// Returns the configuration of a client that trusts these authorities and shows `identity`.
    ///
    /// # Errors
    /// The TLS provider supports no protocol version.
    pub fn client(&self, identity: &RenewableCertificate) -> Result<ClientConfig, PkiError> {
        Ok(ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.clone()))
            .with_client_cert_resolver(Arc::new(identity.clone())))
    }

    /// Whether a client with this chain, which starts with the leaf, would be accepted now.
    pub fn accepts_client(&self, chain: &[CertificateDer<'_>]) -> bool {
        let verifies = |(leaf, issuers)| self.verify_client_cert(leaf, issuers, UnixTime::now()).is_ok();
        chain.split_first().is_some_and(verifies)
    }

    fn current(&self) -> Arc<Verifiers> {
        self.0.read().clone()
    }
}

impl ServerCertVerifier for TrustedRoots {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.current()
            .servers
            .verify_server_cert(leaf, issuers, name, ocsp_response, now)
    }

    signature_checks!();
}

/// It requires a certificate, and names no authorities to the client.
impl ClientCertVerifier for TrustedRoots {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let current = self.current();
        let clients = current.clients.as_ref().ok_or(CertificateError::UnknownIssuer)?;
        clients.verify_client_cert(leaf, issuers, now)
    }

    signature_checks!();
}
