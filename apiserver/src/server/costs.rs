//! Estimates the memory and the work of a request before its handler runs.

use crate::filters::bodies::{self, RequestShape, weight};
use crate::resources::catalog::ServedKind;
use crate::state::context::RequestContext;
use axum::body::Body;
use http::header::UPGRADE;
use http::request::Parts;
use http::{Method, Version};
use http_body::Body as _;

/// The memory of a header besides its name and value, for each form of the head.
const HEADER_BYTES: usize = 32;
/// What HTTP/2 receives of a body that the server does not read yet: hyper's window.
const WINDOW_BYTES: u64 = 1 << 20;

/// The shape of a request. `is_aggregated` says that another API server answers it.
pub(super) fn shape(
    context: &RequestContext,
    parts: &Parts,
    body: Option<&Body>,
    is_aggregated: impl FnOnce() -> bool,
) -> RequestShape {
    let headers = context
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len() + HEADER_BYTES);

    let target_bytes = parts
        .uri
        .path_and_query()
        .map_or(0, |target| target.as_str().len());

    let unread = body.filter(|body| parts.version == Version::HTTP_2 && !body.is_end_stream());

    let buffered = unread.map_or(0, |body| {
        body.size_hint().upper().unwrap_or(u64::MAX).min(WINDOW_BYTES)
    });

    let is_own_watch =
        context.info.verb == "watch" && context.info.subresource.is_empty() && !is_aggregated();

    RequestShape {
        head_bytes: headers.sum::<usize>() + target_bytes + context.query.pairs().len() * HEADER_BYTES,
        buffered_bytes: usize::try_from(buffered).unwrap_or_default(),
        is_forwarded: context.info.is_long_running() && !is_own_watch,
        upgrades: matches!(&*context.info.subresource, "exec" | "attach" | "portforward")
            && context.headers.contains_key(UPGRADE),
    }
}

/// Whether a read may decode much: a large object or a list, in a format that is neither stored nor cached.
pub(super) fn is_converted(context: &RequestContext, kind: &ServedKind) -> bool {
    let is_large = || {
        let view = context.server.store.view();
        let stored = view.find(&kind.stored_as, context.namespace(), &context.info.path_name);
        stored.is_some_and(|entry| entry.object.bytes.len() > bodies::PASS_BYTES_MAX)
    };

    // Looking for a letter of each word costs a tenth of the search for it.
    let names_conversion = |accept: &str| {
        memchr::memchr2(b'y', b'=', accept.as_bytes()).is_some()
            && (accept.contains("yaml") || accept.contains("as=Table"))
    };

    matches!(&*context.info.verb, "get" | "list")
        && context.query.first("history").is_none()
        && (names_conversion(context.accept()) || context.wants_pretty())
        && (context.info.verb == "list" || is_large())
}

/// The weight of the body and of the stored object that a write decodes. A collection is deleted one object at a time.
pub(super) fn weigh(context: &RequestContext, kind: &ServedKind, body: &[u8]) -> usize {
    if context.method == Method::GET && body.is_empty() {
        return 0;
    }

    if context.info.path_name.is_empty() && context.info.verb != "deletecollection" {
        return bodies::pass(body.len(), || weight::of_body(context.content_type(), body));
    }

    let view = context.server.store.view();

    let stored = match &*context.info.verb {
        "deletecollection" => {
            let all = view.list(
                &kind.stored_as,
                Some(context.namespace()).filter(|name| !name.is_empty()),
                None,
            );

            all.max_by_key(|entry| entry.object.bytes.len())
        }
        _ => view.find(&kind.stored_as, context.namespace(), &context.info.path_name),
    };

    let stored = stored.map(|entry| &entry.object);

    bodies::pass(body.len() + stored.map_or(0, |object| object.bytes.len()), || {
        let plain = stored.and_then(|object| context.server.codec.plain(object).ok());
        weight::of_body(context.content_type(), body) + weight::of_json(&plain.unwrap_or_default())
    })
}
