//! HTTP on one connection. A response may last as long as it likes; the time without any request is limited.
//!
//! hyper's own timer is not used: it covers neither HTTP/2 nor the time before the version is known.

use std::convert::Infallible;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use http::{Request, Response};
use http_body::{Body, Frame, SizeHint};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::connections::{BusyGuard, ConnectionActivity, TrackedConnection};
use crate::heads::MeteredStream;

/// The end of the last response can still be in the buffers of an idle connection. It stays open while some of it is
/// written in each such period, for this number of periods at most.
const LINGER: Duration = Duration::from_secs(30);
const LINGERS_MAX: usize = 20;
/// Number of requests that a client may cancel before their response within one period. The limit of concurrent streams
/// does not slow a client that resets each stream at once (CVE-2023-44487).
const RESETS_MAX: u32 = 2000;
const RESETS_PERIOD: Duration = Duration::from_secs(10);

/// HTTP/1 allows one header for each this many bytes of the head's limit, up to this number. hyper allocates a table of that
/// length for each request, and its own limit is 100.
const HEADER_BYTES: usize = 64;
const HEADERS_MAX: usize = 4096;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The limits of one connection.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Time until the head of the first request is complete.
    pub first_head: Duration,
    /// Time from the end of the last response until the head of the next request is complete.
    pub idle: Duration,
    /// Size of a request line with its headers in HTTP/1.
    pub head_bytes: usize,
    /// Size of the headers of a request in HTTP/2.
    pub http2_head_bytes: u32,
    /// Number of concurrent requests in HTTP/2.
    pub streams: u32,
}

impl ConnectionLimits {
    fn headers(self) -> usize {
        (self.head_bytes / HEADER_BYTES).min(HEADERS_MAX)
    }
}

/// Serves HTTP/1 or HTTP/2, as the client chooses. After `stop`, it returns once the requests in progress are answered.
pub async fn serve<S, F, B>(
    stream: S,
    connection: &TrackedConnection,
    limits: ConnectionLimits,
    stop: &CancellationToken,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    serve_with(
        auto::Builder::new(TokioExecutor::new()),
        stream,
        connection,
        limits,
        stop,
        answer,
    )
    .await;
}

/// Like [`serve`], with further options of the protocols.
pub async fn serve_with<S, F, B>(
    mut builder: auto::Builder<TokioExecutor>,
    stream: S,
    connection: &TrackedConnection,
    limits: ConnectionLimits,
    stop: &CancellationToken,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    let requests = RequestCounter::of(connection);

    let stream = MeteredStream::new(
        stream,
        connection,
        limits.head_bytes.max(limits.http2_head_bytes as usize),
    );

    builder
        .http1()
        .max_buf_size(limits.head_bytes)
        .max_headers(limits.headers());

    builder
        .http2()
        .max_concurrent_streams(limits.streams)
        .max_header_list_size(limits.http2_head_bytes);

    let service = service_fn(move |request| requests.count(answer(request)));
    let serving = pin!(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));

    supervise(
        serving,
        |serving| serving.graceful_shutdown(),
        connection.activity(),
        limits,
        stop,
    )
    .await;
}

