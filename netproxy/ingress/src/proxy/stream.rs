//! Wrappers of byte streams: one repeats what was read ahead, and one decides when the connection of a client ends.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

use super::memory::BufferMeter;

/// A connection without a byte in either direction is closed after this time, or twice this time at the latest.
const SILENCE_SECONDS: u32 = 600;
/// A client that has closed its sending side looks like one that has left. Its response may pause for this time.
const HALF_CLOSED_MAX: Duration = Duration::from_secs(5);
/// A socket with unread bytes is reset when it is closed, and the client can lose the response. So the rest of a refused upload
/// or head is discarded, until it pauses or for the second time at most.
const DISCARDING_MAX: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(30)];

pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> ByteStream for T {}

/// A stream that begins with bytes that were read before.
pub struct ReplayedStream<S> {
    ahead: Bytes,
    stream: S,
}

/// What the requests of a connection tell its stream.
#[derive(Default)]
pub struct StreamState {
    is_answering: AtomicBool,
    /// Whether a request of HTTP/1 has a body that was not read to its end.
    pub may_have_unread: AtomicBool,
    pub is_http2: AtomicBool,
    pub meter: BufferMeter,
    /// Applies if it is above the usual limit.
    pub silence_seconds: AtomicU32,
}

/// Marks a response of HTTP/1 as incomplete until it is dropped.
pub struct ResponseGuard(Arc<StreamState>);

pub struct ClientStream {
    stream: Box<dyn ByteStream>,
    state: Arc<StreamState>,
    check: Pin<Box<Sleep>>,
    has_moved: bool,
    has_unflushed: bool,
    half_closed: Option<Pin<Box<Sleep>>>,
    discarding_until: Option<Instant>,
}

impl StreamState {
    pub fn answering(self: &Arc<Self>, has_body: bool) -> ResponseGuard {
        self.is_answering.store(true, Relaxed);
        self.may_have_unread.store(has_body, Relaxed);
        ResponseGuard(self.clone())
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        self.0.is_answering.store(false, Relaxed);
    }
}

impl ClientStream {
    pub fn new(stream: Box<dyn ByteStream>, state: Arc<StreamState>) -> Self {
        let check = Box::pin(sleep(Duration::from_secs(SILENCE_SECONDS.into())));

        Self {
            stream,
            state,
            check,
            has_moved: true,
            has_unflushed: false,
            half_closed: None,
            discarding_until: None,
        }
    }

    /// Fails when the connection has been silent for too long, whichever protocol it carries.
    fn watch<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.has_moved |= polled.is_ready();

        while polled.is_pending() && self.check.as_mut().poll(context).is_ready() {
            if !std::mem::take(&mut self.has_moved) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }

            let seconds = self.state.silence_seconds.load(Relaxed).max(SILENCE_SECONDS);

            self.check
                .as_mut()
                .reset(Instant::now() + Duration::from_secs(seconds.into()));
        }

        polled
    }

    fn is_answering(&self) -> bool {
        self.has_unflushed || self.state.is_answering.load(Relaxed)
    }
}

impl AsyncRead for ClientStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        let polled = Pin::new(&mut self.stream).poll_read(context, buffer);
        ready!(self.watch(context, polled))?;

        if buffer.remaining() == room && self.is_answering() {
            ready!(
                self.half_closed
                    .get_or_insert_with(|| Box::pin(sleep(HALF_CLOSED_MAX)))
                    .as_mut()
                    .poll(context)
            );
        }

        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        self.has_unflushed = true;

        if let (Poll::Ready(_), Some(timer)) = (&polled, &mut self.half_closed) {
            timer.as_mut().reset(Instant::now() + HALF_CLOSED_MAX);
        }

        self.watch(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);

        if flushed.is_pending() {
            return self.watch(context, flushed);
        }

        self.has_unflushed = false;

        if !self.is_answering() && self.half_closed.take().is_some() {
            context.waker().wake_by_ref();
        }

        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.discarding_until.is_none() {
            let polled = Pin::new(&mut self.stream).poll_shutdown(context);
            ready!(self.watch(context, polled))?;

            if !self.state.may_have_unread.load(Relaxed) && !self.state.meter.has_long_head() {
                return Poll::Ready(Ok(()));
            }

            self.check.as_mut().reset(Instant::now() + DISCARDING_MAX[0]);
        }

        let end = *self
            .discarding_until
            .get_or_insert(Instant::now() + DISCARDING_MAX[1]);

        let mut room = [0; 16 << 10];

        while self.check.as_mut().poll(context).is_pending() && Instant::now() < end {
            let mut buffer = ReadBuf::new(&mut room);

            if ready!(Pin::new(&mut self.stream).poll_read(context, &mut buffer)).is_err()
                || buffer.filled().is_empty()
            {
                break;
            }

            self.check
                .as_mut()
                .reset(end.min(Instant::now() + DISCARDING_MAX[0]));
        }

        Poll::Ready(Ok(()))
    }
}

impl<S> ReplayedStream<S> {
    pub fn new(ahead: Bytes, stream: S) -> Self {
        Self { ahead, stream }
    }
}

impl<S: ByteStream> AsyncRead for ReplayedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.ahead.is_empty() {
            return Pin::new(&mut self.stream).poll_read(context, buffer);
        }

        let count = self.ahead.len().min(buffer.remaining());
        buffer.put_slice(&self.ahead.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: ByteStream> AsyncWrite for ReplayedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
