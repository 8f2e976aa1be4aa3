//! Verifies the certificates of clients, also those of X.509 version 1, which `openssl x509 -req` writes and upstream accepts.
//!
//! webpki reads only version 3. A certificate of version 1 means the same as one of version 3 without extensions, so webpki
//! gets that form and checks the dates and the chain as usual. Only the signature is checked against the original bytes.

use std::sync::{Arc, LazyLock};

use rustls::client::ResolvesClientCert;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    UnixTime,
};

use super::der::{self, INTEGER, SEQUENCE, VERSION_3, tagged};
use super::handshake::ALGORITHMS;
use super::{certificates, provider};

/// The fields in the body of version 1: serial number, algorithm, issuer, validity, subject and key.
const VERSION_1_FIELDS: usize = 6;

/// The cryptography for chains whose leaf was converted.
static CONVERTED_PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut algorithms: Vec<&'static dyn SignatureVerificationAlgorithm> = Vec::new();

    for algorithm in ALGORITHMS.all {
        algorithms.push(Box::leak(Box::new(OfOriginalBody(*algorithm))));
    }

    let mut provider = CryptoProvider::clone(&provider());
    provider.signature_verification_algorithms.all = algorithms.leak();
    Arc::new(provider)
});

/// Verifies client certificates against fixed authorities. A client may also connect without one, because it may have a token.
#[derive(Debug)]
pub struct ClientCertificateVerifier {
    version_3: Arc<dyn ClientCertVerifier>,
    converted: Arc<dyn ClientCertVerifier>,
}

impl ClientCertificateVerifier {
    /// Trusts these authorities. One that cannot be parsed is not trusted.
    ///
    /// # Errors
    /// None of them can be used.
    pub fn new(roots: &[CertificateDer<'static>]) -> Result<Self, VerifierBuilderError> {
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(roots.iter().cloned());
        let store = Arc::new(store);
        let verifier =
            |provider| WebPkiClientVerifier::builder_with_provider(store.clone(), provider).build();

        Ok(Self {
            version_3: verifier(provider())?,
            converted: verifier(Arc::clone(&CONVERTED_PROVIDER))?,
        })
    }
}

impl ClientCertVerifier for ClientCertificateVerifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.version_3.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match as_version_3(leaf) {
            Some(converted) => self.converted.verify_client_cert(&converted, issuers, now),
            None => self.version_3.verify_client_cert(leaf, issuers, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let converted = as_version_3(leaf);
        let leaf = converted.as_ref().unwrap_or(leaf);
        self.version_3.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let converted = as_version_3(leaf);
        let leaf = converted.as_ref().unwrap_or(leaf);
        self.version_3.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.version_3.supported_verify_schemes()
    }
}

/// Lets a client show a certificate of version 1, which rustls does not load by itself. Returns `None` for any other
/// certificate, and if the key is not that of the certificate.
pub fn version_1_identity(chain_pem: &str, key_pem: &str) -> Option<Arc<dyn ResolvesClientCert>> {
    let chain = certificates(chain_pem);
    let converted = as_version_3(chain.first()?)?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).ok()?;
    let matching = CertifiedKey::from_der(vec![converted], key, &provider()).ok()?;

    Some(Arc::new(SingleCertAndKey::from(CertifiedKey::new(
        chain,
        matching.key,
    ))))
}

/// Adds the field for version 3 to a certificate of version 1. Returns `None` for any other certificate.
fn as_version_3(certificate: &[u8]) -> Option<CertificateDer<'static>> {
    let [body, algorithm, signature] = der::fields(certificate)?[..] else {
        return None;
    };

    let mut fields = der::fields(body)?;

    if fields.len() != VERSION_1_FIELDS || fields[0].first() != Some(&INTEGER) {
        return None;
    }

    fields.insert(0, VERSION_3);
    let body = tagged(SEQUENCE, &fields);
    Some(tagged(SEQUENCE, &[&body, algorithm, signature]).into())
}

