//! Verifies the certificates of clients, also those of X.509 version 1, which `openssl x509 -req` writes and upstream accepts.
//!
//! webpki reads only version 3. A certificate of version 1 means the same as one of version 3 without extensions, so webpki
//! gets that form and checks the dates and the chain as usual. Only the signature is checked against the original bytes.

use std::sync::{Arc, LazyLock};

use rustls::client::ResolvesClientCert;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::default_provider;
use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    UnixTime,
};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use crate::der::{self, INTEGER, SEQUENCE, VERSION_3, tagged};

/// The fields in the body of version 1: serial number, algorithm, issuer, validity, subject and key.
const VERSION_1_FIELDS: usize = 6;

/// The cryptography for chains whose leaf was converted.
static CONVERTED_PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    let mut provider = default_provider();
    let mut algorithms: Vec<&'static dyn SignatureVerificationAlgorithm> = Vec::new();

    for algorithm in provider.signature_verification_algorithms.all {
        algorithms.push(Box::leak(Box::new(OfOriginalBody(*algorithm))));
    }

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

        Self::with(|provider| WebPkiClientVerifier::builder_with_provider(store.clone(), provider).build())
    }

    /// Verifies like the verifier that `build` makes with the given cryptography, such as one with revocation lists.
    ///
    /// # Errors
    /// Those of `build`.
    pub fn with<E>(
        build: impl Fn(Arc<CryptoProvider>) -> Result<Arc<dyn ClientCertVerifier>, E>,
    ) -> Result<Self, E> {
        Ok(Self {
            version_3: build(Arc::new(default_provider()))?,
            converted: build(Arc::clone(&CONVERTED_PROVIDER))?,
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
pub fn version_1_identity(
    chain: &[CertificateDer<'static>],
    key: &PrivateKeyDer<'_>,
) -> Option<Arc<dyn ResolvesClientCert>> {
    let converted = as_version_3(chain.first()?)?;
    let matching = CertifiedKey::from_der(vec![converted], key.clone_key(), &default_provider()).ok()?;
    let original = CertifiedKey::new(chain.to_vec(), matching.key);
    Some(Arc::new(SingleCertAndKey::from(original)))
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
    use rcgen::{
        BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SigningKey as _,
    };
    use rustls::pki_types::PrivatePkcs8KeyDer;

    use super::*;

    type Authority = CertifiedIssuer<'static, KeyPair>;

    const VERSION_1: &[u8] = &[];

    fn key() -> KeyPair {
        KeyPair::generate().expect("a key")
    }

    fn of_authority(name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
    }

    fn root() -> Authority {
        Authority::self_signed(of_authority("root"), key()).expect("an authority")
    }

    /// A certificate without extensions that expires in the year `until`.
    fn issue(signer: &Authority, key: &KeyPair, version: &[u8], until: i32) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        let draft = params.signed_by(key, signer).expect("a certificate");

        let parts = der::fields(draft.der()).expect("a certificate");
        let mut fields = der::fields(parts[0]).expect("a body");
        fields.truncate(1 + VERSION_1_FIELDS);
        fields[0] = version;

        let body = tagged(SEQUENCE, &fields);
        let signature = signer.key().sign(&body).expect("a signature");
        tagged(
            SEQUENCE,
            &[&body, parts[1], &tagged(der::BIT_STRING, &[&[0], &signature])],
        )
    }

    fn is_accepted(root: &Authority, leaf: &[u8], issuers: &[CertificateDer<'_>]) -> bool {
        ClientCertificateVerifier::new(std::slice::from_ref(root.der()))
            .expect("a verifier")
            .verify_client_cert(&leaf.into(), issuers, UnixTime::now())
            .is_ok()
    }

    #[test]
    fn version_1_is_verified_like_version_3() {
        let trusted = root();
        assert!(is_accepted(
            &trusted,
            &issue(&trusted, &key(), VERSION_1, 4000),
            &[]
        ));
        assert!(!is_accepted(
            &trusted,
            &issue(&trusted, &key(), VERSION_1, 2000),
            &[]
        ));
        assert!(!is_accepted(
            &trusted,
            &issue(&root(), &key(), VERSION_1, 4000),
            &[]
        ));

        let between = Authority::signed_by(of_authority("between"), key(), &trusted).expect("an authority");
        let leaf = issue(&between, &key(), VERSION_1, 4000);
        assert!(is_accepted(&trusted, &leaf, std::slice::from_ref(between.der())));
        assert!(!is_accepted(&trusted, &leaf, &[]));
    }

    /// Otherwise the holder of a revoked certificate could make another one of it.
    #[test]
    fn a_holder_cannot_change_the_version() {
        let trusted = root();
        let key = key();
        let old = issue(&trusted, &key, VERSION_1, 4000);
        assert!(!is_accepted(
            &trusted,
            &as_version_3(&old).expect("converted"),
            &[]
        ));

        let new = issue(&trusted, &key, VERSION_3, 4000);
        assert!(is_accepted(&trusted, &new, &[]));

        let mut parts = der::fields(&new).expect("a certificate");
        parts[0] = der::fields(&old).expect("a certificate")[0];
        assert!(!is_accepted(&trusted, &tagged(SEQUENCE, &parts), &[]));
    }

    #[test]
    fn a_client_shows_version_1_only_with_its_key() {
        let own = key();

        let is_shown = |version, key: &KeyPair| {
            let certificate = issue(&root(), &own, version, 4000);
            let key = PrivatePkcs8KeyDer::from(key.serialize_der());
            version_1_identity(&[certificate.into()], &key.into()).is_some()
        };

        assert!(is_shown(VERSION_1, &own));
        assert!(!is_shown(VERSION_1, &key()));
        assert!(!is_shown(VERSION_3, &own));
    }
}
