//! Reads a response for the audit log, and gives it back for the client.

use crate::filters::bodies;
use axum::body::Body;
use bytes::Bytes;
use flate2::read::GzDecoder;
use futures::StreamExt as _;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_TYPE};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use schema::Tree;
use std::io::Read as _;

/// The largest response that is recorded. The largest object fits, and the event fits a party's share of the log's buffer.
const BYTES_MAX: usize = 3584 << 10;

/// What the audit log gets of a response.
pub(super) enum AuditedBody {
    Whole(Tree),
    /// It is broken, or in a format without objects.
    Unreadable,
    TooLarge,
}

/// Returns the body for the client, and its content. If the body is too large, `count` charges its client for the part that was
/// read; the rest is encoded when the client reads it.
pub(super) async fn read(
    headers: &HeaderMap,
    mut body: Body,
    count: impl FnOnce(Body) -> Body,
) -> (Body, AuditedBody) {
    if body.size_hint().lower() > BYTES_MAX as u64 {
        return (body, AuditedBody::TooLarge);
    }

    // Each piece is dropped before the next, because a list waits until its pieces are written.
    let mut bytes = Vec::new();

    while let Some(frame) = body.frame().await {
        let Ok(frame) = frame else {
            let broken = futures::stream::iter([frame.map(|_| Bytes::new())]);
            return (Body::from_stream(broken), AuditedBody::Unreadable);
        };

        bytes.extend_from_slice(&frame.into_data().unwrap_or_default());

        if bytes.len() > BYTES_MAX {
            let all = count(Body::from(bytes))
                .into_data_stream()
                .chain(body.into_data_stream());

            return (Body::from_stream(all), AuditedBody::TooLarge);
        }
    }

    let content = bodies::pass(bytes.len(), || decode(headers, &bytes));
    (Body::from(bytes), content.unwrap_or(AuditedBody::Unreadable))
}

fn decode(headers: &HeaderMap, bytes: &[u8]) -> Option<AuditedBody> {
    let mut plain = Vec::new();

    let bytes = if headers.contains_key(CONTENT_ENCODING) {
        GzDecoder::new(bytes)
            .take(BYTES_MAX as u64 + 1)
            .read_to_end(&mut plain)
            .ok()?;

        &plain
    } else {
        bytes
    };

    if bytes.len() > BYTES_MAX {
        return Some(AuditedBody::TooLarge);
    }

    let media = headers.get(CONTENT_TYPE)?.to_str().ok()?;

    let tree = if media.starts_with("application/vnd.kubernetes.protobuf") {
        crate::resources::encoding::protobuf::decode_any(bytes)
    } else if media.starts_with("application/yaml") {
        schema::decode::yaml(bytes).ok().map(|(tree, _)| tree)
    } else {
        serde_json::from_slice(bytes).ok()
    };

    tree.map(AuditedBody::Whole)
}
