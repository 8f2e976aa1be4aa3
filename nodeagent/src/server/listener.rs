//! The listening socket, TLS, and one HTTP/1.1 connection per client.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use axum::response::Response;
use http::{StatusCode, header};
use hyper::body::Incoming;
use listener::{ConnectionLimits, ConnectionTracker, TrackedConnection, TrackedStream, share_of_files};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tower::Service;

use super::extract::RunningAgent;
use super::identity::AuthenticatedClient;
use super::revocation::ReviewedConnection;
use super::router;
use crate::context::AgentContext;
use crate::pod_table::PodTable;
use crate::volume_commands::VolumeCommandExecutor;
use crate::{AgentMetrics, ServerTls};

/// Time that a client has for the TLS handshake, and for the head of each request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// The command of an exec is in the request line, which can have 64 KiB. HTTP/2 is not served.
const LIMITS: ConnectionLimits = ConnectionLimits {
    first_head: HEAD_TIMEOUT,
    idle: HEAD_TIMEOUT,
    head_bytes: 128 << 10,
    http2_head_bytes: 0,
    streams: 0,
};

/// The API server closes its connection when its client has read the response. The end of a log would be lost in a socket
/// that the agent has closed before a slow client reads it.
const SERVER_LIMITS: ConnectionLimits = ConnectionLimits {
    idle: Duration::from_secs(3600),
    ..LIMITS
};

/// Number of connections that have shown no credential yet, and of the others. Each exec and each log has its own.
const ANONYMOUS_MAX: usize = 512;
const AUTHENTICATED_MAX: usize = 8192;

/// The reason why the server cannot start.
#[derive(Debug, thiserror::Error)]
pub enum AgentServerError {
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
pub struct AgentServer {
    listener: TcpListener,
    acceptor: TlsAcceptor,
    renewed: Option<watch::Receiver<ServerTls>>,
    metrics: AgentMetrics,
}

impl AgentServer {
    /// Binds the port.
    pub async fn bind(address: SocketAddr, tls: &ServerTls) -> Result<Self, AgentServerError> {
        let config = tls_config(tls)?;

        let listener = TcpListener::bind(address)
            .await
            .map_err(AgentServerError::Listen)?;

        let acceptor = TlsAcceptor::from(Arc::new(config));

        Ok(AgentServer {
            listener,
            acceptor,
            renewed: None,
            metrics: AgentMetrics::default(),
        })
    }

    /// Uses the latest certificate of `renewed` for new connections.
    pub fn renewing(self, renewed: Option<watch::Receiver<ServerTls>>, metrics: AgentMetrics) -> Self {
        AgentServer {
            renewed,
            metrics,
            ..self
        }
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
    pub async fn run(mut self, context: Arc<AgentContext>, pods: PodTable, shutdown: CancellationToken) {
        let orders = Arc::new(VolumeCommandExecutor::new(
            Arc::clone(&context),
            pods.clone(),
            shutdown.clone(),
        ));

        let router = router::router(RunningAgent {
            context,
            pods,
            orders,
        });
        let anonymous = share_of_files(ANONYMOUS_MAX, 8);
        let authenticated = share_of_files(AUTHENTICATED_MAX, 4);
        let connections = ConnectionTracker::authenticating("node agent", anonymous, authenticated);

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
                Ok((stream, from)) => {
                    let Some(connection) = connections.admit(from.ip()) else {
                        continue;
                    };

                    let socket = TrackedStream::new(stream, &connection);

                    let serving = serve(
                        socket,
                        (connection, from.ip()),
                        self.acceptor.clone(),
                        router.clone(),
                    );

                    tasks::spawn(shutdown.clone().run_until_cancelled_owned(serving));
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

fn tls_config(tls: &ServerTls) -> Result<rustls::ServerConfig, AgentServerError> {
    let certificates = |pem: &str| -> Result<Vec<CertificateDer<'static>>, AgentServerError> {
        CertificateDer::pem_slice_iter(pem.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(AgentServerError::Pem)
    };

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());

    // The router rejects clients without a certificate: an HTTP status is easier to understand than a TLS alert.
    let verifier = x509::ClientCertificateVerifier::new(&certificates(&tls.client_ca_pem)?)
        .map_err(AgentServerError::ClientAuthority)?;

    let key = PrivateKeyDer::from_pem_slice(tls.key_pem.as_bytes()).map_err(AgentServerError::Pem)?;

    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(AgentServerError::Tls)?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_single_cert(certificates(&tls.certificate_pem)?, key)
        .map_err(AgentServerError::Tls)?;

    // Exec, attach and port-forward upgrade the connection, which HTTP/2 does not support.
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    listener::forbid_resumption(&mut config);
    Ok(config)
}

async fn serve(
    socket: TrackedStream,
    (connection, from): (TrackedConnection, IpAddr),
    acceptor: TlsAcceptor,
    router: Router,
) {
    let Ok(Ok(stream)) = tokio::time::timeout(HEAD_TIMEOUT, acceptor.accept(socket)).await else {
        return;
    };

    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();

    let identity = chain
        .first()
        .and_then(|certificate| AuthenticatedClient::from_certificate(certificate));

    if let Some(identity) = &identity {
        connection.authenticate(&identity.name);
    }

    if let Some(expiry) = listener::expiry(chain) {
        connection.close_at(expiry);
    }

    let limits = if identity.as_ref().is_some_and(AuthenticatedClient::is_server) {
        SERVER_LIMITS
    } else {
        LIMITS
    };

    let own = connection.clone();
    let reviewed = ReviewedConnection::new(&connection);

    let answer = move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(reviewed.clone());
        let answering = answer(router.clone(), identity.clone(), request);
        let connection = own.clone();

        async move {
            let response = answering.await;

            // A client with a token counts by its address.
            if response.status() != StatusCode::UNAUTHORIZED {
                connection.authenticate(&from.to_string());
            }

            response
        }
    };

    // Directly on hyper, because axum::serve has no limits of time.
    listener::serve_http1(stream, &connection, limits, &CancellationToken::new(), answer).await;
}

async fn answer(
    mut router: Router,
    identity: Option<AuthenticatedClient>,
    request: Request<Incoming>,
) -> Response {
    let mut request = request.map(axum::body::Body::new);
    router::remove_empty_segments(request.uri_mut());

    if let Some(identity) = identity {
        request.extensions_mut().insert(identity);
    }

    let Ok(response) = router.call(request).await;
    let mut response = values::http_date::dated(response, jiff::Timestamp::now());

    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        // axum adds a length to every response. After an upgrade there is no body, and the header is not allowed.
        response.headers_mut().remove(header::CONTENT_LENGTH);
    }

    response
}
