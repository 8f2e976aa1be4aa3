//! Connections to backends. The client of hyper-util does not fit: it connects to the host of a request, which HTTP/2 has to keep.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode};
use http_body::Body as _;
use netproxy::shares::{CapacityHold, FairSemaphore};
use parking_lot::{Mutex, MutexGuard};
use tokio::net::TcpStream;

use super::backend_stream::BackendStream;
use super::backend_tls::BackendConnector;
use super::body::ProxyBody;
use super::effort::WorkBudget;
use super::endpoints::BackendAddresses;
use super::memory::LAYER_BYTES;
use super::{http1, http2};

/// Time between two calls of [`BackendConnectionPool::close_idle`], and the number of calls after which an unused connection is closed.
pub const SWEEP: Duration = Duration::from_secs(5);
const IDLE_SWEEPS_MAX: u8 = 7;
pub const CONNECT_MAX: Duration = Duration::from_secs(5);
/// Unused connections of one thread to one address.
const KEPT_MAX: usize = 256;
pub const ATTEMPTS_MAX: usize = 3;

/// The unused connections of one thread. Each carries one request at a time, so that long streams never make others wait for a
/// backend's limit.
#[derive(Clone)]
pub struct BackendConnectionPool(Arc<Mutex<ConnectionPoolState>>);

struct ConnectionPoolState {
    free: usize,
    namespaces: HashMap<Arc<str>, IdleConnections>,
}

/// The unused connections of one namespace, each with the number of sweeps since its use.
#[derive(Default)]
struct IdleConnections {
    count: usize,
    senders: HashMap<PoolKey, Vec<(BackendConnection, u8)>>,
}

/// The address, whether it is HTTP/2, and the number of the [`BackendConnector`]. So a rule never gets a connection that was verified
/// or authenticated for another one.
type PoolKey = (SocketAddr, bool, Option<u64>);

/// How a backend is reached.
pub struct BackendTransport<'a> {
    pub is_http2: bool,
    pub tls: Option<&'a BackendConnector>,
    pub connect_max: Duration,
    /// The namespace of the rule, and what the buffers of the connection count against.
    pub namespace: &'a Arc<str>,
    pub hold: &'a CapacityHold,
    pub semaphore: &'a FairSemaphore,
}

pub struct BackendResponse {
    pub response: Response<ProxyBody>,
    pub address: SocketAddr,
    /// The connection, if the status is 101.
    pub upgraded: Option<Box<http1::Http1Connection>>,
}

enum BackendConnection {
    Http1(Box<http1::Http1Connection>),
    Http2(Box<http2::Http2Connection>),
}

pub async fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = netproxy::policy::connect_as_ingress(address).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

impl BackendConnection {
    async fn connect(address: SocketAddr, transport: &BackendTransport<'_>) -> io::Result<Self> {
        let connecting = async {
            let stream = connect(address).await?;

            let stream: Box<dyn BackendStream> = match transport.tls {
                Some(tls) if tls.is_costly => {
                    let effort = WorkBudget::new(transport.semaphore, transport.hold);
                    let connecting = tls.connect(stream, transport.is_http2)?;
                    Box::new(effort.handshake(transport.namespace, connecting).await?)
                }
                Some(tls) => Box::new(tls.connect(stream, transport.is_http2)?.await?),
                None => Box::new(stream),
            };

            if !transport.is_http2 {
                return Ok(Self::Http1(http1::Http1Connection::new(stream)));
            }

            let scheme = if transport.tls.is_some() { "https" } else { "http" };

            Ok(Self::Http2(Box::new(
                http2::Http2Connection::new(stream, scheme, transport.hold).await?,
            )))
        };

        tokio::time::timeout(transport.connect_max, connecting).await?
    }

    fn is_usable(&mut self) -> bool {
        match self {
            Self::Http1(connection) => connection.is_quiet(),
            Self::Http2(connection) => connection.is_open(),
        }
    }
}

impl ConnectionPoolState {
    /// Closes a connection of the namespace that has the most, unless that would then have fewer than this one.
    fn make_room(&mut self, namespace: &str) -> Option<()> {
        let own = self.namespaces.get(namespace).map_or(0, |idle| idle.count);

        let largest = self
            .namespaces
            .values_mut()
            .max_by_key(|idle| idle.count)
            .filter(|idle| idle.count > own + 1)?;

        let key = *largest.senders.keys().next()?;
        largest.pop(&key).map(|_| self.free += 1)
    }
}

impl IdleConnections {
    fn pop(&mut self, key: &PoolKey) -> Option<BackendConnection> {
        let senders = self.senders.get_mut(key)?;
        let (sender, _) = senders.pop()?;

        if senders.is_empty() {
            self.senders.remove(key);
        }

        self.count -= 1;
        Some(sender)
    }
}

