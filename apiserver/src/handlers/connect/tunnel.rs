//! Decides who may open a [tunnel](crate::remote::tunnel), and finds that of a node at whichever server it ends.
//!
//! A node has one tunnel, to the server that it uses. The other servers ask that one for a stream, with their certificate for
//! node agents. Only certificates count here: no token, no impersonation and no role opens or uses a tunnel.

use crate::filters::authentication::{ConnectionInfo, RequestOrigin};
use crate::remote::AgentConnectors;
use crate::remote::tunnel::{AgentConnection, PATH, PROTOCOL, SOURCE, TunnelStreamError};
use crate::resources::clock;
use crate::resources::encoding::reply::{self, ApiResponse};
use crate::state::ApiServerState;
use access::{UserInfo, groups, users};
use axum::body::Body;
use dialer::Http1Client;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use http::header::{CONNECTION, HOST, HeaderValue, UPGRADE};
use http::request::Parts;
use http::{Request, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;

/// The header in which a server names the node that it wants a stream to. The proxies to nodes never pass it on, because they
/// show the same certificate, and a node can give the address of a server as its own.
pub(super) const RELAY: &str = api_objects::datasets::SERVER_HEADER;
/// A name in the certificate of every server, which no node gets.
const SERVER_NAME: &str = "kubernetes.default.svc";
/// How long a tunnel of this server may be silent before the others are asked too. The node may have left it unnoticed.
const OWN_FIRST: Duration = Duration::from_millis(500);
/// Time limit for a stream. It leaves half of the time for a connection to the direct attempt.
const STREAM_MAX: Duration = Duration::from_secs(5);

/// A node with a tunnel, and the servers at which it may end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TunnelledNode {
    pub(super) node: String,
    pub(super) servers: Vec<SocketAddr>,
}

/// Answers a request for the path of tunnels, with its user for the audit log. `None` for other paths.
pub(crate) fn page(
    server: &Arc<ApiServerState>,
    parts: &Parts,
    origin: &RequestOrigin,
) -> Option<BoxFuture<'static, (ApiResponse, Option<UserInfo>)>> {
    if parts.uri.path() != PATH {
        return None;
    }

    let header = |name: &str| parts.headers.get(name).and_then(|value| value.to_str().ok());
    let answer = |reply: ApiResponse, user: Option<UserInfo>| Some(std::future::ready((reply, user)).boxed());
    let user = origin.caller.user().cloned();

    let (Some(link), Some(upgrade), Some(PROTOCOL)) = (
        parts.extensions.get::<ConnectionInfo>(),
        parts.extensions.get::<OnUpgrade>().cloned(),
        header("upgrade"),
    ) else {
        return answer(
            reply::text(400, format!("this path needs an upgrade to {PROTOCOL}")),
            user,
        );
    };

    if let Some(node) = header(RELAY).filter(|_| link.is_server) {
        link.connection.authenticate(users::KUBELET_CLIENT);
        let user = UserInfo::authenticated(users::KUBELET_CLIENT, &[]);

        return Some(
            relay(server.clone(), node.to_owned(), upgrade)
                .map(|reply| (reply, Some(user)))
                .boxed(),
        );
    }

    let Some(node) = user
        .as_ref()
        .and_then(node_of)
        .filter(|_| header(RELAY).is_none())
    else {
        let why = "only the certificate of a node opens a tunnel, and only servers use one";
        return answer(reply::text(403, why), user);
    };

    // The tunnel of a deleted Node ends with its certificate.
    if let Some(credential) = &link.credentials.certificate {
        let followed = server
            .revocations
            .follow(credential, &link.credentials, clock::now(&server.env));

        if followed.is_err() || credential.is_revoked(&server.store.view()) {
            return answer(reply::text(401, "Unauthorized"), None);
        }
    }

    let source = header(SOURCE).and_then(|source| source.parse::<IpAddr>().ok());

    if source.is_some() && source == origin.peer.map(|peer| peer.to_canonical()) {
        return answer(reply::empty(204), user);
    }

    let holding = hold(server.clone(), node, upgrade, link.connection.clone());
    tasks::spawn(panics::contained("request", "tunnel", holding));
    answer(upgraded(), user)
}

fn node_of(user: &UserInfo) -> Option<String> {
    user.name
        .strip_prefix("system:node:")
        .filter(|_| user.in_group(groups::NODES))
        .map(str::to_owned)
}

