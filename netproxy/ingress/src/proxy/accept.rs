//! The connections of clients: TLS, the version of HTTP, and the limits of time and size.

use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_rustls::TlsAcceptor;

use super::relay::{Proxy, Session};
use crate::part::Door;

/// Time for the first byte, or for the TLS handshake.
const OPENING_MAX: Duration = Duration::from_secs(10);
/// Time for the headers of the next request.
const HEADERS_MAX: Duration = Duration::from_secs(75);
const HEADER_BYTES_MAX: u32 = 64 * 1024;
const STREAMS_MAX: u32 = 128;
/// A connection without a byte in either direction is closed after this time, or twice this time at the latest.
const SILENCE_MAX: Duration = Duration::from_secs(600);

/// Serves one door. Its connections outlast it.
pub async fn serve(listener: TcpListener, proxy: Arc<Proxy>, door: Door) {
    let mut config =
        rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .expect("the provider supports the default versions")
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(Certificates(proxy.clone(), door.clone())));
    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into()];
    let acceptor = TlsAcceptor::from(Arc::new(config));
    loop {
        let (stream, from) = netproxy::listen::accept(&listener).await;
        let (Ok(permit), Some(is_tls)) =
            (proxy.connections.clone().try_acquire_owned(), proxy.table.is_tls(&door))
        else {
            continue;
        };
        let client = from.ip().to_canonical().to_string().parse().expect("an address is a valid header");
        let session = Session {
            proxy: proxy.clone(),
            door: door.clone(),
            scheme: if is_tls { "https" } else { "http" },
            client,
        };
        let serving = connection(stream, is_tls.then(|| acceptor.clone()), Arc::new(session), permit);
        tokio::spawn(async move {
            if let Err(error) = serving.await {
                tracing::debug!(client = %from, %error, "connection to the ingress proxy failed");
            }
        });
    }
}

async fn connection(
    stream: TcpStream,
    tls: Option<TlsAcceptor>,
    session: Arc<Session>,
    permit: OwnedSemaphorePermit,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let stream: Pin<Box<dyn Stream>> = match tls {
        Some(tls) => Box::pin(tokio::time::timeout(OPENING_MAX, tls.accept(stream)).await??),
        None => {
            tokio::time::timeout(OPENING_MAX, stream.readable()).await??;
            Box::pin(stream)
        }
    };
    let mut checks = tokio::time::interval_at(Instant::now() + SILENCE_MAX, SILENCE_MAX);
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let stream = TokioIo::new(Watched { stream, checks, has_moved: false, _permit: permit });
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize);
    builder.http2().max_concurrent_streams(STREAMS_MAX).max_header_list_size(HEADER_BYTES_MAX);
    let service = hyper::service::service_fn(move |request| {
        let session = session.clone();
        async move {
            Ok::<_, Infallible>(values::http_date::dated(
                session.answer(request).await,
                jiff::Timestamp::now(),
            ))
        }
    });
    builder.serve_connection_with_upgrades(stream, service).await.map_err(io::Error::other)
}

/// Each handshake reads the table, so a renewed certificate is used at once.
struct Certificates(Arc<Proxy>, Door);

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
struct Watched {
    stream: Pin<Box<dyn Stream>>,
    checks: Interval,
    has_moved: bool,
    _permit: OwnedSemaphorePermit,
}

impl Watched {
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

impl AsyncRead for Watched {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = self.stream.as_mut().poll_read(context, buffer);
        self.watch(context, polled)
    }
}

impl AsyncWrite for Watched {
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