impl BackendConnectionPool {
    pub fn new(kept_max: usize) -> Self {
        Self(Arc::new(Mutex::new(ConnectionPoolState {
            free: kept_max,
            namespaces: HashMap::new(),
        })))
    }

    fn kept(&self) -> MutexGuard<'_, ConnectionPoolState> {
        self.0.lock()
    }

    fn take(&self, namespace: &str, key: &PoolKey) -> Option<BackendConnection> {
        let ConnectionPoolState { free, namespaces } = &mut *self.kept();
        let idle = namespaces.get_mut(namespace)?;

        std::iter::from_fn(|| idle.pop(key))
            .inspect(|_| *free += 1)
            .find_map(|mut sender| sender.is_usable().then_some(sender))
    }

    fn keep(&self, namespace: Arc<str>, key: PoolKey, sender: BackendConnection) {
        let kept = &mut *self.kept();

        if kept.free == 0 && kept.make_room(&namespace).is_none() {
            return;
        }

        let idle = kept.namespaces.entry(namespace).or_default();
        let senders = idle.senders.entry(key).or_default();

        if senders.len() < KEPT_MAX {
            senders.push((sender, 0));
            idle.count += 1;
            kept.free -= 1;
        }
    }

    pub fn close_idle(&self) {
        let ConnectionPoolState { free, namespaces } = &mut *self.kept();

        namespaces.retain(|_, idle| {
            idle.senders.retain(|_, senders| {
                senders.retain_mut(|(sender, sweeps)| {
                    *sweeps += 1;
                    *sweeps < IDLE_SWEEPS_MAX && sender.is_usable()
                });

                !senders.is_empty()
            });

            let count = idle.senders.values().map(Vec::len).sum();
            *free += std::mem::replace(&mut idle.count, count) - count;
            count > 0
        });
    }

    /// Sends a request to the first address. It goes to the next one if it was not sent, or if it is safe and has no body.
    pub async fn send(
        &self,
        addresses: &BackendAddresses,
        transport: &BackendTransport<'_>,
        head: &Parts,
        body: ProxyBody,
    ) -> io::Result<BackendResponse> {
        let is_repeatable = head.method.is_safe() && body.is_end_stream();
        let mut failure = None;
        let mut unsent = Some(body);
        let tls = transport.tls.map(|_| transport.hold.charge(LAYER_BYTES));

        for address in addresses.in_turn().take(ATTEMPTS_MAX) {
            let key = (address, transport.is_http2, transport.tls.map(|tls| tls.number));

            // After a failure, the other unused connections may be just as stale.
            let sender = match failure
                .is_none()
                .then(|| self.take(transport.namespace, &key))
                .flatten()
            {
                Some(sender) => Ok(sender),
                None => Box::pin(BackendConnection::connect(address, transport)).await,
            };

            let pool = self.clone();
            let namespace = transport.namespace.clone();
            let keep = move |sender| pool.keep(namespace, key, sender);

            let sent = match sender {
                Ok(BackendConnection::Http1(mut connection)) => {
                    let sent = connection
                        .send(head, unsent.take().unwrap_or_default(), transport.hold)
                        .await;

                    sent.map(|response| match response.status() {
                        StatusCode::SWITCHING_PROTOCOLS => {
                            (response.map(|()| ProxyBody::default()), Some(connection))
                        }
                        _ => (
                            response
                                .map(|()| connection.into_body(|used| keep(BackendConnection::Http1(used)))),
                            None,
                        ),
                    })
                }
                Ok(BackendConnection::Http2(connection)) => {
                    let sending = connection.send((head, &mut unsent), transport.hold, |used| {
                        keep(BackendConnection::Http2(used.into()))
                    });

                    Box::pin(sending).await.map(|response| (response, None))
                }
                Err(error) => Err(error),
            };

            match sent {
                Ok((response, upgraded)) => {
                    let response = if tls.is_some() {
                        response.map(|body| body.holding(tls))
                    } else {
                        response
                    };

                    return Ok(BackendResponse {
                        response,
                        address,
                        upgraded,
                    });
                }
                Err(error) => failure = Some(error),
            }

            if unsent.is_none() && !is_repeatable {
                break;
            }
        }

        Err(failure.unwrap_or(io::ErrorKind::NotConnected.into()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_namespace_with_the_most_unused_connections_makes_room() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pool = BackendConnectionPool::new(4);
        let key = (listener.local_addr().unwrap(), false, None);

        for namespace in ["a", "a", "a", "a", "a", "b", "b", "b"] {
            let connection = http1::Http1Connection::new(Box::new(connect(key.0).await.unwrap()));
            pool.keep(namespace.into(), key, BackendConnection::Http1(connection));
        }

        pool.close_idle();

        assert_eq!(
            ["a", "b", "c"].map(|name| std::iter::from_fn(|| pool.take(name, &key)).count()),
            [2, 2, 0]
        );

        assert_eq!(pool.kept().free, 4);
    }
}