/// Like [`serve`], for HTTP/1 only.
pub async fn serve_http1<S, F, B>(
    stream: S,
    connection: &TrackedConnection,
    limits: ConnectionLimits,
    stop: &CancellationToken,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    F: Future<Output = Response<B>> + Send + 'static,
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin + Send + 'static,
{
    let mut builder = http1::Builder::new();
    let requests = RequestCounter::of(connection);
    let stream = MeteredStream::new(stream, connection, limits.head_bytes);

    builder
        .max_buf_size(limits.head_bytes)
        .max_headers(limits.headers());

    let service = service_fn(move |request| requests.count(answer(request)));

    let serving = pin!(
        builder
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades()
    );

    supervise(
        serving,
        |serving| serving.graceful_shutdown(),
        connection.activity(),
        limits,
        stop,
    )
    .await;
}

async fn supervise<C: Future<Output = Result<(), E>>, E: std::fmt::Display>(
    mut serving: Pin<&mut C>,
    shut_down: fn(Pin<&mut C>),
    activity: &ConnectionActivity,
    limits: ConnectionLimits,
    stop: &CancellationToken,
) {
    // The set polls these only after they were woken. Each takes a lock, and that of `stop` belongs to all connections.
    let mut interruption = [async {
        tokio::select! {
            biased;
            () = activity.closing.cancelled() => false,
            () = activity.draining.cancelled() => true,
            () = stop.cancelled() => true,
            was_used = idleness(activity, limits) => was_used,
        }
    }]
    .into_iter()
    .collect::<FuturesUnordered<_>>();

    let ending = async {
        tokio::select! {
            biased;
            ended = serving.as_mut() => return Some(ended),
            is_graceful = interruption.next() => if is_graceful != Some(true) { return None },
        }

        shut_down(serving.as_mut());

        tokio::select! {
            ended = serving => Some(ended),
            _ = Box::pin(activity.closing.run_until_cancelled(lingering(activity))) => None,
        }
    };

    match ending.await {
        // If the stream is still open, a tunnel has taken it over.
        Some(Ok(())) => activity.stay_busy(),
        Some(Err(error)) => tracing::debug!(%error, "connection failed"),
        None => tracing::debug!("closed a connection that was silent, expired or over a limit"),
    }
}

/// Waits until the connection has been without a request for too long. Returns whether it ever had one.
async fn idleness(activity: &ConnectionActivity, limits: ConnectionLimits) -> bool {
    sleep(limits.first_head).await;

    loop {
        match (activity.is_busy(), activity.used()) {
            (true, _) => sleep(limits.idle).await,
            (false, None) => return false,
            (false, Some(used)) if used.elapsed() >= limits.idle => return true,
            (false, Some(used)) => sleep_until(used + limits.idle).await,
        }
    }
}

/// Waits until a connection that accepts no more requests has had enough time to send its last response.
async fn lingering(activity: &ConnectionActivity) {
    let mut periods = 0;

    while periods < LINGERS_MAX {
        let was_busy = activity.is_busy();
        sleep(LINGER).await;
        let has_written = activity.has_written.swap(false, Relaxed);

        if !was_busy && !activity.is_busy() {
            periods += if has_written { 1 } else { LINGERS_MAX };
        }
    }
}

/// Counts the requests of a connection.
struct RequestCounter {
    connection: TrackedConnection,
    /// The beginning of the period, and the number of requests that were cancelled in it.
    resets: Mutex<(Instant, u32)>,
}

/// A request without a response so far. Dropping it counts as a reset.
struct ResetGuard(Option<Arc<RequestCounter>>);

/// A response body that keeps its connection busy.
struct BusyBody<B> {
    body: B,
    _busy: BusyGuard,
}

impl RequestCounter {
    fn of(connection: &TrackedConnection) -> Arc<Self> {
        Arc::new(Self {
            connection: connection.clone(),
            resets: Mutex::new((Instant::now(), 0)),
        })
    }

    fn count<F: Future<Output = Response<B>>, B>(
        self: &Arc<Self>,
        answer: F,
    ) -> impl Future<Output = Result<Response<BusyBody<B>>, Infallible>> + use<F, B> {
        let busy = self.connection.busy();
        let mut unanswered = ResetGuard(Some(self.clone()));

        answer.map(move |response| {
            unanswered.dismiss();
            Ok(response.map(|body| BusyBody { body, _busy: busy }))
        })
    }
}

impl ResetGuard {
    fn dismiss(&mut self) {
        self.0 = None;
    }
}

impl Drop for ResetGuard {
    fn drop(&mut self) {
        let Some(requests) = &self.0 else { return };
        let mut resets = requests.resets.lock();

        if resets.0.elapsed() >= RESETS_PERIOD {
            *resets = (Instant::now(), 0);
        }

        resets.1 += 1;

        if resets.1 > RESETS_MAX {
            requests.connection.activity().close();
        }
    }
}

impl<B: Body + Unpin> Body for BusyBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
