//! The published keys of an issuer (RFC 7517) and the verification of signatures (RFC 7518).

use aws_lc_rs::rsa::PublicKeyComponents;
use aws_lc_rs::signature::{self, EcdsaVerificationAlgorithm, RsaParameters, UnparsedPublicKey};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

/// The accepted signature algorithms.
pub const ALGORITHMS: [&str; 9] = [
    "ES256", "ES384", "ES512", "PS256", "PS384", "PS512", "RS256", "RS384", "RS512",
];

/// The keys of one issuer.
#[derive(Debug, Default)]
pub struct IssuerKeySet {
    keys: Vec<IssuerPublicKey>,
}

#[derive(Debug)]
struct IssuerPublicKey {
    id: String,
    public: PublicKey,
}

#[derive(Debug)]
enum PublicKey {
    Rsa {
        modulus: Vec<u8>,
        exponent: Vec<u8>,
    },
    /// An uncompressed point on a curve.
    Point {
        curve: Curve,
        point: Vec<u8>,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Deserialize)]
struct WebKeySet {
    #[serde(default)]
    keys: Vec<WebKey>,
}

#[derive(Deserialize)]
struct WebKey {
    kty: String,
    #[serde(default)]
    kid: String,
    #[serde(default)]
    n: String,
    #[serde(default)]
    e: String,
    #[serde(default)]
    crv: String,
    #[serde(default)]
    x: String,
    #[serde(default)]
    y: String,
}

impl IssuerKeySet {
    /// Reads a key set. Keys of unknown types are ignored, because the algorithms that use them are not accepted.
    pub fn parse(bytes: &[u8]) -> Result<IssuerKeySet, String> {
        let set: WebKeySet = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;

        let keys = set.keys.into_iter().filter_map(|key| {
            Some(IssuerPublicKey {
                public: public(&key)?,
                id: key.kid,
            })
        });

        Ok(IssuerKeySet { keys: keys.collect() })
    }

    /// Returns whether one of the keys with this id made the signature. An empty id stands for every key.
    pub(super) fn verify(&self, key_id: &str, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        let named = self
            .keys
            .iter()
            .filter(|key| key_id.is_empty() || key.id == key_id);

        named
            .into_iter()
            .any(|key| key.public.verify(algorithm, message, signature))
    }
}

fn public(key: &WebKey) -> Option<PublicKey> {
    let decode = |text: &str| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok();

    match (key.kty.as_str(), key.crv.as_str()) {
        ("RSA", _) => Some(PublicKey::Rsa {
            modulus: stripped(decode(&key.n)?),
            exponent: stripped(decode(&key.e)?),
        }),
        ("EC", "P-256") => point(Curve::P256, 32, &decode(&key.x)?, &decode(&key.y)?),
        ("EC", "P-384") => point(Curve::P384, 48, &decode(&key.x)?, &decode(&key.y)?),
        ("EC", "P-521") => point(Curve::P521, 66, &decode(&key.x)?, &decode(&key.y)?),
        _ => None,
    }
}

/// Removes leading zeros from a big-endian number. The verifier refuses numbers that have some.
fn stripped(number: Vec<u8>) -> Vec<u8> {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number[zeros..].to_vec()
}

fn point(curve: Curve, bytes: usize, x: &[u8], y: &[u8]) -> Option<PublicKey> {
    if x.len() > bytes || y.len() > bytes {
        return None;
    }

    let mut point = vec![0x04];

    for coordinate in [x, y] {
        point.resize(point.len() + bytes - coordinate.len(), 0);
        point.extend(coordinate);
    }

    Some(PublicKey::Point { curve, point })
}

impl PublicKey {
    fn verify(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        match self {
            PublicKey::Rsa { modulus, exponent } => rsa(algorithm).is_some_and(|parameters| {
                let key = PublicKeyComponents {
                    n: modulus,
                    e: exponent,
                };

                key.verify(parameters, message, signature).is_ok()
            }),
            PublicKey::Point { curve, point } => ecdsa(algorithm, *curve).is_some_and(|scheme| {
                UnparsedPublicKey::new(scheme, point)
                    .verify(message, signature)
                    .is_ok()
            }),
        }
    }
}

fn rsa(algorithm: &str) -> Option<&'static RsaParameters> {
    Some(match algorithm {
        "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
        "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
        "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
        "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
        "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
        "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

/// Returns the scheme of an algorithm. Each algorithm uses one curve.
fn ecdsa(algorithm: &str, curve: Curve) -> Option<&'static EcdsaVerificationAlgorithm> {
    Some(match (algorithm, curve) {
        ("ES256", Curve::P256) => &signature::ECDSA_P256_SHA256_FIXED,
        ("ES384", Curve::P384) => &signature::ECDSA_P384_SHA384_FIXED,
        ("ES512", Curve::P521) => &signature::ECDSA_P521_SHA512_FIXED,
        _ => return None,
    })
}
