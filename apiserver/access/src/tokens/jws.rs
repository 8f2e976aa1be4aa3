//! The compact serialization of a signed token: `HEADER.PAYLOAD.SIGNATURE`, each part in base64url.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;

use crate::pki::token_key::TokenAlgorithm;

/// The decoded parts of a token. Nothing has been verified.
pub(crate) struct CompactJws<'a> {
    /// The bytes that were signed.
    pub(crate) signed: &'a [u8],
    /// The algorithm and the id of the key.
    pub(crate) header: JwsHeader,
    /// The claims.
    pub(crate) payload: Vec<u8>,
    /// The signature of `signed`.
    pub(crate) signature: Vec<u8>,
}

/// The fields of the header that are used.
#[derive(Deserialize)]
pub(crate) struct JwsHeader {
    pub(crate) alg: String,
    #[serde(default)]
    pub(crate) kid: String,
    /// Extensions that the recipient must support. None are supported.
    #[serde(default)]
    pub(crate) crit: Vec<String>,
}

impl CompactJws<'_> {
    /// Decodes a token. Returns `None` if it is malformed.
    pub(crate) fn parse(token: &str) -> Option<CompactJws<'_>> {
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, payload) = signed.split_once('.')?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();

        Some(CompactJws {
            signed: signed.as_bytes(),
            header: serde_json::from_slice(&decode(header)?).ok()?,
            payload: decode(payload)?,
            signature: decode(signature)?,
        })
    }
}

/// Returns `HEADER.PAYLOAD`, which has to be signed.
pub(super) fn signing_input(algorithm: TokenAlgorithm, key_id: &str, payload: &[u8]) -> String {
    let key_id = json_tree::Value::from(key_id);
    let header = format!(r#"{{"alg":"{}","kid":{key_id}}}"#, algorithm.name());

    format!(
        "{}.{}",
        URL_SAFE_NO_PAD.encode(header),
        URL_SAFE_NO_PAD.encode(payload)
    )
}

/// Adds the signature.
pub(super) fn join(input: String, signature: &[u8]) -> String {
    format!("{input}.{}", URL_SAFE_NO_PAD.encode(signature))
}
