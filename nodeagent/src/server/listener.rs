//! The listening socket, TLS, and one HTTP/1.1 connection per client.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::{StatusCode, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tower::Service;

use super::identity::Identity;
use super::router::{self, Agent};
use crate::pod::pods::Pods;
use crate::shared::Shared;
use crate::{Metrics, ServerTls};

/// Time that a client has for the TLS handshake, and for the head of each request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The port is in use, or the address is not one of this host.
    #[error("cannot listen")]
    Listen(#[source] std::io::Error),
    /// A certificate or key is not valid PEM.
    #[error("cannot parse the certificates")]
    Pem(#[source] rustls::pki_types::pem::Error),
    /// The server's certificate and key do not belong together, or are of an unsupported kind.
    #[error("cannot use the server certificate")]
    Tls(#[source] rustls::Error),
    /// The client CA contains no usable certificate.
    #[error("cannot use the client CA")]
    ClientAuthority(#[source] rustls::server::VerifierBuilderError),
}

/// A bound port that does not accept connections yet.
pub struct Server {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    renewed: Option<watch::Receiver<ServerTls>>,
    metrics: Metrics,
}

impl Server {
    /// Binds the port.
    pub async fn bind(address: SocketAddr, tls: &ServerTls) -> Result<Self, ServeError> {
        let config = tls_config(tls)?;
        let listener = TcpListener::bind(address).await.map_err(ServeError::Listen)?;
        let acceptor = TlsAcceptor::from(Arc::new(config));
        Ok(Server { listener, acceptor, renewed: None, metrics: Metrics::default() })
    }

    /// Uses the latest certificate of `renewed` for new connections.
    pub fn renewing(self, renewed: Option<watch::Receiver<ServerTls>>, metrics: Metrics) -> Self {
        Server { renewed, metrics, ..self }
    }

    /// The bound port, which differs from the requested one if that was 0.
    pub fn port(&self) -> u16 {
        self.listener.local_addr().map_or(0, |address| address.port())
    }

    fn renew(&mut self, tls: &ServerTls) {
        match tls_config(tls) {
            Ok(config) => {
                self.acceptor = TlsAcceptor::from(Arc::new(config));
                self.metrics.set_certificate(&tls.certificate_pem);
            }
            Err(error) => tracing::error!(%error, "cannot use the new certificate of the node agent"),
        }
    }

    /// Serves until `shutdown`.
    pub async fn run(mut self, shared: Arc<Shared>, pods: Pods, shutdown: CancellationToken) {
        let router = router::router(Agent { shared, pods });
        loop {
            let accepted = tokio::select! {
                () = shutdown.cancelled() => return,
                accepted = self.listener.accept() => accepted,
                tls = next(&mut self.renewed) => {
                    self.renew(&tls);
                    continue;
                }
            };
            match accepted {
                Ok((stream, _)) => {
                    let (acceptor, router) = (self.acceptor.clone(), router.clone());
                    tokio::spawn(shutdown.clone().run_until_cancelled_owned(serve(stream, acceptor, router)));
                }
                // Usually the process has no free file descriptor. Closing connections will free some.
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }
}

/// Waits for the next certificate, for ever if there will be none.
async fn next(renewed: &mut Option<watch::Receiver<ServerTls>>) -> ServerTls {
    if let Some(receiver) = renewed
        && receiver.changed().await.is_ok()
    {
        return receiver.borrow_and_update().clone();
    }
    std::future::pending().await
}

fn tls_config(tls: &ServerTls) -> Result<rustls::ServerConfig, ServeError> {
    let certificates = |pem: &str| -> Result<Vec<CertificateDer<'static>>, ServeError> {
        CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<_, _>>().map_err(ServeError::Pem)
    };
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates(&tls.client_ca_pem)?);
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider))
        // The router rejects clients without a certificate: an HTTP status is easier to understand than a TLS alert.
        .allow_unauthenticated()
        .build()
        .map_err(ServeError::ClientAuthority)?;
    let key = PrivateKeyDer::from_pem_slice(tls.key_pem.as_bytes()).map_err(ServeError::Pem)?;
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(ServeError::Tls)?
        .with_client_cert_verifier(verifier)
        .with_single_cert(certificates(&tls.certificate_pem)?, key)
        .map_err(ServeError::Tls)?;
    // Exec, attach and port-forward upgrade the connection, which HTTP/2 does not support.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

async fn serve(stream: TcpStream, acceptor: TlsAcceptor, router: Router) {
    // Only delays small packets if it fails.
    let _ = stream.set_nodelay(true);
    let Ok(Ok(stream)) = tokio::time::timeout(HEAD_TIMEOUT, acceptor.accept(stream)).await else { return };
    let certificate = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
    let identity = certificate.and_then(|certificate| Identity::from_certificate(certificate));
    let service = service_fn(move |request| answer(router.clone(), identity.clone(), request));
    // Directly on hyper, because axum::serve has no timeout for the head of a request.
    let mut builder = hyper::server::conn::http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await {
        tracing::debug!(%error, "connection failed");
    }
}

async fn answer(
    mut router: Router,
    identity: Option<Identity>,
    request: Request<Incoming>,
) -> Result<Response, Infallible> {
    let mut request = request.map(axum::body::Body::new);
    router::remove_empty_segments(request.uri_mut());
    if let Some(identity) = identity {
        request.extensions_mut().insert(identity);
    }
    let mut response = values::http_date::dated(router.call(request).await?, jiff::Timestamp::now());
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // axum adds a length to every response. After an upgrade there is no body, and the header is not allowed.
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }
    Ok(response)
}
