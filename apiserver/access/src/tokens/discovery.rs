//! The documents with which others verify the tokens of this cluster: the OpenID discovery document and the key set.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Serialize;

use super::TokenSigningKey;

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
    id_token_signing_alg_values_supported: [&'static str; 1],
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
    n: String,
    e: String,
}

/// Returns the discovery document. `host` is the address of the server with its port.
pub fn configuration(issuer: &str, host: &str) -> Vec<u8> {
    configuration_with_keys(issuer, &format!("https://{host}{JWKS_PATH}"))
}

/// Returns the discovery document for a key set that is published at a URL.
pub fn configuration_with_keys(issuer: &str, jwks_uri: &str) -> Vec<u8> {
    let document = OpenIdMetadata {
        issuer,
        jwks_uri,
        response_types_supported: ["id_token"],
        subject_types_supported: ["public"],
        id_token_signing_alg_values_supported: ["RS256"],
    };

    serde_json::to_vec(&document).expect("plain strings")
}

/// Returns the key set.
pub fn jwks<'a>(keys: impl IntoIterator<Item = &'a TokenSigningKey>) -> Vec<u8> {
    serde_json::to_vec(&PublishedKeySet {
        keys: keys.into_iter().map(web_key).collect(),
    })
    .expect("plain strings")
}

fn web_key(key: &TokenSigningKey) -> PublishedKey {
    let (modulus, exponent) = key.public();

    PublishedKey {
        usage: "sig",
        kty: "RSA",
        kid: key.id().to_owned(),
        alg: "RS256",
        n: URL_SAFE_NO_PAD.encode(modulus),
        e: URL_SAFE_NO_PAD.encode(exponent),
    }
}
