//! Decides which lists and watches get the [lean form](api_objects::lean).

use crate::resources::encoding::negotiate::{Accepted, Format, Shape};
use crate::resources::encoding::reply::Reply;
use crate::state::context::Context;
use api_objects::lean::HEADER;
use http::HeaderValue;

/// Whether a client in this process asks for it.
pub(super) fn is_asked(context: &Context, accepted: Accepted) -> bool {
    let is_plain =
        accepted.format == Format::Json && !accepted.pretty && !matches!(accepted.shape, Shape::Table(_));
    is_plain
        && context.memory.is_none()
        && context.sender.peer.is_none()
        && context.headers.contains_key(HEADER)
}

pub(super) fn marked(mut reply: Reply, is_lean: bool) -> Reply {
    if is_lean {
        reply.headers_mut().insert(HEADER, HeaderValue::from_static("true"));
    }
    reply
}
