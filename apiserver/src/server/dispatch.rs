//! Passes an authorized request to the handler of its path, with its body.
//!
//! Upstream: `k8s.io/apiserver/pkg/server`.

use super::costs;
use crate::filters::bodies;
use crate::handlers::registry::route::RequestRoute;
use crate::handlers::{admission, connect, discovery, endpoints, registry};
use crate::remote::ApiService;
use crate::resources::catalog::ServedKind;
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use crate::state::record::RequestRecord;
use axum::body::Body;
use futures::FutureExt as _;
use http::Request;
use http::request::Parts;
use std::pin::pin;
use std::sync::Arc;

/// The server that answers for the group version in the path, or for its OpenAPI document, if it is another one.
pub(super) fn other_server(context: &RequestContext) -> Option<Arc<ApiService>> {
    let registered = context.server.registered.load();
    let path = context.info.path.as_str();

    registered
        .remote(path.strip_prefix("/openapi/v3").unwrap_or(path))
        .cloned()
}

/// Answers a request. The futures of rare handlers are boxed, so that they do not enlarge that of every request.
pub(super) async fn dispatch(
    context: &RequestContext,
    kind: Option<&Arc<ServedKind>>,
    parts: &mut Parts,
    body: &mut Option<Body>,
    record: &mut RequestRecord,
) -> ApiResult<ApiResponse> {
    let info = &context.info;
    let _span = context.span("answer");

    if let Some(service) = other_server(context) {
        let serving = connect::aggregated::serve(context, &service, forwarded(context, parts, body)).boxed();
        return Ok(serving.await);
    }

    if endpoints::images::endpoint(context).is_some() {
        let body = body.take().unwrap_or_default();

        return endpoints::images::serve(context, body, &mut record.node_stream)
            .boxed()
            .await;
    }

    if endpoints::name(context).is_some() {
        return endpoints::serve(context, body.get_or_insert_default())
            .boxed()
            .await;
    }

    // Only pages that are no resource go through an axum router. The request info already says which resource a path names;
    // a router would match the path again and box two more futures for every request.
    if !info.is_resource {
        return discovery::serve(context).boxed().await;
    }

    let Some(kind) = kind else {
        if info.group == connect::usage::GROUP && connect::usage::is_served(context) {
            return connect::usage::serve(context).boxed().await;
        }

        return Err(if context.catalog.has_built_in_group(&info.group) {
            ApiError::NoSuchResource
        } else {
            ApiError::NoSuchPage
        });
    };

    let route = registry::route::find(kind, context)?;

    if let RequestRoute::Connect(stream) = route {
        admission::ask_to_connect(context, kind).boxed().await?;

        let serving = connect::serve(
            context,
            stream,
            forwarded(context, parts, body),
            &mut record.node_stream,
        )
        .boxed();

        return serving.await;
    }

    let bodies = &context.server.bodies;

    let bytes = bodies
        .receive(&mut record.share, body.get_or_insert_default(), bodies::BYTES_MAX)
        .await?;

    bodies
        .admit(&mut record.share, costs::weigh(context, kind, &bytes))
        .await?;

    if costs::is_converted(context, kind) || context.query.has_long_selectors() {
        record.share.set_heavy();
    } else if info.verb != "get" {
        record.share.measure(kind.id);
    }

    record.sends(kind, context.content_type(), &bytes);

    let serving = pin!(async {
        match route {
            RequestRoute::Resource(target) => registry::serve(context, kind, target, bytes).await,
            _ => registry::reviews::serve(context, kind, bytes).boxed().await,
        }
    });

    bodies.run(&record.share, serving).await
}

/// Takes the request for another server or a node.
fn forwarded(context: &RequestContext, parts: &mut Parts, body: &mut Option<Body>) -> Request<Body> {
    let mut parts = std::mem::replace(parts, Request::new(()).into_parts().0);
    parts.headers = connect::without_credentials(context);
    Request::from_parts(parts, body.take().unwrap_or_default())
}
