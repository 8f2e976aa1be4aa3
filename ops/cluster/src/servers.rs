//! The servers of the cluster, as a worker node reaches them. All connections of the node lead to one server. If it fails,
//! they are closed, and new ones lead to the next server that answers.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use dialer::{Http1Client, Http1Sender};
use http::{Request, StatusCode};
use hyper_util::client::legacy::connect::{Connected, Connection};
use k8s::k8s_openapi::api::core::v1::Endpoints;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

/// A name in the certificate of every server, whatever its address is.
pub(crate) const SERVER_NAME: &str = "kubernetes.default.svc";
/// How long a server may take to accept a connection.
const CONNECT_MAX: Duration = Duration::from_secs(3);
/// Interval between two checks of the server in use.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// How long a server may take to answer a check.
const CHECK_MAX: Duration = Duration::from_secs(2);
/// Number of failed checks after which another server is used.
const FAILURES_MAX: u32 = 2;

/// The known servers, and the one in use.
pub(crate) struct ServerPool {
    tls: RwLock<TlsConnector>,
    state: Mutex<PoolState>,
    /// Changes each time that a server refuses the credential of a probe.
    refused: watch::Sender<()>,
}

struct PoolState {
    /// `HOST:PORT` of each server.
    known: Vec<String>,
    /// Tried after the known ones: the server of `--join`, whose name may lead to a new address, and the last one that has
    /// said that it has moved.
    others: [Option<String>; 2],
    used: String,
    /// Cancelled when the server in use is given up.
    lost: CancellationToken,
    /// The last result of [`ServerPool::steady`].
    steady: CancellationToken,
}

impl ServerPool {
    /// `known` contains at least one address, `HOST:PORT`.
    pub(crate) fn new(known: Vec<String>, tls: ClientConfig) -> Arc<Self> {
        let used = known.first().cloned().unwrap_or_default();

        let state = PoolState {
            known,
            others: [None, None],
            used,
            lost: CancellationToken::new(),
            steady: CancellationToken::new(),
        };

        Arc::new(Self {
            tls: RwLock::new(connector(tls)),
            state: Mutex::new(state),
            refused: watch::Sender::new(()),
        })
    }

    /// Uses another client certificate for new connections.
    pub(crate) fn set_tls(&self, tls: ClientConfig) {
        *self.tls.write().expect("no panic while the lock is held") = connector(tls);
    }

    /// Closes all connections, so that new ones show the present certificate.
    pub(crate) fn reconnect(&self) {
        std::mem::take(&mut self.state().lost).cancel();
    }

    /// Returns when a server next refuses the client certificate, as it does after a revocation.
    pub(crate) async fn refused(&self) {
        self.refused
            .subscribe()
            .changed()
            .await
            .expect("the pool has the sender");
    }

    /// The server to which new connections lead.
    pub(crate) fn used(&self) -> String {
        self.state().used.clone()
    }

    /// Replaces the list of servers.
    pub(crate) fn set_known(&self, known: Vec<String>) {
        self.state().known = known;
    }

    /// The addresses to try after a restart: `known`, after the one in use if they lack it. A node behind NAT may reach no
    /// other.
    pub(crate) fn to_keep(&self, known: &[String]) -> Vec<String> {
        let used = Some(self.state().used.clone()).filter(|used| !known.contains(used));
        used.into_iter().chain(known.iter().cloned()).collect()
    }

    /// The known servers besides the one in use.
    pub(crate) fn unused(&self) -> Vec<String> {
        let state = self.state();

        state
            .known
            .iter()
            .filter(|known| **known != state.used)
            .cloned()
            .collect()
    }

    /// Returns what is cancelled when the server in use fails a check or is given up. The way to it may have changed then.
    pub(crate) fn steady(&self) -> CancellationToken {
        let mut state = self.state();
        state.steady = state.lost.child_token();
        state.steady.clone()
    }

    /// Keeps trying the server of `--join`, whatever the list of servers is.
    pub(crate) fn set_joined(&self, address: String) {
        self.state().others[0] = Some(address);
    }

    /// Also tries the addresses that servers report after they have moved, for as long as it is polled.
    pub(crate) async fn follow_moves(&self, mut moved: watch::Receiver<Option<SocketAddr>>) {
        while moved.changed().await.is_ok() {
            let address = moved.borrow_and_update().map(|address| address.to_string());
            self.state().others[1] = address;
        }
    }

