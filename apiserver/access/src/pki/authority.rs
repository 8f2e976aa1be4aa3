//! A certificate authority.

use std::net::IpAddr;

use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, SanType,
};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};

use super::PkiError;
use crate::text_file::decode;

/// Certificates are valid from this long before they are issued, to allow for clocks that are behind.
const BACKDATE: SignedDuration = SignedDuration::from_mins(5);
const DAY: SignedDuration = SignedDuration::from_hours(24);
const AUTHORITY_DAYS: i32 = 3650;
const LEAF_DAYS: i32 = 365;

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

    /// Returns the private key for use by TLS.
    pub fn key(&self) -> PrivateKeyDer<'static> {
        PrivatePkcs8KeyDer::from(self.key.clone()).into()
    }
}

/// Reads the first private key in PEM, and returns it in the format PKCS #8. kubeadm writes the older formats.
pub(super) fn pkcs8(pem: &str) -> Option<Vec<u8>> {
    use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der};
    use aws_lc_rs::signature::{self, EcdsaKeyPair, RsaKeyPair};

    match PrivateKeyDer::from_pem_slice(pem.as_bytes()).ok()? {
        PrivateKeyDer::Pkcs8(key) => Some(key.secret_pkcs8_der().to_vec()),
        PrivateKeyDer::Pkcs1(key) => {
            let der: Pkcs8V1Der<'_> = RsaKeyPair::from_der(key.secret_pkcs1_der()).ok()?.as_der().ok()?;
            Some(der.as_ref().to_vec())
        }
        key => {
            let curves = [
                &signature::ECDSA_P256_SHA256_ASN1_SIGNING,
                &signature::ECDSA_P384_SHA384_ASN1_SIGNING,
            ];

            let pair = curves
                .into_iter()
                .find_map(|curve| EcdsaKeyPair::from_private_key_der(curve, key.secret_der()).ok());

            Some(pair?.to_pkcs8v1().ok()?.as_ref().to_vec())
        }
    }
}

/// A certificate authority with its private key.
pub struct CertificateAuthority {
    issued: IssuedCertificate,
    issuer: Issuer<'static, KeyPair>,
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
        let link = params.signed_by(&KeyPair::try_from(successor.issued.key.as_slice())?, &self.issuer)?;
        Ok((successor, pem("CERTIFICATE", link.der())))
    }

    /// Creates an authority from an existing certificate and key.
    pub fn from_issued(issued: IssuedCertificate) -> Result<CertificateAuthority, PkiError> {
        let key = KeyPair::try_from(issued.key.as_slice())?;
        let issuer = Issuer::from_ca_cert_der(&issued.certificate, key)?;
        Ok(CertificateAuthority { issued, issuer })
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
        let spki = rcgen::PublicKeyData::subject_public_key_info(&key);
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

        let certificate =
            leaf_params(purpose, (name, organization), names, now)?.signed_by(&key, &self.issuer)?;

        Ok(IssuedCertificate {
            certificate: certificate.der().clone(),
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

        let certificate =
            leaf_params(CertificateUsage::Peer, (name, None), names, now)?.signed_by(&key, &self.issuer)?;

        Ok(pem("CERTIFICATE", certificate.der()))
    }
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
