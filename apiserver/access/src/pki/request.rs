//! Certificate requests of a node agent. The private key never leaves the node.

use jiff::Timestamp;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, KeyPair, PKCS_ECDSA_P256_SHA256, PublicKeyData as _,
};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;

use super::authority::{alternative_names, pkcs8};
use super::material::has_names;
use super::{IssuedCertificate, PkiError, hex, pem};

/// A certificate request with its private key, both in PEM format.
pub struct CertificateRequest {
    /// The request.
    pub request_pem: String,
    /// The private key in PKCS #8 format.
    pub key_pem: String,
}

/// The private key of a request.
pub struct RequestKey(KeyPair);

impl RequestKey {
    /// Generates a key.
    ///
    /// # Errors
    /// The system has no randomness.
    pub fn generate() -> Result<RequestKey, PkiError> {
        Ok(RequestKey(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?))
    }

    /// Reads a key in PEM format. Returns `None` if the text contains none.
    pub fn from_pem(text: &str) -> Option<RequestKey> {
        KeyPair::try_from(pkcs8(text)?.as_slice()).ok().map(RequestKey)
    }

    /// Returns the key in PEM format.
    pub fn pem(&self) -> String {
        pem("PRIVATE KEY", &self.0.serialize_der())
    }

    /// Returns the public part of the key in PEM format.
    pub fn public_pem(&self) -> String {
        pem("PUBLIC KEY", &self.0.subject_public_key_info())
    }

    /// A name for the key that does not reveal it: the SHA-256 of its public part.
    pub fn id(&self) -> String {
        key_id(&self.0.subject_public_key_info())
    }

    /// The id of the key of a request in DER format. The signature is not verified.
    pub fn id_in(request: &[u8]) -> Option<String> {
        let (_, request) = X509CertificationRequest::from_der(request).ok()?;
        Some(key_id(request.certification_request_info.subject_pki.raw))
    }
}

fn key_id(public_key: &[u8]) -> String {
    format!(
        "sha256:{}",
        hex(aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, public_key).as_ref())
    )
}

impl CertificateRequest {
    /// Creates a key and a request for a member of the group `organization`. `names` are host names and IP addresses.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn create(name: &str, organization: &str, names: &[String]) -> Result<CertificateRequest, PkiError> {
        Self::with_key(&RequestKey::generate()?, name, organization, names)
    }

    /// Like [`Self::create`], for an existing key.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn with_key(
        key: &RequestKey,
        name: &str,
        organization: &str,
        names: &[String],
    ) -> Result<CertificateRequest, PkiError> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();

        params
            .distinguished_name
            .push(DnType::OrganizationName, organization);

        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = alternative_names(names)?;
        let request = params.serialize_request(&key.0)?;

        Ok(CertificateRequest {
            request_pem: pem("CERTIFICATE REQUEST", request.der()),
            key_pem: key.pem(),
        })
    }
}

impl IssuedCertificate {
    /// Returns when the certificate becomes valid and when it expires. `None` if it cannot be parsed.
    pub fn validity(&self) -> Option<(Timestamp, Timestamp)> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.certificate).ok()?;
        let validity = parsed.validity();
        let time = |at: x509_parser::time::ASN1Time| Timestamp::from_second(at.timestamp()).ok();
        Some((time(validity.not_before)?, time(validity.not_after)?))
    }

    /// Returns the common name of the subject.
    pub fn common_name(&self) -> Option<String> {
        let (_, parsed) = x509_parser::parse_x509_certificate(&self.certificate).ok()?;
        let name = parsed.subject().iter_common_name().next()?.as_str().ok()?;
        Some(name.to_owned())
    }

    /// Whether the certificate is valid for all these host names and addresses.
    pub fn is_for(&self, names: &[String]) -> bool {
        let parsed = x509_parser::parse_x509_certificate(&self.certificate);
        parsed.is_ok_and(|(_, certificate)| has_names(&certificate, names))
    }
}
