//! Connections to backends. The client of hyper-util does not fit: it connects to the host of a request, which HTTP/2 has to keep.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use http::{Request, Response};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::net::TcpStream;

use super::body::Body;

/// An unused connection is closed after this time, or twice this time at the latest.
pub const IDLE_MAX: Duration = Duration::from_secs(30);
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Unused connections to one address.
const KEPT_MAX: usize = 256;
const ATTEMPTS_MAX: usize = 3;

/// Unused connections, by address and whether they speak HTTP/2. Each carries one request at a time, so that long streams
/// never make others wait for a backend's limit.
#[derive(Default, Clone)]
pub struct Pool(Arc<Mutex<IdleConnections>>);

type IdleConnections = HashMap<(SocketAddr, bool), Vec<(Sender, Instant)>>;

enum Sender {
    One(http1::SendRequest<Body>),
    Two(http2::SendRequest<Body>),
}

/// A connection in use. It returns to the pool when this is dropped.
pub struct PooledConnection {
    pool: Pool,
    address: SocketAddr,
    sender: Option<Sender>,
}

impl Sender {
    async fn connect(address: SocketAddr, is_http2: bool) -> io::Result<Self> {
        let stream = tokio::time::timeout(CONNECT_MAX, TcpStream::connect(address)).await??;
        stream.set_nodelay(true)?;
        if is_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            let (sender, connection) = builder
                .timer(TokioTimer::new())
                .handshake(TokioIo::new(stream))
                .await
                .map_err(io::Error::other)?;
            tokio::spawn(connection);
            return Ok(Self::Two(sender));
        }
        let (sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        tokio::spawn(connection.with_upgrades());
        Ok(Self::One(sender))
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::One(sender) => sender.is_ready(),
            Self::Two(sender) => !sender.is_closed(),
        }
    }
}

impl Pool {
    fn kept(&self) -> MutexGuard<'_, IdleConnections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self, address: SocketAddr, is_http2: bool) -> Option<Sender> {
        let mut kept = self.kept();
        let senders = kept.get_mut(&(address, is_http2))?;
        Some(senders.remove(senders.iter().rposition(|(sender, _)| sender.is_ready())?).0)
    }

    pub fn close_idle(&self) {
        self.kept().retain(|_, senders| {
            senders.retain(|(_, since)| since.elapsed() < IDLE_MAX);
            !senders.is_empty()
        });
    }

    /// Sends a request to the first address. It goes to the next one if it was not sent, or if it is safe and has no body.
    pub async fn send(
        &self,
        addresses: impl Iterator<Item = SocketAddr>,
        is_http2: bool,
        mut request: Request<Body>,
    ) -> io::Result<(Response<Incoming>, PooledConnection)> {
        let mut failure = io::ErrorKind::NotConnected.into();
        for address in addresses.take(ATTEMPTS_MAX) {
            let mut sender = match self.take(address, is_http2) {
                Some(sender) => sender,
                None => match Box::pin(Sender::connect(address, is_http2)).await {
                    Ok(sender) => sender,
                    Err(error) => {
                        failure = error;
                        continue;
                    }
                },
            };
            let (head, body) = request.into_parts();
            let copy = (head.method.is_safe() && body.relayed.is_none())
                .then(|| Request::from_parts(head.clone(), Body::default()));
            let sent = match &mut sender {
                Sender::One(sender) => sender.try_send_request(Request::from_parts(head, body)).await,
                Sender::Two(sender) => sender.try_send_request(Request::from_parts(head, body)).await,
            };
            let mut error = match sent {
                Ok(response) => {
                    return Ok((
                        response,
                        PooledConnection { pool: self.clone(), address, sender: Some(sender) },
                    ));
                }
                Err(error) => error,
            };
            let again = error.take_message().or(copy);
            failure = io::Error::other(error.into_error());
            let Some(again) = again else { break };
            request = again;
        }
        Err(failure)
    }
}

impl Drop for PooledConnection {
    fn drop(&mut self) {
        let (Some(sender), mut kept) = (self.sender.take(), self.pool.kept()) else { return };
        let senders = kept.entry((self.address, matches!(sender, Sender::Two(_)))).or_default();
        if senders.len() == KEPT_MAX {
            senders.remove(0);
        }
        senders.push((sender, Instant::now()));
    }
}
