//! Forwards requests to node agents and pods over HTTP/1.1, with TLS to agents.
//! Upgraded connections are copied as raw bytes in both directions.
//!
//! reqwest would normalize the client's path, and cannot send a request through the tunnel of a node.
//!
//! Upstream: `k8s.io/apimachinery/pkg/util/proxy`.

use super::location::{StreamLocation, StreamTls};
use crate::remote::AgentConnectors;
use crate::remote::tunnel::{AgentConnection, TunnelStreamError};
use crate::resources::encoding::reply::ApiResponse;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::record::ConnectionRecord;
use access::pki::connect_error;
use axum::body::Body;
use dialer::{Http1Client, Http1Sender};
use http::header::{AUTHORIZATION, CONNECTION, COOKIE, HOST, HeaderName, HeaderValue, LOCATION, UPGRADE};
use http::{HeaderMap, Request, Response, StatusCode};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// Time limit for connecting to a node agent or pod.
const CONNECT_SECONDS_MAX: u64 = 10;
/// The part of it for a direct connection to a node whose tunnel was not found.
const AFTER_TUNNEL_MAX: Duration = Duration::from_secs(3);
const NO_CERTIFICATE: &str = "this server has no client certificate for node agents";

impl AgentConnectors {
    /// Forwards the request and returns the answer. An accepted upgrade is tunnelled.
    pub(super) async fn forward(
        &self,
        location: &StreamLocation,
        request: Request<Body>,
    ) -> ApiResult<ApiResponse> {
        if location.security == StreamTls::Agent && self.verified.is_none() {
            return Err(ApiError::Unavailable(NO_CERTIFICATE.into()));
        }

        self.exchange(location, request)
            .await
            .map_err(|BackendUnreachable(why)| {
                if location.is_application {
                    unreachable(&why)
                } else {
                    ApiError::Internal(format!("error dialing backend: {why}"))
                }
            })
    }

    async fn exchange(
        &self,
        location: &StreamLocation,
        mut request: Request<Body>,
    ) -> Result<ApiResponse, BackendUnreachable> {
        let dialing = tokio::time::timeout(Duration::from_secs(CONNECT_SECONDS_MAX), self.dial(location));

        let mut sender = dialing
            .await
            .map_err(|_| BackendUnreachable("i/o timeout".into()))??;

        let upgrades = request.headers().contains_key(UPGRADE);
        let client = upgrades.then(|| hyper::upgrade::on(&mut request));
        let outgoing = rewrite(request, location, upgrades)?;
        let answer = sender.send_request(outgoing).await?;

        // The client would repeat its exec in a pod that the node chooses, with its own credentials (CVE-2020-8559).
        if upgrades && is_redirect(&answer) {
            return Err(BackendUnreachable(format!(
                "invalid upgrade response: status code {}",
                answer.status().as_u16()
            )));
        }

        Ok(tunnelled(client, answer))
    }

    async fn dial(&self, location: &StreamLocation) -> Result<Http1Sender, BackendUnreachable> {
        let stream = self.connect(location).await?;

        let connector = match (location.security, &self.verified) {
            (StreamTls::None, _) => return handshake(stream).await,
            (StreamTls::Agent, Some(verified)) => verified,
            _ => {
                return handshake(dialer::LenientTlsStream(
                    secure(&self.unverified, location, stream).await?,
                ))
                .await;
            }
        };

        handshake(secure(connector, location, stream).await?).await
    }

    /// Connects to the agent of this node and to no other, whichever address the node has reported.
    pub(super) async fn dial_node(
        &self,
        location: &StreamLocation,
        node: &str,
    ) -> Result<Http1Sender, BackendUnreachable> {
        let connector = self
            .verified
            .as_ref()
            .ok_or_else(|| BackendUnreachable(NO_CERTIFICATE.into()))?;

        let secured = secure(connector, location, self.connect(location).await?).await?;
        let leaf = secured.get_ref().1.peer_certificates().and_then(<[_]>::first);

        let peer = leaf
            .and_then(|leaf| access::authn::user_of_certificate(leaf))
            .unwrap_or_default();

        if access::node::identity(&peer) != Some(node) {
            let address = location.authority();
            let name = &peer.name;

            return Err(BackendUnreachable(format!(
                "{address} has the certificate of {name:?}"
            )));
        }

        handshake(secured).await
    }

