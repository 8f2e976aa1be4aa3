//! Decides which lists and watches get the [lean form](api_objects::lean).

use crate::resources::encoding::negotiate::{AcceptedMedia, MediaFormat, ResponseShape};
use crate::resources::encoding::reply::ApiResponse;
use crate::state::context::RequestContext;
use api_objects::lean::HEADER;
use http::HeaderValue;

/// Whether a client in this process asks for it.
pub(super) fn is_asked(context: &RequestContext, accepted: AcceptedMedia) -> bool {
    let is_plain = accepted.format == MediaFormat::Json
        && !accepted.pretty
        && !matches!(accepted.shape, ResponseShape::Table(_));

    is_plain
        && context.memory.is_none()
        && context.sender.peer.is_none()
        && context.headers.contains_key(HEADER)
}

pub(super) fn marked(mut reply: ApiResponse, is_lean: bool) -> ApiResponse {
    if is_lean {
        reply
            .headers_mut()
            .insert(HEADER, HeaderValue::from_static("true"));
    }

    reply
}
