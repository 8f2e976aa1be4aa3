//! The bodies of requests and responses that pass through the proxy. They are never collected.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use netproxy::shares::CapacityHold;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, Sleep};
use tokio_util::sync::WaitForCancellationFutureOwned;

use super::memory::{self, UnreadBodyGuard};
use super::stream::StreamState;

/// Number of frames by which a mirror may lag before it loses the request.
const MIRRORED_FRAMES_MAX: usize = 32;

pub type PolledFrame = Poll<Option<io::Result<Frame<Bytes>>>>;

pub enum ProxyBody {
    Whole(Bytes),
    Received(Incoming),
    Streamed(Box<dyn FrameSource>),
}

/// A source of frames.
pub trait FrameSource: Send {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame;

    /// The bytes that are still to come, if that is known.
    fn remaining(&self) -> Option<u64>;
}

/// The body of a request, on its way to a backend.
pub struct RequestUpload {
    body: ProxyBody,
    allowed_bytes: u64,
    progress: Arc<UploadProgress>,
    /// `None` marks the end, so that a mirror never takes a part of the body for the whole.
    mirrors: Vec<(mpsc::Sender<Option<Bytes>>, CapacityHold)>,
}

/// The body of a request, which tells its connection how far it has been read.
struct InboundBody {
    body: ProxyBody,
    stream: Arc<StreamState>,
    unread: Option<UnreadBodyGuard>,
}

/// The body of a response. Its frames count until the client has read them.
struct OutboundBody {
    body: ProxyBody,
    hold: CapacityHold,
    eviction: Pin<Box<WaitForCancellationFutureOwned>>,
}

/// The state of an upload, and the time of its last frame.
pub struct UploadProgress(Mutex<(UploadState, Instant)>);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum UploadState {
    Running,
    Complete,
    TooLarge,
    /// The client has left, or has sent a malformed body.
    Broken,
}

struct BodyWithGuard<T>(ProxyBody, Option<T>);

struct MirroredBody(mpsc::Receiver<Option<Bytes>>, Option<u64>);

struct TimeoutBody {
    body: ProxyBody,
    pause_max: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

impl Default for ProxyBody {
    fn default() -> Self {
        Self::Whole(Bytes::new())
    }
}

impl ProxyBody {
    fn is_complete(&self) -> bool {
        matches!(self, Self::Whole(_)) || self.is_end_stream()
    }

    pub fn arriving(body: Incoming, stream: &Arc<StreamState>) -> Self {
        match stream.meter.took_head(!body.is_end_stream()) {
            None => Self::default(),
            unread => Self::Streamed(Box::new(InboundBody {
                body: Self::Received(body),
                stream: stream.clone(),
                unread,
            })),
        }
    }

    /// Makes the body count against a holder, and fail when that is evicted.
    pub fn leaving(self, hold: &CapacityHold) -> Self {
        match self {
            body if body.is_end_stream() => body,
            Self::Whole(bytes) => {
                hold.set_stalled(true);
                Self::Whole(memory::charged(bytes, hold))
            }
            body => {
                let eviction = Box::pin(hold.eviction().clone().cancelled_owned());

                Self::Streamed(Box::new(OutboundBody {
                    body,
                    hold: hold.clone(),
                    eviction,
                }))
            }
        }
    }

    /// Keeps a value until the body has ended.
    pub fn holding(self, held: impl Send + 'static) -> Self {
        if self.is_complete() {
            self
        } else {
            Self::Streamed(Box::new(BodyWithGuard(self, Some(held))))
        }
    }

    /// Makes the body fail if its sender pauses for too long.
    pub fn timed(self, pause_max: Option<Duration>) -> Self {
        match pause_max.filter(|_| !self.is_complete()) {
            Some(pause_max) => Self::Streamed(Box::new(TimeoutBody {
                body: self,
                pause_max,
                timer: None,
            })),
            None => self,
        }
    }
}

impl FrameSource for ProxyBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        match self {
            Self::Whole(bytes) => {
                Poll::Ready((!bytes.is_empty()).then(|| Ok(Frame::data(std::mem::take(bytes)))))
            }
            Self::Received(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            Self::Streamed(frames) => frames.poll_next(context),
        }
    }

    fn remaining(&self) -> Option<u64> {
        match self {
            Self::Whole(bytes) => Some(bytes.len() as u64),
            Self::Received(body) => body.size_hint().exact(),
            Self::Streamed(frames) => frames.remaining(),
        }
    }
}

impl http_body::Body for ProxyBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        self.poll_next(context)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Received(body) => body.is_end_stream(),
            Self::Streamed(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        self.remaining().map(SizeHint::with_exact).unwrap_or_default()
    }
}

