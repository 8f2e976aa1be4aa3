//! Connections to backends. The client of hyper-util does not fit: it connects to the host of a request, which HTTP/2 has to keep.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http::header::HOST;
use http::request::Parts;
use http::{Request, Response, StatusCode, Version};
use http_body::Body as _;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;

use super::backend_tls::Connector;
use super::body::Body;
use super::endpoints::Addresses;
use super::http1;
use super::stream::Stream;

/// Time between two calls of [`Pool::close_idle`], and the number of calls after which an unused connection is closed.
pub const SWEEP: Duration = Duration::from_secs(5);
const IDLE_SWEEPS_MAX: u8 = 7;
pub const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Unused connections of one thread to one address.
const KEPT_MAX: usize = 256;
pub const ATTEMPTS_MAX: usize = 3;

/// The unused connections of one thread. Each carries one request at a time, so that long streams never make others wait for a
/// backend's limit.
#[derive(Default, Clone)]
pub struct Pool(Arc<Mutex<IdleConnections>>);

type IdleConnections = HashMap<PoolKey, Vec<(Sender, u8)>>;

/// The address, whether it is HTTP/2, and the number of the [`Connector`]. So a rule never gets a connection that was verified
/// or authenticated for another one.
type PoolKey = (SocketAddr, bool, Option<u64>);

/// How a backend is reached.
pub struct Transport<'a> {
    pub is_http2: bool,
    pub tls: Option<&'a Connector>,
    pub connect_max: Duration,
}

pub struct BackendResponse {
    pub response: Response<Body>,
    pub address: SocketAddr,
    /// The connection, if the status is 101.
    pub upgraded: Option<Box<http1::Connection>>,
}

enum Sender {
    One(Box<http1::Connection>),
    Two(http2::SendRequest<Body>),
}

/// A connection of HTTP/2 in use. It returns to the pool when this is dropped.
struct Borrowed(Pool, PoolKey, http2::SendRequest<Body>);

pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = netproxy::policy::connect_as_ingress(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl Sender {
    async fn connect(address: SocketAddr, transport: &Transport<'_>) -> io::Result<Self> {
        let connecting = async {
            let stream = connect(address).await?;
            let stream: Box<dyn Stream> = match transport.tls {
                Some(tls) => Box::new(tls.connect(stream, transport.is_http2).await?),
                None => Box::new(stream),
            };
            if !transport.is_http2 {
                return Ok(Self::One(http1::Connection::new(stream)));
            }
            let mut builder = http2::Builder::new(TokioExecutor::new());
            builder.timer(TokioTimer::new()).max_header_list_size(http1::HEAD_BYTES_MAX as u32);
            let (sender, connection) =
                builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
            tokio::spawn(connection);
            Ok(Self::Two(sender))
        };
        tokio::time::timeout(transport.connect_max, connecting).await?
    }

    fn is_usable(&mut self) -> bool {
        match self {
            Self::One(connection) => connection.is_quiet(),
            Self::Two(sender) => !sender.is_closed(),
        }
    }
}

impl Pool {
    fn kept(&self) -> MutexGuard<'_, IdleConnections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, key: &PoolKey) -> Option<Sender> {
        let mut kept = self.kept();
        let senders = kept.get_mut(key)?;
        std::iter::from_fn(|| senders.pop()).find_map(|(mut sender, _)| sender.is_usable().then_some(sender))
    }

    fn keep(&self, key: PoolKey, sender: Sender) {
        let mut kept = self.kept();
        let senders = kept.entry(key).or_default();
        senders.extend((senders.len() < KEPT_MAX).then_some((sender, 0)));
    }

    pub fn close_idle(&self) {
        self.kept().retain(|_, senders| {
            senders.retain_mut(|(sender, sweeps)| {
                *sweeps += 1;
                *sweeps < IDLE_SWEEPS_MAX && sender.is_usable()
            });
            !senders.is_empty()
        });
    }

    /// Sends a request to the first address. It goes to the next one if it was not sent, or if it is safe and has no body.
    pub async fn send(
        &self,
        addresses: &Addresses,
        transport: &Transport<'_>,
        head: &Parts,
        body: Body,
    ) -> io::Result<BackendResponse> {
        let is_repeatable = head.method.is_safe() && body.is_end_stream();
        let (mut failure, mut unsent) = (None, Some(body));
        for address in addresses.in_turn().take(ATTEMPTS_MAX) {
            let key = (address, transport.is_http2, transport.tls.map(|tls| tls.number));
            // After a failure, the other unused connections may be just as stale.
            let sender = match failure.is_none().then(|| self.take(&key)).flatten() {
                Some(sender) => Ok(sender),
                None => Box::pin(Sender::connect(address, transport)).await,
            };
            failure = Some(match sender {
                Ok(Sender::One(mut connection)) => {
                    match connection.send(head, unsent.take().unwrap_or_default()).await {
                        Ok(response) => return Ok(self.received(key, connection, response)),
                        Err(error) => error,
                    }
                }
                Ok(Sender::Two(sender)) => {
                    match Box::pin(self.send_http2(key, sender, head, &mut unsent)).await {
                        Ok(response) => return Ok(BackendResponse { response, address, upgraded: None }),
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            });
            if unsent.is_none() && !is_repeatable {
                break;
            }
        }
        Err(failure.unwrap_or(io::ErrorKind::NotConnected.into()))
    }

    fn received(
        &self,
        key: PoolKey,
        connection: Box<http1::Connection>,
        head: Response<()>,
    ) -> BackendResponse {
        let pool = self.clone();
        let (body, upgraded) = match head.status() {
            StatusCode::SWITCHING_PROTOCOLS => (Body::default(), Some(connection)),
            _ => (connection.into_body(move |connection| pool.keep(key, Sender::One(connection))), None),
        };
        BackendResponse { response: head.map(|()| body), address: key.0, upgraded }
    }

    /// Leaves the body in `unsent` if the request was not sent.
    async fn send_http2(
        &self,
        key: PoolKey,
        mut sender: http2::SendRequest<Body>,
        head: &Parts,
        unsent: &mut Option<Body>,
    ) -> io::Result<Response<Body>> {
        let (mut head, scheme) = (head.clone(), if key.2.is_some() { "https" } else { "http" });
        let host = head.headers.remove(HOST).ok_or(io::ErrorKind::InvalidInput)?;
        let uri = http::Uri::builder()
            .scheme(scheme)
            .authority(host.as_bytes())
            .path_and_query(head.uri.to_string());
        (head.uri, head.version) = (uri.build().map_err(io::Error::other)?, Version::HTTP_2);
        match sender.try_send_request(Request::from_parts(head, unsent.take().unwrap_or_default())).await {
            Ok(response) => {
                Ok(response.map(|body| Body::Received(body).holding(Borrowed(self.clone(), key, sender))))
            }
            Err(mut error) => {
                *unsent = error.take_message().map(Request::into_body);
                Err(io::Error::other(error.into_error()))
            }
        }
    }
}

impl Drop for Borrowed {
    fn drop(&mut self) {
        self.0.keep(self.1, Sender::Two(self.2.clone()));
    }
}
