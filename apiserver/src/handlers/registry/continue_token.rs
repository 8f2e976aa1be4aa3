//! Continue tokens: `{"v":"meta.k8s.io/v1","rv":R,"start":"ns/name\0"}` in unpadded base64url. The additional
//! field `passed` has the number of items on the previous pages.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

/// The position at which a list continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContinueToken {
    /// The revision of the first page, or -1 to continue at the newest revision.
    pub revision: i64,
    /// The key of the last item on the previous page, relative to the listed prefix.
    pub start: String,
    /// The number of items on the previous pages, if known. It saves counting the remaining items one by one.
    pub passed: Option<usize>,
}

#[derive(Serialize, Deserialize)]
struct EncodedToken {
    #[serde(default)]
    v: String,
    #[serde(default)]
    rv: i64,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    start: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    passed: Option<usize>,
}

const VERSION: &str = "meta.k8s.io/v1";

impl ContinueToken {
    /// Encodes the token.
    pub fn encode(&self) -> String {
        let start = format!("{}\u{0}", self.start);

        let wire = EncodedToken {
            v: VERSION.into(),
            rv: self.revision,
            start,
            passed: self.passed,
        };

        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&wire).expect("strings and numbers can be serialized"))
    }

    /// Decodes a token from a client. The error is the message for the client.
    pub fn decode(text: &str) -> Result<Self, String> {
        Self::read(text).map_err(|why| format!("invalid continue token: continue key is not valid: {why}"))
    }

    fn read(text: &str) -> Result<Self, String> {
        let bytes = URL_SAFE_NO_PAD.decode(text).map_err(|_| base64_text(text))?;
        let wire: EncodedToken = serde_json::from_slice(&bytes).map_err(|_| json_text(&bytes))?;

        if wire.v != VERSION {
            return Err(format!(
                "server does not recognize this encoded version {}",
                wire.v
            ));
        }

        if wire.rv == 0 {
            return Err(format!(
                "incorrect encoded start resourceVersion (version {VERSION})"
            ));
        }

        if wire.start.is_empty() {
            return Err(format!("encoded start key empty (version {VERSION})"));
        }

        if is_unclean(&wire.start) {
            return Err(wire.start);
        }

        let start = wire.start.strip_suffix('\u{0}').unwrap_or(&wire.start).to_owned();

        Ok(Self {
            revision: wire.rv,
            start,
            passed: wire.passed,
        })
    }
}

/// Whether path normalization would change the key. Such keys are refused.
fn is_unclean(start: &str) -> bool {
    start.starts_with('/') || start.split('/').any(|part| matches!(part, "" | "." | ".."))
}

/// Go's message contains the position of the first invalid byte. Padding is invalid here.
fn base64_text(text: &str) -> String {
    let outside = |c: char| !(c.is_ascii_alphanumeric() || c == '-' || c == '_');
    let at = text.find(outside).unwrap_or(text.len());
    format!("illegal base64 data at input byte {at}")
}

fn json_text(bytes: &[u8]) -> String {
    match bytes.first() {
        None => "unexpected end of JSON input".to_owned(),
        Some(&byte) => format!(
            "invalid character '{}' looking for beginning of value",
            byte as char
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_restored_and_invalid_ones_refused() {
        for passed in [None, Some(500)] {
            let token = ContinueToken {
                revision: 7,
                start: "ns/a".into(),
                passed,
            };

            assert_eq!(ContinueToken::decode(&token.encode()), Ok(token));
        }

        let error = |text: &str| {
            ContinueToken::decode(text)
                .expect_err("invalid")
                .replace("invalid continue token: continue key is not valid: ", "")
        };

        assert_eq!(error("e30"), "server does not recognize this encoded version ");
        assert_eq!(error("!!"), "illegal base64 data at input byte 0");
        assert_eq!(error("W10="), "illegal base64 data at input byte 3");

        assert_eq!(
            error("abc"),
            "invalid character 'i' looking for beginning of value"
        );
    }
}
