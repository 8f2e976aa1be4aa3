//! Measures request heads while they arrive. hyper buffers a head before anything else sees it, so a limit that suits one user with
//! many groups would let thousands of connections hold a megabyte each. Only a few connections may therefore exceed
//! [`LARGE_BYTES`].

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::TrackedConnection;

/// Size of a head that every connection may send. A request line of the longest URL fits.
const LARGE_BYTES: usize = 72 << 10;
/// After this many bytes of heads in HTTP/2, the requests run before more is read. Compression makes a head up to a hundred times
/// as large in memory, and h2 decodes all heads that have arrived before it passes on the first.
const BURST_BYTES: usize = 16 << 10;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The types of the frames that contain a head, and the size of what precedes the content of a frame.
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const FRAME_START_BYTES: usize = 9;

/// The decrypted stream of a connection.
pub(crate) struct MeteredStream<S> {
    stream: S,
    connection: TrackedConnection,
    /// `None` if no head can be large.
    meter: Option<HeadMeter>,
    is_counted: bool,
}

#[derive(Default)]
struct HeadMeter {
    position: StreamPosition,
    /// The size of the latest head so far.
    head_bytes: usize,
    burst_bytes: usize,
}

enum StreamPosition {
    /// This many bytes have been those with which HTTP/2 begins.
    Preface(usize),
    /// With the end of the response before the present head.
    Http1(Option<tokio::time::Instant>),
    FrameStart([u8; FRAME_START_BYTES], usize),
    /// This many bytes of a frame's content follow.
    Content(usize),
}

impl Default for StreamPosition {
    fn default() -> Self {
        Self::Preface(0)
    }
}

impl<S> MeteredStream<S> {
    /// `bytes_max` is the size of the largest head that the listener accepts.
    pub(crate) fn new(stream: S, connection: &TrackedConnection, bytes_max: usize) -> Self {
        let meter = (bytes_max > LARGE_BYTES).then(HeadMeter::default);

        Self {
            stream,
            connection: connection.clone(),
            meter,
            is_counted: false,
        }
    }
}

impl HeadMeter {
    fn read(&mut self, mut bytes: &[u8], connection: &TrackedConnection) {
        while let Some((&first, rest)) = bytes.split_first() {
            match &mut self.position {
                StreamPosition::Preface(at) if PREFACE[*at] != first => {
                    self.position = StreamPosition::Http1(None)
                }
                StreamPosition::Preface(at) if *at + 1 < PREFACE.len() => {
                    *at += 1;
                    bytes = rest;
                }
                StreamPosition::Preface(_) => {
                    self.position = StreamPosition::Content(0);
                    bytes = rest;
                }
                // What arrives during a request is its body, or belongs to a tunnel.
                StreamPosition::Http1(used) => {
                    let activity = connection.activity();

                    let earlier = if *used == activity.used() {
                        self.head_bytes
                    } else {
                        0
                    };

                    self.head_bytes = if activity.is_busy() {
                        0
                    } else {
                        earlier + bytes.len()
                    };

                    *used = activity.used();
                    return;
                }
                StreamPosition::Content(0) => {
                    self.position = StreamPosition::FrameStart([0; FRAME_START_BYTES], 0)
                }
                StreamPosition::Content(left) => {
                    let skipped = bytes.len().min(*left);
                    *left -= skipped;
                    bytes = &bytes[skipped..];
                }
                StreamPosition::FrameStart(start, at) => {
                    start[*at] = first;
                    bytes = rest;
                    *at += 1;

                    if *at == FRAME_START_BYTES {
                        let [high, middle, low, kind, ..] = *start;
                        self.begin_frame(kind, u32::from_be_bytes([0, high, middle, low]) as usize);
                    }
                }
            }
        }
    }

    fn begin_frame(&mut self, kind: u8, bytes: usize) {
        self.position = StreamPosition::Content(bytes);

        if kind == HEADERS && self.head_bytes <= LARGE_BYTES {
            self.head_bytes = 0;
        }

        if kind == HEADERS || kind == CONTINUATION {
            self.head_bytes = self.head_bytes.saturating_add(bytes);
            self.burst_bytes += bytes;
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for MeteredStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let Self {
            stream,
            connection,
            meter,
            is_counted,
        } = self.get_mut();

        let Some(meter) = meter else {
            return Pin::new(stream).poll_read(context, buffer);
        };

        if meter.burst_bytes > BURST_BYTES {
            meter.burst_bytes = 0;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }

        let before = buffer.filled().len();
        ready!(Pin::new(stream).poll_read(context, buffer))?;
        meter.read(&buffer.filled()[before..], connection);

        if meter.head_bytes > LARGE_BYTES && !std::mem::replace(is_counted, true) {
            connection.has_large_head();
        }

        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for MeteredStream<S> {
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
