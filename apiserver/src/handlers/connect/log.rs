//! `pods/NAME/log`: validates the options and forwards the log of the node agent.

use super::location;
use crate::filters::parties::ShareGuard;
use crate::handlers::registry::socket;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use axum::body::Body;
use futures::StreamExt as _;
use http::Request;
use kinds::field::{self, FieldPath};
use values::percent;

/// Longest error text of a node agent that is passed on.
const ERROR_BYTES_MAX: usize = 50 * 1024;

/// Responds with the log of a container.
pub(super) async fn serve(
    context: &RequestContext,
    request: Request<Body>,
    counted: &mut Option<ShareGuard>,
) -> ApiResult<ApiResponse> {
    let query = options(context)?;

    let Some(location) = location::log(context, &query).await? else {
        return Ok(reply::empty(204));
    };

    *counted = location.count(context)?;
    let upgrade = context.upgrade.clone();
    let mut request = request;

    if upgrade.is_some() {
        // The agent sends the log as the body of its answer; only the way to the client is a WebSocket.
        request.headers_mut().clear();
    }

    let reply = context.server.agents.forward(&location, request).await?;
    let code = reply.status().as_u16();

    if (200..=206).contains(&code) {
        return Ok(match upgrade {
            Some(upgrade) => socket::serve_log(&context.headers, upgrade, reply.into_body()),
            None => reply,
        });
    }

    Err(agent_error(context, reply).await)
}

/// The plain-text error of a node agent as a Status.
async fn agent_error(context: &RequestContext, reply: ApiResponse) -> ApiError {
    let code = reply.status().as_u16();
    let mut pieces = reply.into_body().into_data_stream();
    let mut bytes = Vec::new();

    while bytes.len() < ERROR_BYTES_MAX
        && let Some(Ok(piece)) = pieces.next().await
    {
        bytes.extend_from_slice(&piece);
    }

    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(ERROR_BYTES_MAX)])
        .trim_end()
        .to_owned();

    match code {
        400 => ApiError::BadRequest(text),
        404 => ApiError::BadRequest(format!(
            "the server could not find the requested resource (get pods {}): {text}",
            context.info.path_name
        )),
        _ => ApiError::Internal(text),
    }
}

/// The query for the node agent.
fn options(context: &RequestContext) -> ApiResult<String> {
    let query = &context.query;

    let mut pairs: Vec<String> = ["follow", "previous", "timestamps"]
        .into_iter()
        .filter(|key| query.flag(key))
        .map(|key| format!("{key}=true"))
        .collect();

    let mut errors = Vec::new();

    for (key, least, text) in [
        ("tailLines", 0, "must be greater than or equal to 0"),
        ("limitBytes", 1, "must be greater than 0"),
        ("sinceSeconds", 1, "must be greater than 0"),
    ] {
        let Some(number) = query.integer(key)? else {
            continue;
        };

        if number < least {
            errors.push(field::invalid(&FieldPath::new(key), number, text));
        }

        pairs.push(format!("{key}={number}"));
    }

    let since = query.text("sinceTime");

    if !since.is_empty() {
        schema::time::canonical(since, false).map_err(ApiError::BadRequest)?;

        if query.first("sinceSeconds").is_some() {
            errors.retain(|error| error.field != "sinceSeconds");

            errors.push(field::forbidden(
                &FieldPath::new("[]"),
                "at most one of `sinceTime` or `sinceSeconds` may be specified",
            ));
        }

        pairs.push(format!("sinceTime={}", percent::component(since)));
    }

    let stream = query.text("stream");

    if !stream.is_empty() {
        if !matches!(stream, "All" | "Stdout" | "Stderr") {
            errors.push(field::not_supported(
                &FieldPath::new("stream"),
                stream,
                &["All", "Stderr", "Stdout"],
            ));
        }

        pairs.push(format!("stream={}", percent::component(stream)));
    }

    if !errors.is_empty() {
        return Err(ApiError::invalid(
            "",
            "PodLogOptions",
            &context.info.path_name,
            &errors,
        ));
    }

    Ok(if pairs.is_empty() {
        String::new()
    } else {
        format!("?{}", pairs.join("&"))
    })
}