    /// Connects to the server in use or, if it does not answer, to another one.
    ///
    /// # Errors
    /// No server answers. The error is that of the last one.
    pub(crate) async fn connect(&self) -> io::Result<ServerStream> {
        let mut last = io::Error::new(io::ErrorKind::NotFound, "no server is known");

        for address in self.in_order() {
            match self.dial(&address).await {
                Ok(stream) => return Ok(ServerStream::new(stream, self.adopt(&address))),
                Err(error) => last = error,
            }
        }

        Err(last)
    }

    /// Checks the server in use for as long as it is polled, and gives it up if it does not answer.
    pub(crate) async fn check(&self) {
        let mut failures = 0;
        let mut probe = None;

        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let used = self.state().used.clone();

            if self.is_ready(&used, &mut probe).await
                || (failures + 1 >= FAILURES_MAX && self.leave(&used).await)
            {
                failures = 0;
                continue;
            }

            failures += 1;
            self.state().steady.cancel();

            if failures == FAILURES_MAX {
                let fix = "if the servers have other addresses now and cannot reach this node, start it with --join and one of them";
                tracing::warn!(server = used, fix, "no server of the cluster is ready, retrying");
            }
        }
    }

    /// Closes all connections to a server, and uses the first other one that is ready. Without one, the next connection
    /// tries all of them.
    async fn leave(&self, failed: &str) -> bool {
        for address in self.in_order().into_iter().filter(|address| address != failed) {
            if self.is_ready(&address, &mut None).await {
                self.adopt(&address);
                return true;
            }
        }

        std::mem::take(&mut self.state().lost).cancel();
        false
    }

    /// Whether a server says that it is ready. `probe` keeps the connection for the next time.
    pub(crate) async fn is_ready(&self, address: &str, probe: &mut ProbeConnection) -> bool {
        self.probe(address, probe).await == ProbeResponse::Ready
    }

    /// Whether a server may still be creating its first objects. Until its roles exist, it forbids the question.
    pub(crate) async fn may_be_starting(&self, address: &str) -> bool {
        let answer = tokio::time::timeout(CHECK_MAX, self.ask(address, &mut None)).await;
        !matches!(answer, Ok(Ok(status)) if status != StatusCode::FORBIDDEN && !status.is_server_error())
    }

    /// Asks a server whether it is ready. `probe` keeps the connection for the next time.
    pub(crate) async fn probe(&self, address: &str, probe: &mut ProbeConnection) -> ProbeResponse {
        match tokio::time::timeout(CHECK_MAX, self.ask(address, probe)).await {
            // A server without anonymous access may refuse the request, but it is there.
            Ok(Ok(status)) if status < StatusCode::INTERNAL_SERVER_ERROR => ProbeResponse::Ready,
            Ok(Err(ProbeError::Connect(error))) if is_silence(&error) => ProbeResponse::Silent,
            Ok(_) => ProbeResponse::Unready,
            Err(_) => ProbeResponse::Silent,
        }
    }

    /// The probe does not use reqwest, so that it connects as all requests do, with the current certificate.
    async fn ask(&self, address: &str, probe: &mut ProbeConnection) -> Result<StatusCode, ProbeError> {
        let mut sender = match probe
            .take()
            .filter(|(known, sender)| known == address && !sender.is_closed())
        {
            Some((_, sender)) => sender,
            None => Http1Client::open(self.dial(address).await?).await?.sender,
        };

        let request = Request::get("/readyz").header(http::header::HOST, SERVER_NAME);
        sender.ready().await?;
        let answer = sender.send_request(request.body(Body::empty())?).await?;
        let status = answer.status();

        // The next probe needs a new connection, which may show a new certificate.
        if status == StatusCode::UNAUTHORIZED {
            self.refused.send_replace(());
            return Ok(status);
        }

        // The connection can be used again after the body was read.
        let _ = http_body_util::BodyExt::collect(answer.into_body()).await?;
        *probe = Some((address.to_owned(), sender));
        Ok(status)
    }

    async fn dial(&self, address: &str) -> io::Result<TlsStream<TcpStream>> {
        let tls = self.tls.read().expect("no panic while the lock is held").clone();

        let dialing = async {
            let tcp = dialer::connect(address).await?;

            tls.connect(ServerName::try_from(SERVER_NAME).expect("a valid name"), tcp)
                .await
        };

        match tokio::time::timeout(CONNECT_MAX, dialing).await {
            Ok(result) => result,
            Err(_) => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{address} does not answer within {CONNECT_MAX:?}"),
            )),
        }
    }

    /// The server in use, then the others.
    fn in_order(&self) -> Vec<String> {
        let state = self.state();

        let unlisted = state
            .others
            .iter()
            .flatten()
            .filter(|address| !state.known.contains(address));

        let others = state
            .known
            .iter()
            .chain(unlisted)
            .filter(|address| **address != state.used);

        std::iter::once(&state.used).chain(others).cloned().collect()
    }

    /// Makes a server the one in use. Returns what is cancelled when it is given up.
    fn adopt(&self, address: &str) -> CancellationToken {
        let mut state = self.state();

        if state.used != address {
            tracing::info!(
                server = address,
                before = state.used,
                "using another server of the cluster"
            );

            address.clone_into(&mut state.used);
            std::mem::take(&mut state.lost).cancel();
        }

        state.lost.clone()
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().expect("no panic while the lock is held")
    }
}

