//! A certificate that is replaced while TLS uses it. Open connections keep the old one, and new connections get the new one.

use std::sync::{Arc, RwLock};

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use super::{IssuedCertificate, PkiError, provider};

/// A certificate with its chain and key. Clones share it.
#[derive(Clone, Debug)]
pub struct RenewableCertificate(Arc<RwLock<Arc<CertifiedKey>>>);

impl RenewableCertificate {
    /// Uses a certificate chain, which starts with the leaf, and the key of the leaf.
    ///
    /// # Errors
    /// The key cannot be used, or it does not belong to the certificate.
    pub fn new(
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<RenewableCertificate, PkiError> {
        let certified = CertifiedKey::from_der(chain, key, &provider())?;
        Ok(RenewableCertificate(Arc::new(RwLock::new(Arc::new(certified)))))
    }

    /// Uses a certificate without intermediate ones.
    ///
    /// # Errors
    /// See [`RenewableCertificate::new`].
    pub fn of(issued: &IssuedCertificate) -> Result<RenewableCertificate, PkiError> {
        RenewableCertificate::new(vec![issued.certificate.clone()], issued.key())
    }

    /// Replaces the leaf and its key. The rest of the chain stays.
    ///
    /// # Errors
    /// See [`RenewableCertificate::new`]. The present certificate stays in use.
    pub fn replace(&self, issued: &IssuedCertificate) -> Result<(), PkiError> {
        self.replace_chain(issued, &self.current().cert[1..])
    }

    /// Replaces the leaf, its key and the rest of the chain.
    ///
    /// # Errors
    /// See [`RenewableCertificate::replace`].
    pub fn replace_chain(
        &self,
        issued: &IssuedCertificate,
        issuers: &[CertificateDer<'static>],
    ) -> Result<(), PkiError> {
        let chain = [&issued.certificate]
            .into_iter()
            .chain(issuers)
            .cloned()
            .collect();

        let certified = CertifiedKey::from_der(chain, issued.key(), &provider())?;
        *self.0.write().expect("no panic while the lock is held") = Arc::new(certified);
        Ok(())
    }

    fn current(&self) -> Arc<CertifiedKey> {
        self.0.read().expect("no panic while the lock is held").clone()
    }
}

impl ResolvesServerCert for RenewableCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }
}

impl ResolvesClientCert for RenewableCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.current())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::CertificateAuthority;

    #[test]
    fn the_leaf_is_replaced_and_the_chain_stays() {
        let now = jiff::Timestamp::now();
        let authority = CertificateAuthority::create("kubernetes", now).expect("an authority");

        let issue = || {
            authority
                .server("a", &["a".to_owned()], now)
                .expect("a certificate")
        };

        let first = issue();
        let second = issue();
        let chain = vec![first.certificate.clone(), authority.certificate().clone()];
        let renewable = RenewableCertificate::new(chain, first.key()).expect("a certificate with its key");
        let shared = renewable.clone();
        renewable.replace(&second).expect("a certificate with its key");

        assert_eq!(
            shared.current().cert,
            [second.certificate.clone(), authority.certificate().clone()]
        );

        let chain = vec![first.certificate.clone()];

        assert!(
            RenewableCertificate::new(chain, second.key()).is_err(),
            "the key of another certificate"
        );
    }
}
