//! HTTP/1.1 to a backend. It runs in the task of the client's request, and it reads a response also after the backend has stopped
//! reading the request. The client of hyper does neither.
//!
//! *Invariant:* a connection is used again only if both messages were complete and unambiguous, no further byte has arrived, and
//! nothing suggests that one will: a backend that ignores a body takes it for a request, and answers that later.
//! The headers that frame a request are written here, and never copied from the client.

mod response;

use std::io::{self, Write as _};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf as _, Bytes, BytesMut};
use http::header::{CONTENT_LENGTH, TRANSFER_ENCODING};
use http::request::Parts;
use http::{Method, Response, StatusCode};
use http_body::Body as _;
use netproxy::shares::{CapacityHold, MemoryCharge};
use tokio::io::AsyncWrite as _;

use super::backend_stream::BackendStream;
use super::body::{FrameSource, PolledFrame, ProxyBody};
use super::stream::{ByteStream, ReplayedStream};
use response::{BodyFraming, DecodedFrame};
pub use response::{HEAD_BYTES_MAX, decode_response};

/// The room for one read of a head, and of a body that arrives quickly.
const READ_BYTES: [usize; 2] = [8 << 10, 64 << 10];

/// A connection, and the state of its current request.
pub struct Http1Connection {
    stream: Box<dyn BackendStream>,
    input: BytesMut,
    output: Vec<u8>,
    written: usize,
    /// The rest of the request's body, and its length unless it is sent in chunks.
    upload: Option<(ProxyBody, Option<u64>)>,
    needs_flush: bool,
    framing: BodyFraming,
    is_reusable: bool,
    /// The room for the next read of a body.
    room: usize,
    /// The largest capacity of `input`, whose allocation stays.
    input_peak: usize,
    charge: Option<MemoryCharge>,
}

/// The body of a response, and what takes its connection back.
struct Http1ResponseBody<F>(Option<(Box<Http1Connection>, F)>);

impl Http1Connection {
    pub fn new(stream: Box<dyn BackendStream>) -> Box<Self> {
        let (input, output) = Default::default();

        Box::new(Self {
            stream,
            input,
            output,
            written: 0,
            upload: None,
            needs_flush: false,
            framing: BodyFraming::Length(0),
            is_reusable: true,
            room: READ_BYTES[0],
            input_peak: 0,
            charge: None,
        })
    }

    /// Whether the backend has neither closed an unused connection nor sent anything.
    pub fn is_quiet(&mut self) -> bool {
        self.stream.is_quiet()
    }

