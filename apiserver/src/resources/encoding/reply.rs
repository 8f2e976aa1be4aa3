//! Builds HTTP answers from bytes, statuses and streams. Decides headers and
//! compression, never the content.

use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat, PLAIN};
use crate::resources::encoding::render;
use crate::resources::status::ApiError;
use axum::body::Body;
use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderValue, RETRY_AFTER, VARY};
use http::{Response, StatusCode};
use schema::Tree;
use std::io::Write as _;

pub(crate) type ApiResponse = Response<Body>;

/// Size from which on bodies are compressed for clients that accept it. The transfer of a smaller one costs less than its
/// compression.
pub(crate) const GZIP_FROM: usize = 128 * 1024;

/// An answer with a body.
pub(crate) fn bytes(code: u16, content_type: &'static str, body: impl Into<Bytes>) -> ApiResponse {
    let mut reply = Response::new(Body::from(body.into()));
    *reply.status_mut() = StatusCode::from_u16(code).expect("codes are chosen in status");

    let media = match content_type {
        "application/json" => const { HeaderValue::from_static("application/json") },
        "application/vnd.kubernetes.protobuf" => {
            const { HeaderValue::from_static("application/vnd.kubernetes.protobuf") }
        }
        other => HeaderValue::from_static(other),
    };

    reply.headers_mut().insert(CONTENT_TYPE, media);
    reply
}

/// An answer without a body.
pub(crate) fn empty(code: u16) -> ApiResponse {
    let mut reply = Response::new(Body::empty());
    *reply.status_mut() = StatusCode::from_u16(code).expect("codes are chosen in status");
    reply
}

/// Compresses a body with gzip.
pub(crate) fn packed(body: &[u8], level: Compression) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(body.len() / 4), level);

    encoder
        .write_all(body)
        .expect("writing to a vector does not fail");

    encoder.finish().expect("writing to a vector does not fail")
}

/// An answer whose body is sent in chunks.
pub(crate) fn stream(code: u16, content_type: &'static str, body: Body, is_packed: bool) -> ApiResponse {
    let mut reply = Response::new(body);
    *reply.status_mut() = StatusCode::from_u16(code).expect("codes are chosen in status");

    reply
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(content_type));

    if is_packed {
        mark_packed(&mut reply);
    }

    reply
}

fn mark_packed(reply: &mut ApiResponse) {
    reply
        .headers_mut()
        .insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));

    reply
        .headers_mut()
        .insert(VARY, HeaderValue::from_static("Accept-Encoding"));
}

/// A response with a body that was compressed by [`packed`].
pub(crate) fn bytes_packed(code: u16, content_type: &'static str, body: impl Into<Bytes>) -> ApiResponse {
    let mut reply = bytes(code, content_type, body);
    mark_packed(&mut reply);
    reply
}

/// A response with an object in an accepted format.
pub(crate) fn tree(code: u16, accepted: AcceptedMedia, tree: &Tree) -> ApiResponse {
    bytes(code, accepted.format.media_type(), render::encode(tree, accepted))
}

/// A response with plain text.
pub(crate) fn text(code: u16, body: impl Into<Bytes>) -> ApiResponse {
    let mut reply = bytes(code, "text/plain; charset=utf-8", body);

    reply
        .headers_mut()
        .insert("x-content-type-options", HeaderValue::from_static("nosniff"));

    reply
}

/// The refusal of a request that got no seats, with the seconds after which to retry. Upstream sends it as plain text.
pub(crate) fn too_many(retry_after: u64) -> ApiResponse {
    let mut reply = text(429, "Too many requests, please try again later.\n");

    reply
        .headers_mut()
        .insert(RETRY_AFTER, HeaderValue::from(retry_after));

    reply
}

/// For [`failure`] where the header `Accept` of the request is not considered. The Status is then JSON.
pub(crate) const NO_ACCEPT_HEADER: &str = "";

/// A failure as a Status, in the format that the client asked for.
pub(crate) fn failure(error: &ApiError, accept: &str) -> ApiResponse {
    if matches!(error, ApiError::NoSuchPage) {
        return text(404, "404 page not found\n");
    }

    let format = match crate::resources::encoding::negotiate::negotiate(
        accept,
        crate::resources::encoding::negotiate::OfferedMedia::STATUS,
    ) {
        Ok(accepted) => accepted.format,
        Err(_) => MediaFormat::Json,
    };

    let mut reply = tree(error.code(), AcceptedMedia { format, ..PLAIN }, &error.status());

    if let Some(seconds) = error.retry_after() {
        reply
            .headers_mut()
            .insert(RETRY_AFTER, HeaderValue::from(seconds));
    }

    reply
}

/// The text in a header `Warning`.
pub(crate) fn warning_text(header: &HeaderValue) -> String {
    let quoted = header
        .as_bytes()
        .strip_prefix(b"299 - ")
        .and_then(|quoted| serde_json::from_slice(quoted).ok());

    quoted.unwrap_or_else(|| String::from_utf8_lossy(header.as_bytes()).into_owned())
}