/// Keeps the tunnel of a node. After a change of the authorities, the node has to show its certificate again.
async fn hold(
    server: Arc<ApiServerState>,
    node: String,
    upgrade: OnUpgrade,
    connection: listener::TrackedConnection,
) {
    let mut trusted = server.trusted.subscribe();
    let Ok(tunnel) = upgrade.await else { return };
    tracing::info!(node, "a node has opened a tunnel");

    tokio::select! {
        () = server.agents.tunnels.hold(&node, tunnel) => {}
        _ = trusted.changed() => {}
        () = server.stopping.cancelled() => {}
    }

    // Open streams would keep the connection, and with it the memory of a second tunnel.
    connection.close_at(SystemTime::now());
    tracing::info!(node, "the tunnel of a node has closed");
}

/// Gives another server a stream of a tunnel that ends here.
async fn relay(server: Arc<ApiServerState>, node: String, upgrade: OnUpgrade) -> ApiResponse {
    let opened = tokio::time::timeout(STREAM_MAX, server.agents.tunnels.open(&node)).await;

    let stream = match opened.unwrap_or(Err(TunnelStreamError::Absent)) {
        Ok(stream) => stream,
        Err(TunnelStreamError::Absent) => return reply::empty(404),
        Err(TunnelStreamError::Full) => return reply::empty(429),
        Err(TunnelStreamError::Refused) => return reply::empty(502),
    };

    tasks::spawn(panics::contained("request", "tunnel", async move {
        let Ok(other) = upgrade.await else { return };
        listener::relay(TokioIo::new(other), stream).await;
    }));

    upgraded()
}

fn upgraded() -> ApiResponse {
    let mut reply = reply::empty(101);

    reply
        .headers_mut()
        .insert(CONNECTION, HeaderValue::from_static("upgrade"));

    reply
        .headers_mut()
        .insert(UPGRADE, HeaderValue::from_static(PROTOCOL));

    reply
}

impl TunnelledNode {
    /// Opens a stream to the agent. The first server that knows the tunnel decides.
    pub(super) async fn open(
        &self,
        agents: &AgentConnectors,
    ) -> Result<Box<dyn AgentConnection>, TunnelStreamError> {
        let pause = if agents.tunnels.has(&self.node) {
            OWN_FIRST
        } else {
            Duration::ZERO
        };

        let relayed = self.servers.iter().map(|server| {
            Box::pin(async move {
                tokio::time::sleep(pause).await;

                self.ask(agents, *server)
                    .await
                    .unwrap_or(Err(TunnelStreamError::Absent))
            }) as BoxFuture<'_, _>
        });

        let mut attempts: FuturesUnordered<_> = relayed.collect();
        attempts.push(agents.tunnels.open(&self.node).boxed());

        let first = async {
            loop {
                match attempts.next().await {
                    Some(Err(TunnelStreamError::Absent)) => {}
                    found => return found,
                }
            }
        };

        tokio::time::timeout(STREAM_MAX, first)
            .await
            .ok()
            .flatten()
            .unwrap_or(Err(TunnelStreamError::Absent))
    }

    /// Asks one server for a stream. `None` if it does not answer, has no such tunnel, or is of a version without tunnels.
    async fn ask(
        &self,
        agents: &AgentConnectors,
        server: SocketAddr,
    ) -> Option<Result<Box<dyn AgentConnection>, TunnelStreamError>> {
        let request = Request::post(PATH).header(RELAY, &self.node);
        let request = request.header(CONNECTION, "upgrade").header(UPGRADE, PROTOCOL);
        let answer = send_to_server(agents, server, request).await?;

        match answer.status() {
            StatusCode::SWITCHING_PROTOCOLS => {
                Some(Ok(Box::new(TokioIo::new(hyper::upgrade::on(answer).await.ok()?))))
            }
            StatusCode::TOO_MANY_REQUESTS => Some(Err(TunnelStreamError::Full)),
            StatusCode::BAD_GATEWAY => Some(Err(TunnelStreamError::Refused)),
            _ => None,
        }
    }
}

/// Sends a request to another server, with the certificate for node agents. `None` if it does not answer.
/// It does not use reqwest, so that it shares the TLS connector for node agents.
pub(super) async fn send_to_server(
    agents: &AgentConnectors,
    server: SocketAddr,
    request: http::request::Builder,
) -> Option<http::Response<hyper::body::Incoming>> {
    let stream = TcpStream::connect(server).await.ok()?;
    stream.set_nodelay(true).ok()?;
    let name = ServerName::try_from(SERVER_NAME).expect("a valid name");
    let stream = agents.verified.as_ref()?.connect(name, stream).await.ok()?;

    let mut sender = Http1Client::open(stream).await.ok()?.sender;

    sender
        .send_request(request.header(HOST, SERVER_NAME).body(Body::empty()).ok()?)
        .await
        .ok()
}