    /// A node whose tunnel is closed may still be reached directly, for example after it was started with `--tunnel never`.
    async fn connect(
        &self,
        location: &StreamLocation,
    ) -> Result<Box<dyn AgentConnection>, BackendUnreachable> {
        let direct = async {
            let stream = dialer::connect((location.host.as_str(), location.port)).await?;
            Ok(Box::new(stream) as Box<dyn AgentConnection>)
        };

        let Some(tunnel) = &location.tunnel else {
            return direct.await;
        };

        match tunnel.open(self).await {
            Err(absent @ TunnelStreamError::Absent) => {
                let connected = tokio::time::timeout(AFTER_TUNNEL_MAX, direct).await;

                connected.ok().and_then(Result::ok).ok_or_else(|| {
                    BackendUnreachable(format!(
                        "{absent}, and {} does not answer; see the log of its agent",
                        location.authority()
                    ))
                })
            }
            opened => Ok(opened?),
        }
    }
}

async fn secure(
    connector: &TlsConnector,
    location: &StreamLocation,
    stream: Box<dyn AgentConnection>,
) -> Result<TlsStream<Box<dyn AgentConnection>>, BackendUnreachable> {
    // Hosts behind different NAT devices can have the same address, so only the name identifies such a node.
    let node = location
        .tunnel
        .as_ref()
        .and_then(|tunnel| ServerName::try_from(tunnel.node.clone()).ok());

    let name = node.map_or_else(|| ServerName::try_from(location.host.clone()), Ok)?;

    connector
        .connect(name, stream)
        .await
        .map_err(|error| BackendUnreachable(connect_error(&error).to_string()))
}

pub(super) fn is_redirect(answer: &Response<Incoming>) -> bool {
    answer.status().is_redirection() && answer.headers().contains_key(LOCATION)
}

/// The answer for the client. If the other server has accepted an upgrade, the connections are copied into each other.
pub(super) fn tunnelled(client: Option<OnUpgrade>, mut answer: Response<Incoming>) -> ApiResponse {
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        return answer.map(Body::new);
    }

    let agent = hyper::upgrade::on(&mut answer);
    let record = ConnectionRecord::default();

    if let Some(client) = client {
        let kept = record.clone();

        tasks::spawn(panics::contained("request", "tunnel", async move {
            let _kept = kept;

            let (Ok(client), Ok(agent)) = tokio::join!(client, agent) else {
                return;
            };

            listener::relay(TokioIo::new(client), TokioIo::new(agent)).await;
        }));
    }

    let (mut parts, _) = answer.into_parts();
    parts.extensions.insert(record);
    ApiResponse::from_parts(parts, Body::empty())
}

/// Why there is no answer from a node agent or an application.
pub(super) struct BackendUnreachable(pub(super) String);

impl<E: std::error::Error> From<E> for BackendUnreachable {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// The error for an application that does not answer.
pub(super) fn unreachable(why: &str) -> ApiError {
    ApiError::Unavailable(format!("error trying to reach service: {why}"))
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
) -> Result<Http1Sender, BackendUnreachable> {
    Ok(Http1Client::open(stream).await?.sender)
}

/// The host that the client requested; empty if it named none.
pub(super) fn client_host(request: &Request<Body>) -> String {
    let header = || request.headers().get(HOST).and_then(|host| host.to_str().ok());
    let authority = request.uri().authority().map(http::uri::Authority::as_str);
    authority.or_else(header).unwrap_or_default().to_owned()
}

/// The request for the destination: with its path, and without the credentials of the client.
fn rewrite(
    request: Request<Body>,
    location: &StreamLocation,
    upgrades: bool,
) -> Result<Request<Body>, BackendUnreachable> {
    let client = client_host(&request);
    let (mut parts, body) = request.into_parts();
    parts.uri = location.target.parse()?;
    parts.version = http::Version::HTTP_11;
    parts.headers = headers(&parts.headers, location, upgrades);

    let host = if location.is_application && !client.is_empty() {
        client
    } else {
        location.authority()
    };

    parts.headers.insert(HOST, HeaderValue::from_str(&host)?);
    parts.extensions = http::Extensions::new();
    Ok(Request::from_parts(parts, body))
}

fn headers(sent: &HeaderMap, location: &StreamLocation, upgrades: bool) -> HeaderMap {
    let is_dropped = |name: &HeaderName| {
        let secret = name == AUTHORIZATION || name.as_str().starts_with("impersonate-");

        secret
            || name == HOST
            || name == super::tunnel::RELAY
            || (name == COOKIE && !location.is_application)
            || (!upgrades && (name == CONNECTION || name == UPGRADE))
    };

    let mut headers = HeaderMap::new();

    for (name, value) in sent.iter().filter(|(name, _)| !is_dropped(name)) {
        headers.append(name.clone(), value.clone());
    }

    headers
}