    /// Sends a request, and returns the head of the final response. The upload continues while the response is read.
    pub async fn send(
        &mut self,
        head: &Parts,
        body: ProxyBody,
        hold: &CapacityHold,
    ) -> io::Result<Response<()>> {
        self.charge = Some(hold.charge(0));
        self.begin(head, body)?;
        let has_body = self.upload.is_some();
        let mut examined = 0_usize;
        let mut has_begun = false;

        let found = std::future::poll_fn(|context| {
            if !std::mem::replace(&mut has_begun, true) {
                self.advance_upload(context)?;
            }

            loop {
                self.is_reusable &= !self.input.starts_with(b"\r") && !self.input.starts_with(b"\n");
                let is_due = response::may_end_head(&self.input, examined);

                match if is_due {
                    response::head(&mut self.input)?
                } else {
                    None
                } {
                    Some(found)
                        if found.status().is_informational()
                            && found.status() != StatusCode::SWITCHING_PROTOCOLS =>
                    {
                        examined = 0
                    }
                    Some(found) => return Poll::Ready(io::Result::Ok(found)),
                    None => {
                        examined = self.input.len();

                        // Bytes that arrive before the end of the request are read first, so that they show as early.
                        let filled = self.poll_fill(context, READ_BYTES[0]);

                        if filled.is_pending() {
                            self.advance_upload(context)?;
                        }

                        if ready!(filled)? == 0 {
                            return Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into()));
                        }
                    }
                }
            }
        })
        .await?;

        let (framing, is_persistent) = response::framing(&head.method, &found)?;
        let expects_body = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);
        let may_ignore_body = has_body && !(expects_body && found.status().is_success());
        let is_early = self.upload.is_some() || self.needs_flush;
        self.is_reusable &= is_persistent && !may_ignore_body && !is_early;
        self.framing = framing;
        Ok(found)
    }

    /// Returns the body of the response. At its end, `release` gets the connection if it can be used again.
    pub fn into_body(mut self: Box<Self>, release: impl FnOnce(Box<Self>) + Send + 'static) -> ProxyBody {
        match self.framing {
            BodyFraming::Length(length) if length <= self.input.len() as u64 => {
                let whole = self.input.split_to(length as usize).freeze();
                self.finish(release);
                ProxyBody::Whole(whole)
            }
            _ => ProxyBody::Streamed(Box::new(Http1ResponseBody(Some((self, release))))),
        }
    }

    /// Returns the stream after the status 101, once the request is sent.
    pub async fn into_tunnel(mut self: Box<Self>) -> io::Result<impl ByteStream> {
        std::future::poll_fn(|context| {
            self.advance_upload(context)?;

            if self.upload.is_some() || self.needs_flush {
                Poll::Pending
            } else {
                Poll::Ready(io::Result::Ok(()))
            }
        })
        .await?;

        Ok(ReplayedStream::new(
            Bytes::copy_from_slice(&self.input),
            self.stream,
        ))
    }

    fn finish(mut self: Box<Self>, release: impl FnOnce(Box<Self>)) {
        if self.is_reusable && self.upload.is_none() && !self.needs_flush && self.input.is_empty() {
            // An unused connection counts for no request, so it keeps only small buffers.
            if self.input_peak + self.output.capacity() > 2 * READ_BYTES[0] {
                (self.input, self.output, self.input_peak) = Default::default();
            }

            self.room = READ_BYTES[0];
            self.charge = None;
            release(self);
        }
    }

    fn begin(&mut self, head: &Parts, body: ProxyBody) -> io::Result<()> {
        let out = &mut self.output;
        let query = head.uri.query();

        for part in [
            head.method.as_str(),
            " ",
            head.uri.path(),
            query.map_or("", |_| "?"),
            query.unwrap_or(""),
            " HTTP/1.1\r\n",
        ] {
            out.extend_from_slice(part.as_bytes());
        }

        let mut states_length = matches!(head.method, Method::POST | Method::PUT | Method::PATCH);

        for (name, value) in &head.headers {
            if name == CONTENT_LENGTH || name == TRANSFER_ENCODING {
                states_length = true;
                continue;
            }

            let mut previous = b'-';

            out.extend(name.as_str().bytes().map(|byte| {
                if std::mem::replace(&mut previous, byte) == b'-' {
                    byte.to_ascii_uppercase()
                } else {
                    byte
                }
            }));

            out.extend_from_slice(b": ");
            out.extend_from_slice(value.as_bytes());
            out.extend_from_slice(b"\r\n");
        }

        let length = if body.is_end_stream() {
            Some(0)
        } else {
            body.remaining()
        };

        match length {
            Some(0) if !states_length => out.extend_from_slice(b"\r\n"),
            Some(length) => write!(out, "Content-Length: {length}\r\n\r\n")?,
            None => out.extend_from_slice(b"Transfer-Encoding: chunked\r\n\r\n"),
        }

        self.upload = (length != Some(0)).then_some((body, length));
        self.needs_flush = true;
        Ok(())
    }

    /// Sends what can be sent now. It fails only if the body does: a backend that does not read may have answered already.
    fn advance_upload(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        loop {
            let mut is_waiting = false;

            while self.upload.is_some() && self.output.len() < READ_BYTES[0] && !is_waiting {
                is_waiting = self.poll_encode(context)?.is_pending();
            }

            self.count_buffers();

            match self.poll_write(context) {
                Poll::Ready(Ok(())) if self.upload.is_some() && !is_waiting => {}
                Poll::Ready(Err(_)) => {
                    self.upload = None;
                    self.needs_flush = false;
                    self.is_reusable = false;
                    return Ok(());
                }
                _ => return Ok(()),
            }
        }
    }

    /// Appends the next frame to the output. Trailers are dropped, as in nginx.
    fn poll_encode(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Some((body, length)) = &mut self.upload else {
            return Poll::Ready(Ok(()));
        };

        let data = ready!(body.poll_next(context))
            .transpose()?
            .and_then(|frame| frame.into_data().ok());

        self.needs_flush = true;

        match (data, length) {
            (Some(data), _) if data.is_empty() => {}
            (Some(data), Some(left)) if data.len() as u64 <= *left => {
                *left -= data.len() as u64;
                self.output.extend_from_slice(&data);
                self.upload.take_if(|(_, left)| *left == Some(0));
            }
            (_, Some(_)) => {
                return Poll::Ready(Err(io::Error::other("the body does not have its stated length")));
            }
            (data, None) => {
                let data = data.unwrap_or_default();
                write!(self.output, "{:x}\r\n", data.len())?;
                self.output.extend_from_slice(&data);
                self.output.extend_from_slice(b"\r\n");
                self.upload.take_if(|_| data.is_empty());
            }
        }

        Poll::Ready(Ok(()))
    }

    fn poll_write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.needs_flush {
            return Poll::Ready(Ok(()));
        }

        while self.written < self.output.len() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.output[self.written..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.output.clear();
        self.written = 0;
        self.needs_flush = false;
        Poll::Ready(Ok(()))
    }

    fn poll_fill(&mut self, context: &mut Context<'_>, room: usize) -> Poll<io::Result<usize>> {
        if self.input.capacity() - self.input.remaining() < room / 2 {
            self.input.reserve(room);
            self.count_buffers();
        }

        match ready!(tokio_util::io::poll_read_buf(
            Pin::new(&mut self.stream),
            context,
            &mut self.input
        )) {
            // Many servers end TLS without its closing message.
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Poll::Ready(Ok(0)),
            read => Poll::Ready(read),
        }
    }

    /// The head and the buffer of TLS can each hold another copy of the output.
    fn count_buffers(&mut self) {
        self.input_peak = self.input_peak.max(self.input.capacity());

        if let Some(charge) = &mut self.charge {
            charge.set(self.input_peak + 2 * self.output.capacity());
        }
    }
}

