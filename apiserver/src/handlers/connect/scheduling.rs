//! The scheduler's reason against each node for a pod. The scheduler runs on the leader, so another server checks the
//! permissions and then asks its peers, with the certificate and the header that it also uses for [tunnels](super::tunnel).

use super::tunnel::{RELAY, send_to_server};
use crate::filters::authentication::ConnectionInfo;
use crate::filters::bodies;
use crate::filters::parties::party;
use crate::filters::scans::ScanRequester;
use crate::resources::encoding::negotiate::PLAIN;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::resources::request::query::QueryParams;
use crate::resources::status::{ApiError, ApiResult, GroupResource};
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use access::rbac::RequestAttributes;
use access::{UserInfo, users};
use axum::body::Body;
use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use http::Request;
use http::request::Parts;
use schema::Tree;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use values::percent;

const PATH: &str = "/kontiki/v1/scheduling";
/// Time limit for the other servers, of which one may be down.
const PEERS_MAX: Duration = Duration::from_secs(5);

/// Answers a user who may read the pod and list the nodes.
pub(crate) async fn report(context: &RequestContext) -> ApiResult<Tree> {
    let server = &context.server;
    let [namespace, name] = ["namespace", "pod"].map(|key| context.query.text(key));

    context.check(
        &RequestAttributes::resource("get", "", "pods")
            .in_namespace(namespace)
            .named(name),
    )?;

    context.check(&RequestAttributes::resource("list", "", "nodes"))?;

    if server.store.view().find("pods", namespace, name).is_none() {
        return Err(ApiError::not_found(&GroupResource::new("", "pods"), name));
    }

    let answer = if server.store.term().is_some() {
        ask_scheduler(server, party(&context.user), context.query.clone()).await
    } else {
        let target = format!(
            "{PATH}?namespace={}&pod={}",
            percent::component(namespace),
            percent::component(name)
        );

        tokio::time::timeout(PEERS_MAX, ask_peers(server, &target))
            .await
            .ok()
            .flatten()
    };

    let why = "cannot ask the scheduler: the leader does not answer, or runs no scheduler";

    answer.ok_or_else(|| ApiError::Unavailable(why.into()))
}

/// Answers another server. `None` for every other request.
pub(crate) fn page(
    server: &Arc<ApiServerState>,
    parts: &Parts,
) -> Option<BoxFuture<'static, (ApiResponse, Option<UserInfo>)>> {
    let link = parts.extensions.get::<ConnectionInfo>()?;

    if parts.uri.path() != PATH || !link.is_server || !parts.headers.contains_key(RELAY) {
        return None;
    }

    let server = server.clone();
    let query = QueryParams::parse(parts.uri.query().unwrap_or_default());

    Some(Box::pin(async move {
        let answer = ask_scheduler(&server, users::KUBELET_CLIENT, query).await;
        let reply = answer.map_or_else(|| reply::empty(404), |answer| reply::tree(200, PLAIN, &answer));
        (reply, Some(UserInfo::authenticated(users::KUBELET_CLIENT, &[])))
    }))
}

async fn ask_scheduler(server: &ApiServerState, party: &str, query: QueryParams) -> Option<Tree> {
    let explain = server.config.scheduling.clone()?;

    let scanner = ScanRequester {
        party,
        is_administrator: false,
        memory: None,
    };

    server
        .scans
        .run(scanner, move |_| {
            Ok(explain(query.text("namespace"), query.text("pod")))
        })
        .await?
        .ok()?
}

async fn ask_peers(server: &ApiServerState, target: &str) -> Option<Tree> {
    let addresses = (server.config.advertised)().into_iter();

    let mut answers: FuturesUnordered<_> = addresses
        .map(|address| ask_peer(server, address, target))
        .collect();

    loop {
        if let Some(answer) = answers.next().await? {
            return Some(answer);
        }
    }
}

/// Requests a page of another server. The value of the header only has a meaning for tunnels.
pub(super) async fn ask_peer(server: &ApiServerState, address: IpAddr, target: &str) -> Option<Tree> {
    let request = Request::get(target).header(RELAY, "scheduler");
    let answer = send_to_server(&server.agents, (address, server.config.port).into(), request).await;
    let body = Body::new(answer.filter(|answer| answer.status().is_success())?.into_body());
    serde_json::from_slice(&axum::body::to_bytes(body, bodies::BYTES_MAX).await.ok()?).ok()
}
