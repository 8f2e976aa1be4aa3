//! The client of HTTP/1.1 for callers that make their own connections.
//!
//! hyper's client is generic over the stream and the body. Both are boxed here, so that it is compiled once.

use axum::body::Body;
use futures::future::BoxFuture;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinHandle;

/// Number of headers of a response. hyper's own limit is 100, which an application with many cookies exceeds.
const HEADERS_MAX: usize = 1024;
/// Size of the head of a response, and of each piece of its body that waits for a slow client.
const BUFFER_BYTES_MAX: usize = 256 << 10;

/// Sends requests on one connection, one after the other.
pub type Http1Sender = SendRequest<Body>;

/// An open connection.
pub struct Http1Client {
    /// Sends the requests.
    pub sender: Http1Sender,
    /// Reads and writes the stream. It ends when the server closes the connection, when the connection changes its protocol, or
    /// after the last response once the sender is dropped.
    pub task: JoinHandle<()>,
}

trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> ByteStream for S {}

impl Http1Client {
    /// Speaks HTTP/1.1 on a stream. As in Go, the names of headers are capitalized, because small servers compare them
    /// literally, and outdated forms of headers are accepted.
    ///
    /// # Errors
    /// hyper cannot set up the connection.
    pub fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> impl Future<Output = hyper::Result<Self>> + Send {
        Self::open_boxed(Box::new(stream))
    }

    /// The future is boxed too, because the code of an `async fn` is compiled in each crate that awaits it.
    fn open_boxed(stream: Box<dyn ByteStream>) -> BoxFuture<'static, hyper::Result<Self>> {
        let handshake = Builder::new()
            .max_headers(HEADERS_MAX)
            .max_buf_size(BUFFER_BYTES_MAX)
            .title_case_headers(true)
            .allow_obsolete_multiline_headers_in_responses(true)
            .allow_spaces_after_header_name_in_responses(true)
            .handshake(TokioIo::new(stream));

        Box::pin(async move {
            let (sender, connection) = handshake.await?;

            let task = tasks::spawn(async move {
                // The request that an error interrupts gets that error too.
                let _ = connection.with_upgrades().await;
            });

            Ok(Self { sender, task })
        })
    }
}