/// Checks the signature of a converted certificate against the body that it had before. An issuer has extensions, so it is
/// not taken for a converted one.
#[derive(Debug)]
struct OfOriginalBody(&'static dyn SignatureVerificationAlgorithm);

impl SignatureVerificationAlgorithm for OfOriginalBody {
    fn verify_signature(&self, key: &[u8], body: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        let fields = der::fields(body).ok_or(InvalidSignature)?;

        match fields.split_first() {
            Some((version, original)) if *version == VERSION_3 && original.len() == VERSION_1_FIELDS => self
                .0
                .verify_signature(key, &tagged(SEQUENCE, original), signature),
            _ => self.0.verify_signature(key, body, signature),
        }
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

#[cfg(test)]
mod tests {
    use jiff::{SignedDuration, Timestamp};

    use super::*;
    use crate::pki::{CertificateAuthority, IssuedCertificate, pem};

    fn authority(name: &str) -> CertificateAuthority {
        CertificateAuthority::create(name, Timestamp::now()).expect("an authority")
    }

    /// Signs the fields of `issued` again, without the extensions, and with the version only if one is given.
    fn bare(signer: &CertificateAuthority, issued: &IssuedCertificate, version: &[u8]) -> Vec<u8> {
        let parts = der::fields(&issued.certificate).expect("a certificate");
        let mut fields = der::fields(parts[0]).expect("a body");
        fields.truncate(1 + VERSION_1_FIELDS);
        fields[0] = version;

        signer
            .sign_body(&tagged(SEQUENCE, &fields), parts[1])
            .expect("a signature")
    }

    fn is_accepted(root: &CertificateAuthority, leaf: &[u8], issuers: &[CertificateDer<'_>]) -> bool {
        ClientCertificateVerifier::new(std::slice::from_ref(root.certificate()))
            .expect("a verifier")
            .verify_client_cert(&leaf.into(), issuers, UnixTime::now())
            .is_ok()
    }

    #[test]
    fn version_1_is_verified_like_version_3() {
        let now = Timestamp::now();
        let root = authority("root");
        let kim = root.client("kim", None, now).expect("issued");
        assert!(is_accepted(&root, &bare(&root, &kim, &[]), &[]));
        assert!(!is_accepted(&root, &bare(&authority("root"), &kim, &[]), &[]));

        let long_ago = now - SignedDuration::from_hours(24 * 400);
        let expired = root.client("kim", None, long_ago).expect("issued");
        assert!(!is_accepted(&root, &bare(&root, &expired, &[]), &[]));

        let (between, link) = root.successor("between", now).expect("an authority");
        let lee = bare(&between, &between.client("lee", None, now).expect("issued"), &[]);
        assert!(is_accepted(&root, &lee, &certificates(&link)));
        assert!(!is_accepted(&root, &lee, &[]));
    }

    #[test]
    fn a_holder_cannot_change_the_version() {
        let root = authority("root");
        let kim = root.client("kim", None, Timestamp::now()).expect("issued");
        let old = bare(&root, &kim, &[]);
        assert!(!is_accepted(&root, &as_version_3(&old).expect("converted"), &[]));

        let new = bare(&root, &kim, VERSION_3);
        assert!(is_accepted(&root, &new, &[]));
        let mut parts = der::fields(&new).expect("a certificate");
        parts[0] = der::fields(&old).expect("a certificate")[0];
        assert!(!is_accepted(&root, &tagged(SEQUENCE, &parts), &[]));
    }

    #[test]
    fn a_client_shows_version_1_only_with_its_key() {
        let root = authority("root");
        let kim = root.client("kim", None, Timestamp::now()).expect("issued");
        let old = pem("CERTIFICATE", &bare(&root, &kim, &[]));

        assert!(version_1_identity(&old, &kim.key_pem()).is_some());
        assert!(version_1_identity(&old, &root.issued().key_pem()).is_none());
        assert!(version_1_identity(&kim.certificate_pem(), &kim.key_pem()).is_none());
    }
}
