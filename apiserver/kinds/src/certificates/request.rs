//! Parses a certificate request: its subject, its names and its signature.

use std::net::IpAddr;

use aws_lc_rs::signature::{self, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use json_tree::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer;

use super::pem;
use crate::tree::str_at;

/// A parsed request whose signature is valid.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are those of the X.509 fields")]
pub struct VerifiedCsr {
    /// The common name of the subject. If there are several, the last one is used, as in Go.
    pub common_name: String,
    pub organizations: Vec<String>,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
    /// The request in DER format.
    pub der: Vec<u8>,
}

/// Parses the request in `spec.request` and verifies its signature.
pub fn parse(csr: &Value) -> Result<VerifiedCsr, String> {
    let pem = STANDARD.decode(str_at(csr, "spec.request")).unwrap_or_default();

    let block = pem::blocks(&pem)
        .into_iter()
        .next()
        .filter(|block| block.label == "CERTIFICATE REQUEST");

    let block = block.ok_or("PEM block type must be CERTIFICATE REQUEST")?;

    let (rest, request) = X509CertificationRequest::from_der(&block.bytes)
        .map_err(|_| "asn1: structure error: tags don't match".to_owned())?;

    if !rest.is_empty() {
        return Err("asn1: syntax error: trailing data".to_owned());
    }

    if !is_signed(&request) {
        return Err(signature_text(&request).to_owned());
    }

    let mut parsed = read(&request);
    parsed.der = block.bytes;
    Ok(parsed)
}

/// Whether a request is signed with its own key. The parser verifies all algorithms but those named here.
fn is_signed(request: &X509CertificationRequest<'_>) -> bool {
    const P256: &str = "1.2.840.10045.3.1.7";
    const P384: &str = "1.3.132.0.34";
    const P521: &str = "1.3.132.0.35";
    const ECDSA_SHA256: &str = "1.2.840.10045.4.3.2";
    const ECDSA_SHA384: &str = "1.2.840.10045.4.3.3";
    const ECDSA_SHA512: &str = "1.2.840.10045.4.3.4";

    let info = &request.certification_request_info;
    let parameters = info.subject_pki.algorithm.parameters.as_ref();
    let curve = parameters.and_then(|curve| curve.as_oid().ok());
    let curve = curve.map(|id| id.to_id_string()).unwrap_or_default();
    let signed_with = request.signature_algorithm.algorithm.to_id_string();

    let algorithm = match (curve.as_str(), signed_with.as_str()) {
        (P256, ECDSA_SHA512) => &signature::ECDSA_P256_SHA512_ASN1,
        (P384, ECDSA_SHA512) => &signature::ECDSA_P384_SHA512_ASN1,
        (P521, ECDSA_SHA256) => &signature::ECDSA_P521_SHA256_ASN1,
        (P521, ECDSA_SHA384) => &signature::ECDSA_P521_SHA384_ASN1,
        (P521, ECDSA_SHA512) => &signature::ECDSA_P521_SHA512_ASN1,
        _ => return request.verify_signature().is_ok(),
    };

    UnparsedPublicKey::new(algorithm, &info.subject_pki.subject_public_key.data)
        .verify(info.raw, &request.signature_value.data)
        .is_ok()
}

/// The error text of Go's library for an invalid signature.
fn signature_text(request: &X509CertificationRequest<'_>) -> &'static str {
    match request.signature_algorithm.algorithm.to_id_string().as_str() {
        "1.3.101.112" => "x509: Ed25519 verification failure",
        oid if oid.starts_with("1.2.840.10045.") => "x509: ECDSA verification failure",
        oid if oid.starts_with("1.2.840.113549.1.1.") => "crypto/rsa: verification error",
        _ => "x509: cannot verify signature: algorithm unimplemented",
    }
}

fn read(request: &X509CertificationRequest<'_>) -> VerifiedCsr {
    let subject = &request.certification_request_info.subject;

    let common_name = subject
        .iter_common_name()
        .last()
        .and_then(|name| name.as_str().ok());

    let organizations = subject.iter_organization().filter_map(|name| name.as_str().ok());

    let mut parsed = VerifiedCsr {
        common_name: common_name.unwrap_or_default().to_owned(),
        organizations: organizations.map(str::to_owned).collect(),
        ..VerifiedCsr::default()
    };

    let extensions = request.requested_extensions().into_iter().flatten();

    for extension in extensions {
        if let ParsedExtension::SubjectAlternativeName(names) = extension {
            names.general_names.iter().for_each(|name| parsed.add(name));
        }
    }

    parsed
}

impl VerifiedCsr {
    fn add(&mut self, name: &GeneralName<'_>) {
        match name {
            GeneralName::DNSName(name) => self.dns_names.push((*name).to_owned()),
            GeneralName::RFC822Name(name) => self.emails.push((*name).to_owned()),
            GeneralName::URI(name) => self.uris.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => self.addresses.extend(address(bytes)),
            _ => {}
        }
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Returns the error in the certificate that a signer has written to the status, which must be PEM blocks of
/// certificates.
pub(super) fn certificate_problem(base64: &str) -> Option<String> {
    if base64.is_empty() {
        return None;
    }

    let blocks = pem::blocks(&STANDARD.decode(base64).unwrap_or_default());

    if blocks.is_empty() {
        return Some("must contain at least one CERTIFICATE PEM block".to_owned());
    }

    blocks.iter().find_map(block_problem)
}

fn block_problem(block: &pem::PemBlock) -> Option<String> {
    if block.label != "CERTIFICATE" {
        let label = crate::field::quote(&block.label);
        return Some(format!("only CERTIFICATE PEM blocks are allowed, found {label}"));
    }

    if block.has_headers {
        return Some("no PEM block headers are permitted".to_owned());
    }

    if block.bytes.is_empty() {
        return Some("found CERTIFICATE PEM block containing 0 certificates".to_owned());
    }

    let mut rest = block.bytes.as_slice();

    while !rest.is_empty() {
        match x509_parser::parse_x509_certificate(rest) {
            Ok((after, _)) => rest = after,
            Err(_) => return Some("x509: malformed certificate".to_owned()),
        }
    }

    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_signature_of_a_key_on_p_521_is_verified() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).expect("a key");
        let request = rcgen::CertificateParams::default().serialize_request(&key);
        let mut der = request.expect("a request").der().to_vec();
        let check = |der: &[u8]| is_signed(&X509CertificationRequest::from_der(der).expect("a request").1);
        assert!(check(&der));

        *der.last_mut().expect("a signature") ^= 1;
        assert!(!check(&der));
    }
}
