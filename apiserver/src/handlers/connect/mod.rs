//! Forwards streams to node agents, pods and Services: exec, attach,
//! port-forward, logs and the proxies. Decides the destination and never reads
//! the data.
//!
//! Upstream: `pkg/registry/core/pod/rest`, `k8s.io/apiserver/pkg/registry/generic/rest`.

pub(crate) mod aggregated;
mod html;
mod links;
mod location;
mod log;
pub(crate) mod node_stream;
mod proxy;
pub(crate) mod restore_points;
pub(crate) mod scheduling;
mod transport;
pub(crate) mod tunnel;
pub(crate) mod usage;

use crate::filters::parties::ShareGuard;
use crate::handlers::registry::route::StreamSubresource;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::status::{ApiError, ApiResult};
use crate::state::context::RequestContext;
use axum::body::Body;
use http::header::{HeaderName, HeaderValue, LOCATION, PROXY_AUTHORIZATION, UPGRADE};
use http::{HeaderMap, Method, Request};
use links::LinkRewriter;
use location::StreamLocation;

/// The header with the path that the client requested.
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Forwards a request. The caller keeps `counted` as long as the response lasts.
pub(crate) async fn serve(
    context: &RequestContext,
    stream: StreamSubresource,
    request: Request<Body>,
    counted: &mut Option<ShareGuard>,
) -> ApiResult<ApiResponse> {
    let location = match stream {
        StreamSubresource::Exec => location::exec(context, "exec").await?,
        StreamSubresource::Attach => location::exec(context, "attach").await?,
        StreamSubresource::PortForward => location::port_forward(context).await?,
        StreamSubresource::Log => return Box::pin(log::serve(context, request, counted)).await,
        StreamSubresource::NodeProxy => proxy::node(context).await?,
        StreamSubresource::PodProxy => proxy::pod_address(context).await?,
        StreamSubresource::ServiceProxy => proxy::service(context).await?,
    };

    *counted = location.count(context)?;

    match stream {
        StreamSubresource::NodeProxy | StreamSubresource::PodProxy | StreamSubresource::ServiceProxy => {
            proxied(context, location, request).await
        }
        _ => forward(context, location, request).await,
    }
}

/// The headers of a request that another server may see: without tokens, and without the claims about a user that it might
/// believe because they come from this server.
pub(crate) fn without_credentials(context: &RequestContext) -> HeaderMap {
    let is_claim = |name: &HeaderName| {
        ["impersonate-", "x-remote-"]
            .iter()
            .any(|prefix| name.as_str().starts_with(prefix))
            || context
                .server
                .config
                .request_header
                .as_ref()
                .is_some_and(|settings| settings.names_user(name))
    };

    let kept = context
        .headers
        .iter()
        .filter(|(name, _)| *name != PROXY_AUTHORIZATION && !is_claim(name));

    let mut headers = kept.map(|(name, value)| (name.clone(), value.clone())).collect();
    access::authn::strip(&mut headers);
    headers
}

/// Forwards a request through the proxy of a node, a pod or a Service, and adapts the links in the answer.
async fn proxied(
    context: &RequestContext,
    mut location: StreamLocation,
    mut request: Request<Body>,
) -> ApiResult<ApiResponse> {
    let path = links::path(context);
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let upgrades = request.headers().contains_key(UPGRADE);

    if path.is_empty() && reads && !upgrades {
        return to_folder(&request);
    }

    let query = request
        .uri()
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));

    let shown = if path.is_empty() { "/" } else { &path };
    location.target = format!("{}{query}", links::escape_path(shown));
    let links = LinkRewriter::new(context, &location, &transport::client_host(&request));

    if let Some(uri) = links.forwarded_uri(&path) {
        request.headers_mut().insert(FORWARDED_URI, uri);
    }

    note_client(context, request.headers_mut());
    let has_body = *request.method() != Method::HEAD;
    let reply = forward(context, location, request).await?;
    links.apply(reply, has_body, &|bytes| context.keep(bytes)).await
}

/// Appends the address of the client to `X-Forwarded-For`, as Go's reverse proxy does. The other server can then rely on the
/// last entry.
fn note_client(context: &RequestContext, headers: &mut HeaderMap) {
    let Some(peer) = context.sender.peer.map(|peer| peer.to_canonical().to_string()) else {
        return;
    };

    let mut chain: Vec<_> = headers
        .get_all("x-forwarded-for")
        .iter()
        .map(HeaderValue::as_bytes)
        .collect();

    chain.push(peer.as_bytes());

    if let Ok(chain) = HeaderValue::try_from(chain.join(&b", "[..])) {
        headers.insert("x-forwarded-for", chain);
    }
}

/// Relative links of a page need a trailing slash in its URL, so `/proxy` is redirected to `/proxy/`.
fn to_folder(request: &Request<Body>) -> ApiResult<ApiResponse> {
    let query = request
        .uri()
        .query()
        .map_or_else(String::new, |query| format!("?{query}"));

    let folder = HeaderValue::try_from(format!("{}/{query}", request.uri().path()));
    let mut reply = reply::empty(301);

    reply.headers_mut().insert(
        LOCATION,
        folder.map_err(|error| ApiError::BadRequest(error.to_string()))?,
    );

    Ok(reply)
}

async fn forward(
    context: &RequestContext,
    location: StreamLocation,
    request: Request<Body>,
) -> ApiResult<ApiResponse> {
    Box::pin(context.server.agents.forward(&location, request)).await
}
