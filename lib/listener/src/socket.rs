//! The stream of a connection. It lies below TLS and HTTP, so closing the connection also ends a tunnel that has taken it over.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::task::AtomicWaker;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::TrackedConnection;

/// Silence after which the kernel tests whether the client's host still exists, as in upstream.
const PROBE_AFTER: Duration = Duration::from_secs(180);

/// Number of connections that wait until they are accepted, if the kernel allows as many. It is what Go gets. With Rust's 128, a
/// burst of one client makes the kernel drop the first packet of every other.
const BACKLOG: i32 = 4096;

/// Lets more connections wait at a listening socket.
pub fn widen_backlog(listener: &tokio::net::TcpListener) {
    if let Err(error) = rustix::net::listen(listener, BACKLOG) {
        tracing::warn!(%error, "failed to set the backlog of a port");
    }
}

/// A stream that fails once its connection is closed, and keeps it counted until then.
pub struct TrackedStream<S = TcpStream> {
    stream: S,
    connection: TrackedConnection,
}

impl TrackedStream {
    /// Prepares an accepted stream.
    pub fn new(stream: TcpStream, connection: &TrackedConnection) -> Self {
        // These fail only if the client has already left, which the first read reports.
        let _ = stream.set_nodelay(true);
        let _ = sockopt::set_tcp_keepidle(&stream, PROBE_AFTER);
        let _ = sockopt::set_socket_keepalive(&stream, true);
        Self::over(stream, connection)
    }

    /// Like [`TrackedStream::new`], once the first byte has arrived.
    ///
    /// # Errors
    /// The client has sent nothing in time, or the connection was closed.
    pub async fn opened(
        stream: TcpStream,
        connection: &TrackedConnection,
        within: Duration,
    ) -> io::Result<Self> {
        let waiting = connection
            .activity()
            .closing
            .run_until_cancelled(stream.readable());

        tokio::time::timeout(within, waiting)
            .await?
            .ok_or(io::ErrorKind::ConnectionAborted)??;

        Ok(Self::new(stream, connection))
    }
}

impl<S> TrackedStream<S> {
    pub(crate) fn over(stream: S, connection: &TrackedConnection) -> Self {
        Self {
            stream,
            connection: connection.clone(),
        }
    }

    /// Fails if the connection is closed. Otherwise closing it wakes the task.
    fn check(&self, waker: &AtomicWaker, context: &Context<'_>) -> io::Result<()> {
        waker.register(context.waker());

        if self.connection.activity().is_closed.load(SeqCst) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(&self.connection.activity().reader, context)?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(&self.connection.activity().writer, context)?;
        let written = ready!(Pin::new(&mut self.stream).poll_write_vectored(context, parts));
        self.connection.activity().has_written.store(true, Relaxed);
        Poll::Ready(written)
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