impl RequestUpload {
    pub fn new(body: ProxyBody, bytes_max: Option<u64>) -> Self {
        let progress = Arc::new(UploadProgress(Mutex::new((UploadState::Running, Instant::now()))));

        Self {
            body,
            allowed_bytes: bytes_max.unwrap_or(u64::MAX),
            progress,
            mirrors: Vec::new(),
        }
    }

    pub fn progress(&self) -> Arc<UploadProgress> {
        self.progress.clone()
    }

    /// Returns a copy that never slows the original.
    pub fn mirror(&mut self, hold: &CapacityHold) -> ProxyBody {
        let (sender, receiver) = mpsc::channel(MIRRORED_FRAMES_MAX);
        self.mirrors.push((sender, hold.clone()));
        ProxyBody::Streamed(Box::new(MirroredBody(receiver, self.remaining())))
    }
}

impl FrameSource for RequestUpload {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let frame = ready!(self.body.poll_next(context));
        let data = frame.as_ref().and_then(|frame| frame.as_ref().ok()?.data_ref());
        let allowed = self.allowed_bytes.checked_sub(data.map_or(0, Bytes::len) as u64);

        let state = match &frame {
            _ if allowed.is_none() => UploadState::TooLarge,
            Some(Err(_)) => UploadState::Broken,
            _ if data.is_none() || self.body.remaining() == Some(0) => UploadState::Complete,
            _ => UploadState::Running,
        };

        *self.progress.0.lock() = (state, Instant::now());

        let Some(allowed) = allowed else {
            return Poll::Ready(Some(Err(io::ErrorKind::FileTooLarge.into())));
        };

        self.allowed_bytes = allowed;

        self.mirrors.retain(|(mirror, hold)| {
            let copy = data.map(|data| Some(memory::charged(data.clone(), hold)));

            let mut messages = copy
                .into_iter()
                .chain((state == UploadState::Complete).then_some(None));

            messages.all(|message| mirror.try_send(message).is_ok())
        });

        Poll::Ready(frame)
    }

    fn remaining(&self) -> Option<u64> {
        self.body.remaining()
    }
}

impl FrameSource for InboundBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let polled = self.body.poll_next(context);

        let has_ended = match &polled {
            Poll::Ready(Some(Ok(frame))) => frame.is_trailers() || self.body.is_end_stream(),
            Poll::Ready(None) => true,
            _ => false,
        };

        if has_ended && self.unread.is_some() {
            self.stream.may_have_unread.store(false, Relaxed);
        }

        // A body that waits for the client has nothing in the buffers.
        if (has_ended || polled.is_pending()) && self.unread.take().is_some() {
            self.unread = (!has_ended).then(|| self.stream.meter.unread());
        }

        polled
    }

    fn remaining(&self) -> Option<u64> {
        self.body.remaining()
    }
}

impl FrameSource for OutboundBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        self.hold.set_stalled(false);
        let polled = self.body.poll_next(context)?;
        let polled = polled.map(|frame| Some(Ok(frame?.map_data(|data| memory::charged(data, &self.hold)))));

        // After a frame, the server polls again only when the client reads.
        self.hold.set_stalled(polled.is_ready());

        match self.eviction.as_mut().poll(context) {
            Poll::Ready(()) => Poll::Ready(Some(Err(io::ErrorKind::OutOfMemory.into()))),
            Poll::Pending => polled,
        }
    }

    fn remaining(&self) -> Option<u64> {
        self.body.remaining()
    }
}

impl UploadProgress {
    pub fn get(&self) -> (UploadState, Instant) {
        *self.0.lock()
    }
}

impl<T: Send> FrameSource for BodyWithGuard<T> {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let frame = ready!(self.0.poll_next(context));
        self.1.take_if(|_| frame.is_none());
        Poll::Ready(frame)
    }

    fn remaining(&self) -> Option<u64> {
        self.0.remaining()
    }
}

impl FrameSource for MirroredBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let data = ready!(self.0.poll_recv(context)).ok_or(io::Error::from(io::ErrorKind::BrokenPipe))?;

        self.1 = self
            .1
            .map(|bytes| bytes.saturating_sub(data.as_ref().map_or(0, Bytes::len) as u64));

        Poll::Ready(data.map(|data| Ok(Frame::data(data))))
    }

    fn remaining(&self) -> Option<u64> {
        self.1
    }
}

impl FrameSource for TimeoutBody {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        if let polled @ Poll::Ready(_) = self.body.poll_next(context) {
            self.timer = None;
            return polled;
        }

        ready!(
            self.timer
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(self.pause_max)))
                .as_mut()
                .poll(context)
        );

        Poll::Ready(Some(Err(io::ErrorKind::TimedOut.into())))
    }

    fn remaining(&self) -> Option<u64> {
        self.body.remaining()
    }
}
