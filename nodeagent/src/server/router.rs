//! The paths, the handler of each, and the permission check in front of them.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get, post};
use http::uri::PathAndQuery;
use http::{HeaderMap, StatusCode, Uri, header};

use json_tree::json;
use values::metrics::Scrape;

use super::access::{self, DelegatedAuth};
use super::extract::RunningAgent;
use super::identity::AuthenticatedClient;
use super::reply::{self, HttpRefusal};
use super::revocation::{GrantedReview, ReviewedConnection};
use super::{blobs, checkpoint, configz, exec, journal, logs, orders, portforward, run, stats};
use crate::AgentMetrics;

/// All paths, with upstream's names. A pod's uid in a path is accepted and ignored.
pub fn router(agent: RunningAgent) -> Router {
    let client = agent.context.objects.client().clone();
    let access = Arc::new(DelegatedAuth::new(client, &agent.context.options.node_name));

    Router::new()
        .route("/healthz", any("ok"))
        .route("/healthz/ping", any("ok"))
        .route("/metrics", any(metrics))
        .route("/metrics/cadvisor", any(containers))
        .route("/metrics/probes", any(probes))
        .route("/metrics/resource", any(resources))
        .route("/stats/summary", any(stats::summary))
        .route("/configz", any(configz::configz))
        .route("/pods", any(pods))
        .route("/runningpods", any(running_pods))
        .route("/containerLogs/{namespace}/{pod}/{container}", any(logs::logs))
        .route("/logs", get(journal::logs))
        .route("/logs/{*path}", get(journal::logs))
        .route("/run/{namespace}/{pod}/{container}", post(run::run))
        .route("/run/{namespace}/{pod}/{uid}/{container}", post(run::run))
        .route(
            "/checkpoint/{namespace}/{pod}/{container}",
            post(checkpoint::checkpoint),
        )
        .route("/exec/{namespace}/{pod}/{container}", any(exec::exec))
        .route("/exec/{namespace}/{pod}/{uid}/{container}", any(exec::exec))
        .route("/attach/{namespace}/{pod}/{container}", any(exec::attach))
        .route("/attach/{namespace}/{pod}/{uid}/{container}", any(exec::attach))
        .route("/portForward/{namespace}/{pod}", any(portforward::port_forward))
        .route(
            "/portForward/{namespace}/{pod}/{uid}",
            any(portforward::port_forward),
        )
        .route("/kontiki/server", post(moved_server))
        .route(volume_data::volume_commands::PATH, post(orders::take))
        .route(
            &format!("{}/{{endpoint}}", api_objects::images::AGENT_PATH),
            any(blobs::serve),
        )
        .fallback((StatusCode::NOT_FOUND, "404 page not found\n"))
        // Also in front of the fallback, so that unknown paths reveal nothing.
        .layer(middleware::from_fn_with_state(access, authorize))
        .with_state(agent)
}

/// Rejects clients without an identity, and those that may not use the path. Full access needs no question to the API
/// server, so that its own requests are answered while it starts.
async fn authorize(State(access): State<Arc<DelegatedAuth>>, mut request: Request, next: Next) -> Response {
    let unauthorized = || HttpRefusal::new(StatusCode::UNAUTHORIZED, "Unauthorized").into_response();
    let mut identity = request.extensions().get::<AuthenticatedClient>().cloned();

    if let Some(token) = bearer_token(request.headers()).filter(|_| identity.is_none()) {
        identity = match access.authenticate(token).await {
            Ok(identity) => identity,
            Err(error) => {
                tracing::warn!(%error, "cannot authenticate a client of the node agent");
                return unauthorized();
            }
        };
    }

    let Some(identity) = identity else {
        return unauthorized();
    };

    let verb = access::verb(request.method());
    let names = access::subresources(request.uri().path());

    let sent = tokio::time::Instant::now();

    let allowed = identity.has_full_access() || {
        match access.allows(&identity, verb, &names).await {
            Ok(allowed) => allowed,
            Err(error) => {
                tracing::warn!(%error, "cannot authorize a client of the node agent");
                let name = &identity.name;

                let message = format!(
                    "Authorization error (user={name}, verb={verb}, resource=nodes, subresource={})",
                    names[0]
                );

                return HttpRefusal::new(StatusCode::INTERNAL_SERVER_ERROR, message).into_response();
            }
        }
    };

    if !allowed {
        let name = &identity.name;
        let names = names.join(" ");

        let message =
            format!("Forbidden (user={name}, verb={verb}, resource=nodes, subresource(s)=[{names}])");

        return HttpRefusal::new(StatusCode::FORBIDDEN, message).into_response();
    }

    if identity.has_certificate()
        && !identity.is_server()
        && let Some(connection) = request.extensions().get::<ReviewedConnection>()
    {
        let review = GrantedReview {
            client: identity,
            verb,
            subresources: names,
            sent,
        };

        connection.follow(access, review);
    }

    // Handlers and the container runtime do not need the token.
    request.headers_mut().remove(header::AUTHORIZATION);
    next.run(request).await
}

