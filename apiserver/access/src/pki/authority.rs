//! A certificate authority.

use std::net::IpAddr;

use aws_lc_rs::signature::{self, EcdsaKeyPair};
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SigningKey as _,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use x509::der::{self, BIT_STRING, SEQUENCE, tagged};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;

use super::PkiError;
use crate::text_file::decode;

/// Certificates are valid from this long before they are issued, to allow for clocks that are behind.
const BACKDATE: SignedDuration = SignedDuration::from_mins(5);
const DAY: SignedDuration = SignedDuration::from_hours(24);
const AUTHORITY_DAYS: i32 = 3650;
const LEAF_DAYS: i32 = 365;
/// The positions of the names among the fields in the body of a certificate.
const ISSUER_FIELD: usize = 3;
const SUBJECT_FIELD: usize = 5;

/// The purpose of a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateUsage {
    /// Client authentication.
    Client,
    /// Serving under the given names.
    Server,
    /// Both, for members of the store that call each other.
    Peer,
}

/// A certificate with its private key.
#[derive(Clone, Debug)]
pub struct IssuedCertificate {
    /// The certificate.
    pub certificate: CertificateDer<'static>,
    /// The private key in PKCS #8 format.
    key: Vec<u8>,
}

impl IssuedCertificate {
    /// Reads a certificate and its key from PEM. Returns `None` if one of them cannot be parsed.
    pub fn from_pem(certificate: &[u8], key: &[u8]) -> Option<IssuedCertificate> {
        let certificate = decode(certificate).ok()?;
        let key = decode(key).ok()?;
        let certificate = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;

        Some(IssuedCertificate {
            certificate,
            key: pkcs8(&key)?,
        })
    }

    /// Returns the certificate in PEM format.
    pub fn certificate_pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate)
    }

    /// Returns the private key in PEM format.
    pub fn key_pem(&self) -> String {
        pem("PRIVATE KEY", &self.key)
    }

    /// Returns the private key in PEM format for a kubeconfig. An elliptic key is in the format SEC 1, as with kind and k3s,
    /// because the Java client of fabric8 takes every key in PKCS #8 for an RSA key.
    pub fn kubeconfig_key_pem(&self) -> String {
        use aws_lc_rs::encoding::{AsDer as _, EcPrivateKeyRfc5915Der};

        let sec1: Option<EcPrivateKeyRfc5915Der<'_>> =
            elliptic_key(&self.key).and_then(|pair| pair.private_key().as_der().ok());

        match sec1 {
            Some(key) => pem("EC PRIVATE KEY", key.as_ref()),
            None => self.key_pem(),
        }
    }

    /// Returns the private key for use by TLS.
    pub fn key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.key.clone()).into()
    }
}

/// Reads the first private key in PEM, and returns it in the format PKCS #8. kubeadm writes the older formats.
pub(super) fn pkcs8(pem: &str) -> Option<Vec<u8>> {
    use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
    use aws_lc_rs::signature::RsaKeyPair;

    match PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? {
        PrivateKeyDer::Pkcs8(key) => Some(key.secret_pkcs8_der().to_vec()),
        PrivateKeyDer::Pkcs1(key) => {
            let der: Pkcs8V1Der<'_> = RsaKeyPair::from_der(key.secret_pkcs1_der()).ok()?.as_der().ok()?;
            Some(der.as_ref().to_vec())
        }
        key => Some(
            elliptic_key(key.secret_der())?
                .to_pkcs8v1()
                .ok()?
                .as_ref()
                .to_vec(),
        ),
    }
}

/// Reads a key in the format PKCS #8 or SEC 1.
fn elliptic_key(der: &[u8]) -> Option<EcdsaKeyPair> {
    let curves = [
        &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
        &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
        &signature::ECDSA_P521_SHA512_ASN1_SIGNING,
    ];

    curves
        .into_iter()
        .find_map(|curve| EcdsaKeyPair::from_private_key_der(curve, der).ok())
}

/// A certificate authority with its private key.
pub struct CertificateAuthority {
    issued: IssuedCertificate,
    /// The key and its identifier. The name in it is a placeholder; see [`Self::sign`].
    issuer: Issuer<'static, KeyPair>,
    /// The encoded subject of its certificate.
    name: Vec<u8>,
}

impl CertificateAuthority {
    /// Creates an authority with a new key.
    pub fn create(name: &str, now: Timestamp) -> Result<CertificateAuthority, PkiError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let certificate = authority_params(name, now)?.self_signed(&key)?;

        let issued = IssuedCertificate {
            certificate: certificate.der().clone(),
            key: key.serialize_der(),
        };

