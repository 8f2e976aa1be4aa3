//! The connections of clients: TLS, the version of HTTP, and the limits of time and size.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use listener::{Connection, Limits, Socket};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::relay::{Proxy, Session};
use crate::config::ListenerAddress;

/// Time for the first byte, or for the TLS handshake.
const OPENING_MAX: Duration = Duration::from_secs(10);
const LIMITS: Limits = Limits {
    first_head: Duration::from_secs(75),
    idle: Duration::from_secs(75),
    head_bytes: 64 << 10,
    http2_head_bytes: 64 << 10,
    streams: 128,
};
/// A connection without a byte in either direction is closed after this time, or twice this time at the latest.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Serves one listener address. Its connections outlast it.
pub async fn serve(
    listener: TcpListener,
    ranges: netproxy::model::OpenRanges,
    proxy: Arc<Proxy>,
    address: ListenerAddress,
) {
    let mut config =
        rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(Certificates(proxy.clone(), address.clone())));
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    loop {
        let (stream, from) = netproxy::listen::accept_within(&listener, &ranges).await;
        let Some(is_tls) = proxy.table.is_tls(&address) else { continue };
        let Some(connection) = proxy.connections.admit(from.ip()) else { continue };
        let client = from.ip().to_canonical().to_string().parse().expect("an address is a valid header");
        let session = Session {
            proxy: proxy.clone(),
            address: address.clone(),
            scheme: if is_tls { "https" } else { "http" },
            client,
        };
        let serving =
            serve_connection(stream, is_tls.then(|| acceptor.clone()), Arc::new(session), connection);
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::debug!(client = %from, %error, "connection to the ingress proxy failed");
            }
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    session: Arc<Session>,
    connection: Connection,
) -> io::Result<()> {
    let stream: Pin<Box<dyn Stream>> = match tls {
        Some(tls) => {
            Box::pin(tokio::time::timeout(OPENING_MAX, tls.accept(Socket::new(stream, &connection))).await??)
        }
        None => Box::pin(Socket::opened(stream, &connection, OPENING_MAX).await?),
    };
    let mut checks = tokio::time::interval_at(Instant::now() + SILENCE_MAX, SILENCE_MAX);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let answer = move |request| {
        let session = session.clone();
        async move { session.answer(request).await }
            .map(|response| values::http_date::dated(response, jiff::Timestamp::now()))
    };
    let stream = IdleTimeoutStream { stream, checks, has_moved: false };
    listener::serve(stream, &connection, LIMITS, &CancellationToken::new(), answer).await;
    Ok(())
}

/// Each handshake reads the table, so a renewed certificate is used at once.
struct Certificates(Arc<Proxy>, ListenerAddress);

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0.table.certificate(&self.1, hello.server_name().unwrap_or_default())
    }
}

impl std::fmt::Debug for Certificates {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.1.fmt(out)
    }
}

trait Stream: AsyncRead + AsyncWrite + Send {}
impl<T: AsyncRead + AsyncWrite + Send> Stream for T {}

/// A connection that fails when it has been silent for too long, whichever protocol it carries.
struct IdleTimeoutStream {
    stream: Pin<Box<dyn Stream>>,
    checks: Interval,
    has_moved: bool,
}

impl IdleTimeoutStream {
    fn watch<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        self.has_moved |= polled.is_ready();
        while polled.is_pending() && self.checks.poll_tick(context).is_ready() {
            if !std::mem::take(&mut self.has_moved) {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        polled
    }
}

impl AsyncRead for IdleTimeoutStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = self.stream.as_mut().poll_read(context, buffer);
        self.watch(context, polled)
    }
}

impl AsyncWrite for IdleTimeoutStream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = self.stream.as_mut().poll_write_vectored(context, parts);
        self.watch(context, polled)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.stream.as_mut().poll_flush(context) {
            Poll::Pending => self.watch(context, Poll::Pending),
            flushed => flushed,
        }
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = self.stream.as_mut().poll_shutdown(context);
        self.watch(context, polled)
    }
}
