//! The documents with which others verify the tokens of this cluster: the OpenID discovery document and the key set.

use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use super::{TokenAlgorithm, TokenSigningKey};

/// The path of the key set.
pub const JWKS_PATH: &str = "/openid/v1/jwks";
/// The content type of the key set. The discovery document is plain JSON.
pub const JWKS_CONTENT_TYPE: &str = "application/jwk-set+json";
/// The cache lifetime of both documents.
pub const CACHE_CONTROL: &str = "public, max-age=3600";

#[derive(Serialize)]
struct OpenIdMetadata<'a> {
    issuer: &'a str,
    jwks_uri: &'a str,
    response_types_supported: [&'static str; 1],
    subject_types_supported: [&'static str; 1],
    id_token_signing_alg_values_supported: Vec<&'static str>,
}

#[derive(Serialize)]
struct PublishedKeySet {
    keys: Vec<PublishedKey>,
}

#[derive(Serialize)]
struct PublishedKey {
    #[serde(rename = "use")]
    usage: &'static str,
    kty: &'static str,
    kid: String,
    alg: &'static str,
    #[serde(flatten)]
    numbers: PublicNumbers,
}

#[derive(Serialize)]
#[serde(untagged)]
enum PublicNumbers {
    Rsa { n: String, e: String },
    Ecdsa { crv: &'static str, x: String, y: String },
}

/// Returns the discovery document. `host` is the address of the server with its port.
pub fn configuration(issuer: &str, host: &str, algorithms: &[TokenAlgorithm]) -> Vec<u8> {
    configuration_with_keys(issuer, &format!("https://{host}{JWKS_PATH}"), algorithms)
}

/// Returns the discovery document for a key set that is published at a URL.
pub fn configuration_with_keys(issuer: &str, jwks_uri: &str, algorithms: &[TokenAlgorithm]) -> Vec<u8> {
    let mut names: Vec<&str> = algorithms.iter().map(|algorithm| algorithm.name()).collect();
    names.sort_unstable();

    let document = OpenIdMetadata {
        issuer,
        jwks_uri,
        response_types_supported: ["id_token"],
        subject_types_supported: ["public"],
        id_token_signing_alg_values_supported: names,
    };

    serde_json::to_vec(&document).expect("plain strings")
}

/// Returns the key set, in the order of the algorithms.
pub fn jwks(trusted: &[Arc<TokenSigningKey>], algorithms: &[TokenAlgorithm]) -> Vec<u8> {
    let keys = algorithms
        .iter()
        .flat_map(|algorithm| trusted.iter().map(|key| web_key(key, *algorithm)))
        .collect();

    serde_json::to_vec(&PublishedKeySet { keys }).expect("plain strings")
}

fn web_key(key: &TokenSigningKey, algorithm: TokenAlgorithm) -> PublishedKey {
    let (kty, numbers) = match algorithm {
        TokenAlgorithm::Rs256 => {
            let (modulus, exponent) = key.public();
            let n = URL_SAFE_NO_PAD.encode(modulus);
            let e = URL_SAFE_NO_PAD.encode(exponent);

            ("RSA", PublicNumbers::Rsa { n, e })
        }
        TokenAlgorithm::Es256 => {
            let (x, y) = key.coordinates();
            let x = URL_SAFE_NO_PAD.encode(x);
            let y = URL_SAFE_NO_PAD.encode(y);

            ("EC", PublicNumbers::Ecdsa { crv: "P-256", x, y })
        }
    };

    PublishedKey {
        usage: "sig",
        kty,
        kid: key.id_for(algorithm).to_owned(),
        alg: algorithm.name(),
        numbers,
    }
}
