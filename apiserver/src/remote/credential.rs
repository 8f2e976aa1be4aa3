//! The values of the header `Authorization` that the server sends.

use access::text_file;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{HeaderValue, InvalidHeaderValue};
use std::path::PathBuf;

/// What is sent in the header `Authorization`.
#[derive(Clone)]
pub(crate) enum HeaderCredential {
    Header(HeaderValue),
    /// A file with a bearer token. It is read for each request, because such tokens are replaced often.
    File(PathBuf),
}

impl HeaderCredential {
    pub(super) async fn value(&self) -> Result<HeaderValue, String> {
        let path = match self {
            Self::Header(value) => return Ok(value.clone()),
            Self::File(path) => path,
        };

        let failed = |why: &dyn std::fmt::Display| format!("cannot read {}: {why}", path.display());
        let bytes = tokio::fs::read(path).await.map_err(|error| failed(&error))?;
        let token = text_file::decode(&bytes).map_err(|error| failed(&error))?;
        bearer(&token).map_err(|error| failed(&error))
    }
}

pub(super) fn bearer(token: &str) -> Result<HeaderValue, InvalidHeaderValue> {
    HeaderValue::try_from(format!("Bearer {}", token.trim())).map(sensitive)
}

pub(super) fn basic(user: &[u8], password: &[u8]) -> HeaderValue {
    let text = format!("Basic {}", STANDARD.encode([user, b":", password].concat()));
    sensitive(HeaderValue::try_from(text).expect("base64 is valid in a header"))
}

fn sensitive(mut value: HeaderValue) -> HeaderValue {
    value.set_sensitive(true);
    value
}