        CertificateAuthority::from_issued(issued)
    }

    /// Creates an authority, and a certificate in PEM format in which this one signs its name and key.
    pub(super) fn successor(
        &self,
        name: &str,
        now: Timestamp,
    ) -> Result<(CertificateAuthority, String), PkiError> {
        let successor = CertificateAuthority::create(name, now)?;
        let mut params = authority_params(name, now)?;
        params.use_authority_key_identifier_extension = true;
        let link = self.sign_authority(&params, &successor)?;
        Ok((successor, pem("CERTIFICATE", &link)))
    }

    /// Creates an authority from an existing certificate and key.
    pub fn from_issued(issued: IssuedCertificate) -> Result<CertificateAuthority, PkiError> {
        let key = KeyPair::try_from(issued.key.as_slice())?;

        let (_, own) = x509_parser::parse_x509_certificate(&issued.certificate)
            .map_err(|_| rcgen::Error::CouldNotParseCertificate)?;

        let name = own.subject().as_raw().to_vec();
        let mut params = CertificateParams::default();

        if let Some(id) = subject_key(&own) {
            params.key_identifier_method = KeyIdMethod::PreSpecified(id);
        }

        Ok(CertificateAuthority {
            issued,
            issuer: Issuer::new(params, key),
            name,
        })
    }

    /// Returns the authority's certificate with its key.
    pub fn issued(&self) -> &IssuedCertificate {
        &self.issued
    }

    /// Returns the authority's certificate.
    pub fn certificate(&self) -> &CertificateDer<'static> {
        &self.issued.certificate
    }

    /// Returns the authority's certificate in PEM format.
    pub fn certificate_pem(&self) -> String {
        self.issued.certificate_pem()
    }

    /// Returns the SHA-256 of the authority's public key in kubeadm's format, `sha256:HEX`.
    pub fn pin(&self) -> Result<String, PkiError> {
        let key = KeyPair::try_from(self.issued.key.as_slice())?;
        let spki = key.subject_public_key_info();
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &spki);
        Ok(format!("sha256:{}", hex(digest.as_ref())))
    }

    /// Issues a client certificate. `name` is the user and `group` the only group.
    pub fn client(
        &self,
        name: &str,
        group: Option<&str>,
        now: Timestamp,
    ) -> Result<IssuedCertificate, PkiError> {
        self.issue(CertificateUsage::Client, name, group, &[], now)
    }

    /// Issues a server certificate for `names`, which are host names and IP addresses.
    pub fn server(
        &self,
        name: &str,
        names: &[String],
        now: Timestamp,
    ) -> Result<IssuedCertificate, PkiError> {
        self.issue(CertificateUsage::Server, name, None, names, now)
    }

    /// Issues the client certificate of a node's agent.
    pub fn node_client(&self, node: &str, now: Timestamp) -> Result<IssuedCertificate, PkiError> {
        self.client(&format!("system:node:{node}"), Some(crate::groups::NODES), now)
    }

    /// Issues the server certificate of a node's agent.
    pub fn node_server(
        &self,
        node: &str,
        names: &[String],
        now: Timestamp,
    ) -> Result<IssuedCertificate, PkiError> {
        self.issue(
            CertificateUsage::Server,
            &format!("system:node:{node}"),
            Some(crate::groups::NODES),
            names,
            now,
        )
    }

    /// Issues a certificate with at most one organization.
    pub fn issue(
        &self,
        purpose: CertificateUsage,
        name: &str,
        organization: Option<&str>,
        names: &[String],
        now: Timestamp,
    ) -> Result<IssuedCertificate, PkiError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
        let params = leaf_params(purpose, (name, organization), names, now)?;

        Ok(IssuedCertificate {
            certificate: self.sign(&params, &key, None)?.into(),
            key: key.serialize_der(),
        })
    }

    /// Issues the certificate of a peer for a public key. Both are in PEM format.
    pub(super) fn peer_for_key(
        &self,
        public_key: &str,
        name: &str,
        names: &[String],
        now: Timestamp,
    ) -> Result<String, PkiError> {
        let key = rcgen::SubjectPublicKeyInfo::from_pem(public_key)?;
        let params = leaf_params(CertificateUsage::Peer, (name, None), names, now)?;
        Ok(pem("CERTIFICATE", &self.sign(&params, &key, None)?))
    }

    /// Signs the name and the key of another authority.
    pub(super) fn sign_authority(
        &self,
        params: &CertificateParams,
        other: &Self,
    ) -> Result<Vec<u8>, PkiError> {
        self.sign(params, other.issuer.key(), Some(&other.name))
    }

    /// Signs a certificate. `subject` is an encoded name that replaces the one in `params`.
    ///
    /// Verifiers compare the bytes of names, and rcgen cannot write a name that repeats an attribute, such as
    /// `DC=example,DC=corp`. So it only writes a draft, into which the names are copied.
    fn sign(
        &self,
        params: &CertificateParams,
        key: &impl PublicKeyData,
        subject: Option<&[u8]>,
    ) -> Result<Vec<u8>, PkiError> {
        let draft = params.signed_by(key, &self.issuer)?;
        let parts = der::fields(draft.der()).expect("rcgen writes DER");
        let mut fields = der::fields(parts[0]).expect("rcgen writes DER");
        fields[ISSUER_FIELD] = &self.name;

        if let Some(subject) = subject {
            fields[SUBJECT_FIELD] = subject;
        }

        self.sign_body(&tagged(SEQUENCE, &fields), parts[1])
    }

    /// Makes a certificate of its body and of the encoded algorithm that the body names.
    pub(super) fn sign_body(&self, body: &[u8], algorithm: &[u8]) -> Result<Vec<u8>, PkiError> {
        let signature = self.issuer.key().sign(body)?;
        let signature = tagged(BIT_STRING, &[&[0], &signature]);
        Ok(tagged(SEQUENCE, &[body, algorithm, &signature]))
    }
}

