//! The API server as a library: started, served over TLS, called in memory,
//! stopped. Decides how connections are accepted and ended.

use crate::admission::{Policies, Webhooks};
use crate::chain;
use crate::config::{Config, Tls};
use crate::identity::{Caller, FrontProxies, Origin};
use crate::local::Local;
use crate::state::State;
use crate::upkeep;
use crate::upkeep::bootstrap::{self, Endpoints};
use access::UserInfo;
use access::authn::expiry_of_certificate;
use axum::body::Body;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use raft_store::{Seams, Store};
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// Time limit of a TLS handshake.
const HANDSHAKE_SECONDS_MAX: u64 = 10;
/// Time that requests in flight get when the server stops.
const DRAIN_SECONDS_MAX: u64 = 10;
/// Maximum number of concurrent requests on an HTTP/2 connection, as in upstream.
const STREAMS_MAX: u32 = 250;

/// Why the server cannot accept connections.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The configuration has no certificate.
    #[error("no serving certificate is configured")]
    NoCertificate,
    /// Certificate and key are invalid or do not match.
    #[error("cannot use the serving certificate")]
    Tls(#[from] rustls::Error),
    /// No client certificate could be verified.
    #[error("cannot use the authorities for client certificates")]
    ClientRoots(#[from] rustls::server::VerifierBuilderError),
}

/// An API server. Clones share its state.
#[derive(Clone)]
pub struct ApiServer {
    pub(crate) inner: Arc<State>,
}

impl ApiServer {
    /// Creates a server with the system's clock and random generator.
    pub fn new(config: Config, store: Store) -> Self {
        Self::with_seams(config, store, Seams::system())
    }

    /// A server with an injected clock and randomness.
    pub fn with_seams(config: Config, store: Store, seams: Seams) -> Self {
        let mut state = State::new(config, store, seams, chain::boxed);
        state.reviewers.push(Arc::new(Policies::default()));
        state.reviewers.push(Arc::new(Webhooks::default()));
        Self { inner: Arc::new(state) }
    }

    /// Creates the objects of every cluster (system namespaces, bootstrap roles, the `kubernetes` Service) and starts the
    /// background tasks; afterwards the server is ready. Safe to call again, and on several servers at once.
    pub fn bootstrap(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            bootstrap::run(&self.inner).await;
            if !self.inner.set_bootstrapped() {
                upkeep::start(&self.inner);
            }
        })
    }

    /// Updates the endpoints of the `kubernetes` Service to the addresses of the servers, if the addresses or the objects
    /// differ from those in `seen`, which the last call set.
    pub async fn advertise(&self, seen: &mut Option<Endpoints>) {
        bootstrap::advertise(&self.inner, seen).await;
    }

    /// Writes all objects again that are not encrypted as new ones would be. Returns their number.
    ///
    /// # Errors
    /// The store does not accept the writes, or an object cannot be decrypted.
    pub fn reseal(&self) -> BoxFuture<'_, Result<usize, String>> {
        Box::pin(async move { upkeep::reseal::all(&self.inner).await.map_err(|error| error.to_string()) })
    }

    /// Whether `/readyz` reports that the server is ready.
    pub fn ready(&self) -> bool {
        self.inner.is_ready()
    }

    /// An in-memory client of this server that acts as `identity`.
    pub fn local(&self, identity: UserInfo, user_agent: &str) -> Local {
        Local::new(self.inner.clone(), identity, user_agent)
    }

    /// Ends watches. [`ApiServer::serve`] returns when the requests in progress are answered.
    pub fn stop(&self) {
        self.inner.stopping.cancel();
    }

    /// Waits until all audit events recorded so far are written.
    pub async fn flush_audit(&self) {
        let inner = self.inner.clone();
        let flushing = tokio::task::spawn_blocking(move || inner.flush_audit());
        // A panic in the task has been logged by the panic hook.
        let _ = flushing.await;
    }

    /// Accepts connections until [`ApiServer::stop`].
    pub fn serve(&self, listener: TcpListener) -> BoxFuture<'_, Result<(), ServeError>> {
        Box::pin(async move {
            let tls = self.inner.config.tls.as_ref().ok_or(ServeError::NoCertificate)?;
            let request_header = self.inner.config.request_header.clone();
            let proxies = request_header.as_ref().map_or(&[][..], |settings| &settings.authorities);
            let acceptor = TlsAcceptor::from(Arc::new(tls_config(tls, proxies)?));
            let front_proxies = match request_header {
                Some(settings) => Some(Arc::new(FrontProxies::new(&tls.client_roots, settings)?)),
                None => None,
            };
            let graceful = GracefulShutdown::new();
            loop {
                let accepted = tokio::select! {
                    () = self.inner.stopping.cancelled() => break,
                    accepted = listener.accept() => accepted,
                };
                match accepted {
                    Ok((stream, _)) => {
                        self.spawn(stream, (acceptor.clone(), front_proxies.clone()), &graceful)
                    }
                    // Most likely out of file descriptors: wait for connections to end.
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection");
                        tokio::time::sleep(Duration::from_millis(50)).await;
                    }
                }
            }
            // New clients get a refused connection at once and can try another server.
            drop(listener);
            let _ = tokio::time::timeout(Duration::from_secs(DRAIN_SECONDS_MAX), graceful.shutdown()).await;
            Ok(())
        })
    }

    fn spawn(
        &self,
        stream: TcpStream,
        (acceptor, front_proxies): (TlsAcceptor, Option<Arc<FrontProxies>>),
        graceful: &GracefulShutdown,
    ) {
        let inner = self.inner.clone();
        let watcher = graceful.watcher();
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            let peer = stream.peer_addr().ok().map(|address| address.ip());
            let handshake =
                tokio::time::timeout(Duration::from_secs(HANDSHAKE_SECONDS_MAX), acceptor.accept(stream));
            let Ok(Ok(stream)) = handshake.await else { return };
            // Read once for each connection: all its requests come from the same certificate.
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let certificate = chain.first();
            let caller = match &front_proxies {
                Some(front_proxies) => front_proxies.caller(chain),
                None => Caller::of_certificate(certificate.map(AsRef::as_ref)),
            };
            let expiry = certificate.and_then(|certificate| expiry_of_certificate(certificate));
            let origin = Origin { caller, peer };
            let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
                if let Some(expiry) = expiry {
                    let left = expiry.duration_since(crate::clock::now(&inner.seams));
                    inner.metrics.certificate(Duration::try_from(left).unwrap_or_default());
                }
                chain::boxed(inner.clone(), origin.clone(), request.map(Body::new))
                    .map_ok(|reply| values::http_date::dated(reply, jiff::Timestamp::now()))
            });
            let mut builder = auto::Builder::new(TokioExecutor::new());
            builder.http2().max_concurrent_streams(STREAMS_MAX);
            let connection =
                builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
            if let Err(error) = watcher.watch(connection).await {
                tracing::debug!(%error, "connection ended");
            }
        });
    }
}

fn tls_config(tls: &Tls, proxies: &[CertificateDer<'static>]) -> Result<ServerConfig, ServeError> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(tls.client_roots.iter().chain(proxies).cloned());
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()?;
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(tls.certificate.clone()));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}