fn bearer_token(headers: &HeaderMap) -> Option<&str> {
    let (scheme, token) = headers
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;

    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// Passes on the new address of an API server. The client of the agent still verifies who answers there.
async fn moved_server(State(agent): State<RunningAgent>, address: String) -> StatusCode {
    match (&agent.context.options.moved_server, address.parse()) {
        (None, _) => StatusCode::NOT_FOUND,
        (Some(_), Err(_)) => StatusCode::BAD_REQUEST,
        (Some(told), Ok(address)) => {
            told.send_replace(Some(address));
            StatusCode::OK
        }
    }
}

async fn metrics(State(agent): State<RunningAgent>) -> Response {
    let mut scrape = Scrape::default();
    agent.context.options.metrics.write(&mut scrape);
    stats::write_volumes(&agent, &mut scrape).await;
    process_metrics::write(&agent.context.options.version, &mut scrape);
    respond(scrape)
}

async fn probes(State(agent): State<RunningAgent>) -> Response {
    let mut scrape = Scrape::default();
    agent.context.options.metrics.write_probes(&mut scrape);
    respond(scrape)
}

async fn containers(State(agent): State<RunningAgent>) -> Response {
    measured(agent, AgentMetrics::write_containers).await
}

async fn resources(State(agent): State<RunningAgent>) -> Response {
    measured(agent, AgentMetrics::write_resources).await
}

/// Serves metrics that come from many files.
async fn measured(agent: RunningAgent, write: fn(&AgentMetrics, &mut Scrape)) -> Response {
    super::stats::refresh_sandboxed(&agent.context).await;
    let metrics = agent.context.options.metrics.clone();

    let written = tasks::spawn_blocking(move || {
        let mut scrape = Scrape::default();
        write(&metrics, &mut scrape);
        scrape
    });

    respond(written.await.unwrap_or_default())
}

fn respond(scrape: Scrape) -> Response {
    (
        [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        scrape.into_string(),
    )
        .into_response()
}

async fn pods(State(agent): State<RunningAgent>) -> Response {
    let items = agent.pods.all();
    let list = json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items });
    reply::json(&list)
}

/// The pods that run according to the runtime, with only the names and images of their running containers.
async fn running_pods(State(agent): State<RunningAgent>) -> Response {
    let mut items = Vec::new();

    for (pod, observed) in agent.pods.observed() {
        let containers: Vec<_> = observed
            .running()
            .map(|container| json!({ "name": container.name, "image": container.image }))
            .collect();

        if !containers.is_empty() || observed.sandboxes.iter().any(|sandbox| sandbox.ready) {
            let meta = &pod.metadata;
            let metadata = json!({ "name": meta.name, "namespace": meta.namespace, "uid": meta.uid });
            items.push(json!({ "metadata": metadata, "spec": { "containers": containers }, "status": {} }));
        }
    }

    reply::json(&json!({ "kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items }))
}

/// Makes `//pods/` equal to `/pods`: clients join paths carelessly, and the kubelet accepts both.
pub fn remove_empty_segments(uri: &mut Uri) {
    let path = uri.path();

    if path == "/" || !(path.ends_with('/') || path.contains("//")) {
        return;
    }

    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let path_and_query = format!("/{}{query}", segments.join("/"));
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = PathAndQuery::try_from(path_and_query).ok();

    if let Ok(shorter) = Uri::from_parts(parts) {
        *uri = shorter;
    }
}