/// Returns the identifier that a certificate gives its own key.
pub(super) fn subject_key(certificate: &X509Certificate<'_>) -> Option<Vec<u8>> {
    certificate
        .iter_extensions()
        .find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(key) => Some(key.0.to_vec()),
            _ => None,
        })
}

fn leaf_params(
    purpose: CertificateUsage,
    (name, organization): (&str, Option<&str>),
    names: &[String],
    now: Timestamp,
) -> Result<CertificateParams, PkiError> {
    let mut params = params(name, organization, now, LEAF_DAYS);

    // States explicitly that this is not an authority. Otherwise rcgen does not write the subject key identifier.
    params.is_ca = IsCa::ExplicitNoCa;
    params.use_authority_key_identifier_extension = true;

    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
    ];

    params.extended_key_usages = match purpose {
        CertificateUsage::Client => vec![ExtendedKeyUsagePurpose::ClientAuth],
        CertificateUsage::Server => vec![ExtendedKeyUsagePurpose::ServerAuth],
        CertificateUsage::Peer => {
            vec![
                ExtendedKeyUsagePurpose::ServerAuth,
                ExtendedKeyUsagePurpose::ClientAuth,
            ]
        }
    };

    params.subject_alt_names = alternative_names(names)?;
    Ok(params)
}

fn authority_params(name: &str, now: Timestamp) -> Result<CertificateParams, PkiError> {
    let mut params = params(name, None, now, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    params.key_usages = vec![
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::KeyCertSign,
        KeyUsagePurpose::CrlSign,
    ];

    // kubeadm adds the authority's name as a DNS name, too.
    params.subject_alt_names = vec![SanType::DnsName(name.try_into()?)];
    Ok(params)
}

fn params(name: &str, organization: Option<&str>, now: Timestamp, days: i32) -> CertificateParams {
    let mut subject = DistinguishedName::new();

    if let Some(organization) = organization {
        subject.push(DnType::OrganizationName, organization);
    }

    subject.push(DnType::CommonName, name);

    let date = |at: Timestamp| {
        let seconds = u64::try_from(at.as_second()).unwrap_or_default();
        rcgen::date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(seconds)
    };

    let mut params = CertificateParams::default();
    params.distinguished_name = subject;
    params.not_before = date(now - BACKDATE);
    params.not_after = date(now + DAY * days);
    params
}

pub(super) fn alternative_names(names: &[String]) -> Result<Vec<SanType>, PkiError> {
    let to_san = |name: &String| match name.parse::<IpAddr>() {
        Ok(address) => Ok(SanType::IpAddress(address)),
        Err(_) => Ok(SanType::DnsName(name.as_str().try_into()?)),
    };

    names.iter().map(to_san).collect()
}

/// Encodes data in PEM format with 64 characters per line.
pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    use base64::Engine;
    let text = base64::engine::general_purpose::STANDARD.encode(der);
    let mut out = format!("-----BEGIN {label}-----\n");

    for line in text.as_bytes().chunks(64) {
        out.push_str(std::str::from_utf8(line).expect("base64 is ASCII"));
        out.push('\n');
    }

    out.push_str(&format!("-----END {label}-----\n"));
    out
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
