//! Both ends of the connection through which servers reach the agent of a node that they cannot dial.
//!
//! The node opens the connection and upgrades it. From then on the roles are reversed: the server is a client of HTTP/2, and
//! each CONNECT stream stands for one TCP connection to the agent. The node ignores the destination of a stream, and the
//! server answers no requests, so a tunnel leads nowhere else in either direction. It carries TLS, which both ends verify as
//! on a direct connection.

#[cfg(test)]
mod tests;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::rt::{Read, Write};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::collections::HashMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_util::io::InspectReader;
use tokio_util::sync::CancellationToken;

/// The path at which a node opens its tunnel.
pub const PATH: &str = "/kontiki/v1/tunnel";
/// The value of the header `Upgrade`.
pub const PROTOCOL: &str = "kontiki-tunnel/1";
/// The header with the address that a node sends from. A server that sees the same address answers 204 and opens no tunnel.
pub const SOURCE: &str = "kontiki-source";
/// The annotation of a Node whose agent is reached through a tunnel.
pub const ANNOTATION: &str = "kontiki.local/tunnel";

/// Number of streams in one tunnel: two for each pod of a full node, and some for metrics.
pub(crate) const STREAMS_MAX: u32 = 250;
/// Bytes of one stream that may be in transit or wait for their reader, in each direction. The window of the connection has
/// room for all streams, so a slow reader delays no other stream.
const WINDOW_BYTES: u32 = 256 << 10;
const HEAD_BYTES_MAX: u32 = 1 << 10;
/// Silence after which each end sends a ping, and the time for its answer. Pings also keep the entry in a NAT device.
const PING_AFTER: Duration = Duration::from_secs(15);

/// A connection to an agent, of whatever kind.
pub(crate) trait AgentConnection: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> AgentConnection for T {}

/// The tunnels that end at this server, at most one for each node.
#[derive(Default)]
pub(crate) struct AgentTunnels(Mutex<HashMap<String, AgentTunnel>>);

#[derive(Clone)]
struct AgentTunnel {
    sender: SendRequest<Empty<Bytes>>,
    /// One permit for each open stream. Its address also identifies the tunnel.
    streams: Arc<Semaphore>,
    /// Cancelled when the node opens another tunnel.
    replaced: CancellationToken,
}

/// Why a server has no stream to an agent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TunnelStreamError {
    #[error("the node has no open tunnel")]
    Absent,
    #[error("the tunnel of the node already carries {STREAMS_MAX} streams")]
    Full,
    #[error("the node agent does not accept connections")]
    Refused,
}

/// Removes a tunnel, unless a newer one has taken its place.
struct TunnelGuard<'a> {
    tunnels: &'a AgentTunnels,
    node: &'a str,
    streams: Arc<Semaphore>,
}

/// The end of the node: connects each stream to `agent`, until the tunnel fails or is closed.
pub fn serve(
    tunnel: impl Read + Write + Unpin + Send + 'static,
    agent: SocketAddr,
) -> BoxFuture<'static, Result<(), hyper::Error>> {
    let mut builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());

    builder
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_AFTER)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEAD_BYTES_MAX)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES * STREAMS_MAX)
        .max_send_buf_size(WINDOW_BYTES as usize);

    let service = hyper::service::service_fn(move |request| async move {
        let mut response = Response::new(Empty::<Bytes>::new());
        *response.status_mut() = connect_stream(request, agent).await;
        Ok::<_, Infallible>(response)
    });

    Box::pin(builder.serve_connection(tunnel, service))
}

/// Connects one stream to the agent, and returns the status for the server.
async fn connect_stream(request: Request<Incoming>, agent: SocketAddr) -> StatusCode {
    if request.method() != Method::CONNECT {
        return StatusCode::METHOD_NOT_ALLOWED;
    }

    let Ok(agent) = TcpStream::connect(agent).await else {
        return StatusCode::BAD_GATEWAY;
    };

    // This fails only if the agent has closed the connection, which the first read reports.
    let _ = agent.set_nodelay(true);

    tasks::spawn(async move {
        let Ok(stream) = hyper::upgrade::on(request).await else {
            return;
        };

        listener::relay(TokioIo::new(stream), agent).await;
    });

    StatusCode::OK
}

impl AgentTunnels {
    /// The end of the server: offers the tunnel of a node until it fails, or the node opens another one.
    pub(crate) async fn hold(&self, node: &str, tunnel: impl Read + Write + Unpin + Send + 'static) {
        let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());

        builder
            .timer(TokioTimer::new())
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_AFTER)
            .keep_alive_while_idle(true)
            .initial_max_send_streams(STREAMS_MAX as usize)
            .max_header_list_size(HEAD_BYTES_MAX)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES * STREAMS_MAX)
            .max_send_buf_size(WINDOW_BYTES as usize);

        let Ok((sender, connection)) = builder.handshake(tunnel).await else {
            return;
        };

        let streams = Arc::new(Semaphore::new(STREAMS_MAX as usize));
        let replaced = CancellationToken::new();

        let _registration = TunnelGuard {
            tunnels: self,
            node,
            streams: streams.clone(),
        };

        let tunnel = AgentTunnel {
            sender,
            streams,
            replaced: replaced.clone(),
        };

        // A node that connects again has given up its earlier tunnel, even if this server has not noticed that yet.
        let earlier = self.by_node().insert(node.to_owned(), tunnel);

        if let Some(earlier) = earlier {
            earlier.replaced.cancel();
        }

        if let Some(Err(error)) = replaced.run_until_cancelled(connection).await {
            tracing::debug!(node, %error, "the tunnel of a node failed");
        }
    }

    /// Whether the tunnel of a node ends at this server.
    pub(crate) fn has(&self, node: &str) -> bool {
        self.by_node().contains_key(node)
    }

    /// Opens a stream to the agent of a node.
    pub(crate) async fn open(&self, node: &str) -> Result<Box<dyn AgentConnection>, TunnelStreamError> {
        let AgentTunnel {
            mut sender, streams, ..
        } = self
            .by_node()
            .get(node)
            .cloned()
            .ok_or(TunnelStreamError::Absent)?;

        let permit = streams.try_acquire_owned().map_err(|_| TunnelStreamError::Full)?;

        // The node ignores the destination.
        let request = Request::connect("agent:0")
            .body(Empty::new())
            .expect("a constant is valid");

        let response = sender
            .send_request(request)
            .await
            .map_err(|_| TunnelStreamError::Absent)?;

        if response.status() != StatusCode::OK {
            return Err(TunnelStreamError::Refused);
        }

        let stream = hyper::upgrade::on(response)
            .await
            .map_err(|_| TunnelStreamError::Absent)?;

        // The closure only keeps the permit until the stream is dropped.
        let keep_permit = move |_: &[u8]| {
            let _kept = &permit;
        };

        Ok(Box::new(InspectReader::new(TokioIo::new(stream), keep_permit)))
    }

    fn by_node(&self) -> MutexGuard<'_, HashMap<String, AgentTunnel>> {
        self.0.lock().expect("no panic while the lock is held")
    }
}

impl Drop for TunnelGuard<'_> {
    fn drop(&mut self) {
        let mut tunnels = self.tunnels.by_node();

        if let Some(tunnel) = tunnels.get(self.node)
            && Arc::ptr_eq(&tunnel.streams, &self.streams)
        {
            tunnels.remove(self.node);
        }
    }
}