/// The connection of a probe, with the address of its server.
pub(crate) type ProbeConnection = Option<(String, Http1Sender)>;

/// What a server answers to a probe, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeResponse {
    /// The server answers with a status below 500. A refusal counts too, because anonymous access may be disabled.
    Ready,
    /// It refuses connections or requests, for example while it starts or stops.
    Unready,
    /// It does not answer: its process hangs, or its host cannot be reached.
    Silent,
}

/// Why a server has not responded to a probe.
#[derive(Debug, thiserror::Error)]
enum ProbeError {
    #[error("cannot connect")]
    Connect(#[from] io::Error),
    #[error("cannot encode the request")]
    Encode(#[from] http::Error),
    #[error("the request failed")]
    Exchange(#[from] hyper::Error),
}

/// Whether an error means that the host of the server cannot be reached.
fn is_silence(error: &io::Error) -> bool {
    use io::ErrorKind::{HostUnreachable, NetworkUnreachable, TimedOut};
    matches!(error.kind(), HostUnreachable | NetworkUnreachable | TimedOut)
}

fn connector(tls: ClientConfig) -> TlsConnector {
    TlsConnector::from(Arc::new(tls))
}

/// A connection that fails when its server is given up.
pub(crate) struct ServerStream {
    inner: TlsStream<TcpStream>,
    lost: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl ServerStream {
    fn new(inner: TlsStream<TcpStream>, lost: CancellationToken) -> Self {
        Self {
            inner,
            lost: Box::pin(lost.cancelled_owned()),
        }
    }

    /// The address that this host sends from.
    pub(crate) fn source(&self) -> io::Result<std::net::IpAddr> {
        Ok(self.inner.get_ref().0.local_addr()?.ip().to_canonical())
    }

    fn poll_lost(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        ready!(self.lost.as_mut().poll(context));

        // The future must not be polled again after it has ended.
        self.lost = Box::pin(cancelled().cancelled_owned());

        Poll::Ready(io::Error::new(
            io::ErrorKind::ConnectionReset,
            "the connection was closed because the server failed",
        ))
    }
}

fn cancelled() -> CancellationToken {
    let token = CancellationToken::new();
    token.cancel();
    token
}

impl Connection for ServerStream {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

impl AsyncRead for ServerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(error) = self.poll_lost(context) {
            return Poll::Ready(Err(error));
        }

        Pin::new(&mut self.inner).poll_read(context, buffer)
    }
}

impl AsyncWrite for ServerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if let Poll::Ready(error) = self.poll_lost(context) {
            return Poll::Ready(Err(error));
        }

        Pin::new(&mut self.inner).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}

/// `HOST:PORT` of each server.
pub(crate) fn addresses(endpoints: &Endpoints) -> Vec<String> {
    let subsets = endpoints.subsets.iter().flatten();

    let pairs =
        subsets.filter_map(|subset| Some((subset.ports.as_ref()?.first()?.port, subset.addresses.as_ref()?)));

    let address = |port: i32, host: &str| match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    };

    pairs
        .flat_map(|(port, hosts)| hosts.iter().map(move |host| address(port, &host.ip)))
        .collect()
}
