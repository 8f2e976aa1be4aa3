//! The public key of a PodCertificateRequest, and the proof that the node has its private key. Signers rely on this check.
//!
//! x509-parser cannot verify signatures of the curve P-521, so the algorithm is chosen here.

use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use json_tree::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer as _;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::SubjectPublicKeyInfo;

use crate::field::{self, BadValue, FieldError, FieldPath};
use crate::tree::str_at;

const BYTES_MAX: usize = 10 << 10;
const STUB: &str = "stubPKCS10Request";
/// With [`PROOF`], the deprecated form of a request.
const KEY: &str = "pkixPublicKey";
const PROOF: &str = "proofOfPossession";

const ED25519: &str = "1.3.101.112";
const ECDSA_SHA256: &str = "1.2.840.10045.4.3.2";
const ECDSA_SHA384: &str = "1.2.840.10045.4.3.3";
const ECDSA_SHA512: &str = "1.2.840.10045.4.3.4";
const RSA_PSS: &str = "1.2.840.113549.1.1.10";

#[derive(Clone, Copy)]
enum KeyType {
    Ed25519,
    P256,
    P384,
    P521,
    Rsa,
}

/// Returns the key as SubjectPublicKeyInfo in DER.
pub(super) fn proven(spec: &Value) -> Result<Vec<u8>, Box<FieldError>> {
    let bytes = |name: &str| {
        let bytes = STANDARD.decode(str_at(spec, name)).unwrap_or_default();
        let too_long = || Box::new(field::too_long(&FieldPath::new("spec").child(name), BYTES_MAX));

        Some(bytes)
            .filter(|bytes| bytes.len() <= BYTES_MAX)
            .ok_or_else(too_long)
    };

    match [STUB, KEY, PROOF].map(|name| !str_at(spec, name).is_empty()) {
        [true, false, false] => of_stub(&bytes(STUB)?),
        [false, true, true] => of_proof(&bytes(KEY)?, &bytes(PROOF)?, spec),
        _ => {
            let text = "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set";

            Err(Box::new(field::invalid(
                &FieldPath::new("spec"),
                BadValue::Omitted,
                text,
            )))
        }
    }
}

fn of_stub(der: &[u8]) -> Result<Vec<u8>, Box<FieldError>> {
    let Ok(([], request)) = X509CertificationRequest::from_der(der) else {
        return Err(invalid(STUB, BadValue::Omitted, "must be a valid PKCS#10 CSR"));
    };

    let info = &request.certification_request_info;
    let scheme = request.signature_algorithm.algorithm.to_id_string();
    let algorithm = algorithm(type_of(&info.subject_pki, STUB)?, &scheme);

    verified(
        algorithm,
        &info.subject_pki,
        info.raw,
        &request.signature_value.data,
    )
    .ok_or_else(|| invalid(STUB, BadValue::Omitted, "invalid signature"))
}

fn of_proof(der: &[u8], proof: &[u8], spec: &Value) -> Result<Vec<u8>, Box<FieldError>> {
    let Ok(([], key)) = SubjectPublicKeyInfo::from_der(der) else {
        return Err(invalid(
            KEY,
            str_at(spec, KEY),
            "must be a valid PKIX-serialized public key",
        ));
    };

    let key_type = type_of(&key, KEY)?;

    let algorithm = [ED25519, ECDSA_SHA256, RSA_PSS]
        .into_iter()
        .find_map(|scheme| algorithm(key_type, scheme));

    verified(algorithm, &key, str_at(spec, "podUID").as_bytes(), proof).ok_or_else(|| {
        invalid(
            PROOF,
            BadValue::Omitted,
            "could not verify proof-of-possession signature",
        )
    })
}

fn type_of(key: &SubjectPublicKeyInfo<'_>, name: &str) -> Result<KeyType, Box<FieldError>> {
    match key.parsed() {
        _ if key.algorithm.algorithm.to_id_string() == ED25519 => Ok(KeyType::Ed25519),
        Ok(PublicKey::EC(_)) => {
            let curve = key
                .algorithm
                .parameters
                .as_ref()
                .and_then(|curve| curve.as_oid().ok());

            match curve
                .map(|curve| curve.to_id_string())
                .unwrap_or_default()
                .as_str()
            {
                "1.2.840.10045.3.1.7" => Ok(KeyType::P256),
                "1.3.132.0.34" => Ok(KeyType::P384),
                "1.3.132.0.35" => Ok(KeyType::P521),
                other => Err(invalid(
                    name,
                    format!("curve {other}"),
                    "elliptic public keys must use curve P256, P384, or P521",
                )),
            }
        }
        Ok(PublicKey::RSA(key)) => match 8 * key.modulus.iter().skip_while(|byte| **byte == 0).count() {
            3072 | 4096 => Ok(KeyType::Rsa),
            bits => Err(invalid(
                name,
                format!("{bits}-bit modulus"),
                "RSA keys must have modulus size 3072 or 4096",
            )),
        },
        _ => Err(invalid(
            name,
            BadValue::Omitted,
            "unknown public key type; supported types are Ed25519, ECDSA, and RSA",
        )),
    }
}

fn algorithm(key: KeyType, scheme: &str) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match (key, scheme) {
        (KeyType::Ed25519, ED25519) => &algorithms::ED25519,
        (KeyType::P256, ECDSA_SHA256) => &algorithms::ECDSA_P256_SHA256_ASN1,
        (KeyType::P256, ECDSA_SHA384) => &algorithms::ECDSA_P256_SHA384_ASN1,
        (KeyType::P256, ECDSA_SHA512) => &algorithms::ECDSA_P256_SHA512_ASN1,
        (KeyType::P384, ECDSA_SHA256) => &algorithms::ECDSA_P384_SHA256_ASN1,
        (KeyType::P384, ECDSA_SHA384) => &algorithms::ECDSA_P384_SHA384_ASN1,
        (KeyType::P384, ECDSA_SHA512) => &algorithms::ECDSA_P384_SHA512_ASN1,
        (KeyType::P521, ECDSA_SHA256) => &algorithms::ECDSA_P521_SHA256_ASN1,
        (KeyType::P521, ECDSA_SHA384) => &algorithms::ECDSA_P521_SHA384_ASN1,
        (KeyType::P521, ECDSA_SHA512) => &algorithms::ECDSA_P521_SHA512_ASN1,
        (KeyType::Rsa, RSA_PSS) => &algorithms::RSA_PSS_2048_8192_SHA256,
        (KeyType::Rsa, "1.2.840.113549.1.1.11") => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        (KeyType::Rsa, "1.2.840.113549.1.1.12") => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        (KeyType::Rsa, "1.2.840.113549.1.1.13") => &algorithms::RSA_PKCS1_2048_8192_SHA512,
        _ => return None,
    })
}

/// Returns the key if it has made the signature.
fn verified(
    algorithm: Option<&'static dyn VerificationAlgorithm>,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> Option<Vec<u8>> {
    UnparsedPublicKey::new(algorithm?, &*key.subject_public_key.data)
        .verify(message, signature)
        .ok()?;

    Some(key.raw.to_vec())
}

fn invalid(name: &str, value: impl Into<BadValue>, text: &str) -> Box<FieldError> {
    Box::new(field::invalid(&FieldPath::new("spec").child(name), value, text))
}
