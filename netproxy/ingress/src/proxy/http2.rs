//! HTTP/2 to a backend. A connection carries one request at a time.
//!
//! reqwest would normalize the client's path, and put the requests of several clients on one connection.

use std::io;
use std::sync::Arc;
use std::task::Context;

use http::header::HOST;
use http::request::Parts;
use http::{Request, Response, Version};
use http_body::Body as _;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioIo, TokioTimer};
use netproxy::shares::CapacityHold;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::body::{FrameSource, PolledFrame, ProxyBody};
use super::http1::HEAD_BYTES_MAX;
use super::memory::{BufferMeter, UnreadBodyGuard};
use super::observed::ObservedStream;
use super::stream::ByteStream;

/// The part of a response that waits for a slow client. It allows 500 MB/s with a round trip of half a millisecond.
const WINDOW_BYTES: u32 = 256 << 10;
/// The part of a request that waits for a slow backend.
const SENDING_BYTES: usize = 32 << 10;

/// Its tasks end when it is dropped, also if the backend has stopped reading.
pub struct Http2Connection {
    sender: http2::SendRequest<ProxyBody>,
    scheme: &'static str,
    meter: BufferMeter,
    /// The body of a request has a clone until it is sent.
    upload: Arc<()>,
    _tasks: DropGuard,
}

#[derive(Clone)]
struct Tasks(CancellationToken);

/// The body of a response, and what takes its connection back.
struct Http2ResponseBody<F: FnOnce(Http2Connection)> {
    body: ProxyBody,
    unread: Option<UnreadBodyGuard>,
    connection: Option<(Http2Connection, F)>,
}

impl<F: Future<Output: Send> + Send + 'static> hyper::rt::Executor<F> for Tasks {
    fn execute(&self, task: F) {
        tasks::spawn(self.0.clone().run_until_cancelled_owned(task));
    }
}

impl Http2Connection {
    pub async fn new(stream: impl ByteStream, scheme: &'static str, hold: &CapacityHold) -> io::Result<Self> {
        let meter = BufferMeter::default();
        let tasks = Tasks(CancellationToken::new());
        let _tasks = tasks.0.clone().drop_guard();
        let mut builder = http2::Builder::new(tasks.clone());
        meter.attach(Some(hold));

        // The codec, and the state of the streams and of TLS.
        (0..2).for_each(|_| meter.add_layer(HEAD_BYTES_MAX, 0));

        builder
            .timer(TokioTimer::new())
            .max_header_list_size(HEAD_BYTES_MAX as u32)
            .initial_stream_window_size(WINDOW_BYTES)
            .initial_connection_window_size(WINDOW_BYTES)
            .max_send_buf_size(SENDING_BYTES);

        let handshake = builder.handshake(TokioIo::new(ObservedStream(stream, meter.clone())));
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        hyper::rt::Executor::execute(&tasks, connection);

        Ok(Self {
            sender,
            scheme,
            meter,
            upload: Arc::default(),
            _tasks,
        })
    }

    pub fn is_open(&self) -> bool {
        !self.sender.is_closed()
    }

    /// Leaves the body in `unsent` if the request was not sent. After the response, `release` gets the connection if it can be
    /// used again.
    pub async fn send(
        mut self,
        (head, unsent): (&Parts, &mut Option<ProxyBody>),
        hold: &CapacityHold,
        release: impl FnOnce(Self) + Send + 'static,
    ) -> io::Result<Response<ProxyBody>> {
        self.meter.attach(Some(hold));
        let mut head = head.clone();
        let host = head.headers.remove(HOST).ok_or(io::ErrorKind::InvalidInput)?;

        let uri = http::Uri::builder()
            .scheme(self.scheme)
            .authority(host.as_bytes())
            .path_and_query(head.uri.to_string());

        head.uri = uri.build().map_err(io::Error::other)?;
        head.version = Version::HTTP_2;
        let body = unsent.take().unwrap_or_default();
        let buffer = hold.charge(if body.is_end_stream() { 0 } else { SENDING_BYTES });
        let request = Request::from_parts(head, body.holding((self.upload.clone(), buffer)));

        match self.sender.try_send_request(request).await {
            Ok(response) => Ok(response.map(|body| {
                let is_empty = body.is_end_stream();
                let unread = self.meter.took_head(true);

                let download = Http2ResponseBody {
                    body: ProxyBody::Received(body),
                    unread,
                    connection: Some((self, release)),
                };

                if is_empty {
                    ProxyBody::default()
                } else {
                    ProxyBody::Streamed(Box::new(download))
                }
            })),
            Err(mut error) => {
                *unsent = error.take_message().map(Request::into_body);
                Err(io::Error::other(error.into_error()))
            }
        }
    }
}

impl<F: FnOnce(Http2Connection) + Send> FrameSource for Http2ResponseBody<F> {
    fn poll_next(&mut self, context: &mut Context<'_>) -> PolledFrame {
        let polled = self.body.poll_next(context);

        if let Some((connection, _)) = self.connection.as_ref().filter(|_| polled.is_pending()) {
            self.unread = None;
            self.unread = Some(connection.meter.unread());
        }

        polled
    }

    fn remaining(&self) -> Option<u64> {
        self.body.remaining()
    }
}

impl<F: FnOnce(Http2Connection)> Drop for Http2ResponseBody<F> {
    /// An upload that the backend has not read could use up the window of the next request.
    fn drop(&mut self) {
        let Some((connection, release)) = self.connection.take() else {
            return;
        };

        if Arc::strong_count(&connection.upload) == 1 {
            connection.meter.attach(None);
            release(connection);
        }
    }
}