impl<F: FnOnce(Box<Http1Connection>) + Send> FrameSource for Http1ResponseBody<F> {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let Some((connection, _)) = &mut self.0 else {
            return Poll::Ready(None);
        };

        connection.advance_upload(context)?;

        let frame = loop {
            match connection.framing.decode(&mut connection.input)? {
                DecodedFrame::Frame(frame) => break Some(Ok(frame)),
                DecodedFrame::End => break None,
                DecodedFrame::Incomplete => match ready!(connection.poll_fill(context, connection.room))? {
                    0 if connection.framing == BodyFraming::UntilClosed => break None,
                    0 => break Some(Err(io::ErrorKind::UnexpectedEof.into())),
                    count if count >= READ_BYTES[0] / 2 => connection.room = READ_BYTES[1],
                    _ => {}
                },
            }
        };

        // The server does not poll again after the last byte of a known length.
        if let Some((connection, release)) = self
            .0
            .take_if(|(connection, _)| connection.framing == BodyFraming::Length(0))
        {
            connection.finish(release);
        }

        Poll::Ready(frame)
    }

    fn remaining(&self) -> Option<u64> {
        match self
            .0
            .as_ref()
            .map_or(BodyFraming::Length(0), |(connection, _)| connection.framing)
        {
            BodyFraming::Length(length) => Some(length),
            _ => None,
        }
    }
}
