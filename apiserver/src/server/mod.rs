//! The API server as a library, and the entry of every request.
//!
//! This module starts and stops the server, accepts TLS connections and reads client certificates. It passes each
//! request to [`chain`], which calls the filters in their order and then a handler. [`background`] contains the tasks
//! that run without a request. The other modules are operations for the program that embeds the server.
//!
//! Upstream: `k8s.io/apiserver/pkg/server`.

mod administrator;
mod background;
mod census;
pub(crate) mod chain;
mod costs;
mod dispatch;
mod encoding;
mod epochs;
#[cfg(test)]
mod large_clusters;
#[cfg(test)]
mod lean_reads;
mod notice;
pub mod proxy;
#[cfg(test)]
mod read_costs;
mod saved_states;
mod settings;
mod trust;

pub use administrator::RecordCertificateError;
pub use background::bootstrap::PublishedEndpoints;
pub use census::ObjectCensus;

use crate::filters::authentication::{ConnectionInfo, FrontProxyVerifier, RequestOrigin, TransportIdentity};
use crate::filters::revocation::ConnectionCredentials;
use crate::handlers::admission::{AdmissionPolicies, AdmissionWebhooks};
use crate::handlers::connect::node_stream::{self, NodeStream, NodeStreamError};
use crate::resources::clock;
use crate::state::config::{ApiServerConfig, ServingTls};
use crate::state::images::ImageEndpoints;
use crate::state::local::LoopbackClient;
use crate::state::{ApiServerState, ClientAuthorities};
use access::UserInfo;
use access::authn::ClientCertificate;
use access::credential_uses::CredentialUses;
use access::pki::{KeyLineage, certificates};
use axum::body::Body;
use background::bootstrap;
use futures::future::BoxFuture;
use futures::{FutureExt as _, TryFutureExt as _};
use jiff::Timestamp;
use listener::{ConnectionLimits, ConnectionTracker, TrackedConnection, TrackedStream, share_of_files};
use raft_store::{Env, Store};
use rustls::ServerConfig;
use rustls::pki_types::CertificateDer;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_util::task::TaskTracker;

/// Time limit of a TLS handshake.
const HANDSHAKE_SECONDS_MAX: u64 = 10;
/// Time that requests in flight get when the server stops.
const DRAIN_SECONDS_MAX: u64 = 10;

/// The times and sizes are those of upstream.
const LIMITS: ConnectionLimits = ConnectionLimits {
    first_head: Duration::from_secs(32),
    idle: Duration::from_secs(90),
    head_bytes: 1 << 20,
    http2_head_bytes: 1 << 20,
    streams: 250,
};

/// What a connection keeps of a response that its client does not read: two records of TLS.
const ENCRYPTED_BYTES_MAX: usize = 32 << 10;
/// Number of connections that have shown no credential yet, and of the others.
const ANONYMOUS_MAX: usize = 2048;
const AUTHENTICATED_MAX: usize = 32_768;
/// The server has one authenticated connection at most, and half an anonymous one, for each this many bytes of its memory. The
/// buffers of a connection whose client does not read take a fifth of that.
const MEMORY_BYTES_A_CONNECTION: usize = 512 << 10;

/// Why the server cannot accept connections.
#[derive(Debug, thiserror::Error)]
pub enum ApiServeError {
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
    pub(crate) inner: Arc<ApiServerState>,
    /// Set by [`ApiServer::pinned`].
    pub(crate) epoch: Option<raft_store::RewindEpoch>,
}

impl ApiServer {
    /// Creates a server with the system's clock and random generator.
    pub fn new(config: ApiServerConfig, store: Store) -> Self {
        Self::with_env(config, store, Env::system())
    }

    /// A server with an injected clock and randomness.
    pub fn with_env(config: ApiServerConfig, store: Store, env: Env) -> Self {
        let mut state = ApiServerState::new(config, store, env, chain::boxed);
        let manifests = &state.config.admission_manifests;
        state.reviewers.push(Arc::new(AdmissionPolicies::new(manifests)));

        state.reviewers.push(Arc::new(AdmissionWebhooks::new(
            &state.config.webhook_credentials,
            manifests,
        )));

        Self {
            inner: Arc::new(state),
            epoch: None,
        }
    }

    /// Creates the objects of every cluster (system namespaces, bootstrap roles, the `kubernetes` Service) and starts the
    /// background tasks; afterwards the server is ready. Safe to call again, and on several servers at once.
    pub fn bootstrap(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            bootstrap::run(&self.inner).await;

            if !self.inner.set_bootstrapped() {
                background::start(&self.inner);
            }
        })
    }

    /// Updates the endpoints of the `kubernetes` Service to the addresses of the servers, if the addresses or the objects
    /// differ from those in `seen`, which the last call set.
    pub async fn advertise(&self, seen: &mut Option<PublishedEndpoints>) {
        bootstrap::advertise(&self.inner, seen).await;
    }

    /// Writes all objects again that are not encrypted as new ones would be. Returns their number.
    ///
    /// # Errors
    /// The store does not accept the writes, or an object cannot be decrypted.
    pub fn reseal(&self) -> BoxFuture<'_, Result<usize, String>> {
        Box::pin(async move {
            background::reseal::all(&self.inner)
                .await
                .map_err(|error| error.to_string())
        })
    }

    /// Trusts the authorities of `cluster` for clients and node agents, in place of those of the configuration, and shows
    /// aggregated API servers a certificate of `front_proxy`. Connections with a certificate of another authority end.
    pub fn trust(&self, cluster: &KeyLineage, front_proxy: &KeyLineage) {
        trust::replace(&self.inner, cluster, front_proxy);
    }

    /// The client certificates that users have shown.
    pub fn sightings(&self) -> &CredentialUses {
        &self.inner.sightings
    }

    /// Whether `/readyz` reports that the server is ready.
    pub fn ready(&self) -> bool {
        self.inner.is_ready()
    }

    /// An in-memory client of this server that acts as `identity`.
    pub fn local(&self, identity: UserInfo, user_agent: &str) -> LoopbackClient {
        self.inner
            .client(identity, user_agent)
            .pinned(self.epoch.filter(|_| self.inner.saved.is_some()))
    }

    /// Upgrades a request for a path of a node's agent to a protocol, directly or through the tunnel of the node.
    ///
    /// # Errors
    /// The agent does not answer within 20 seconds, has the certificate of another node, or refuses.
    pub fn node_stream<'a>(
        &'a self,
        node: &'a str,
        path: &'a str,
        protocol: &'a str,
    ) -> BoxFuture<'a, Result<NodeStream, NodeStreamError>> {
        Box::pin(node_stream::open(&self.inner, node, path, protocol))
    }

    /// Sends a request to a node's agent, directly or through the tunnel of the node. The caller limits the time for the response.
    ///
    /// # Errors
    /// The agent cannot be reached within 20 seconds, or has the certificate of another node.
    pub fn node_request<'a>(
        &'a self,
        node: &'a str,
        request: http::Request<Body>,
    ) -> BoxFuture<'a, Result<http::Response<Body>, NodeStreamError>> {
        Box::pin(node_stream::send(&self.inner, node, request))
    }

    /// Passes the requests for images to `endpoints`. Only the first call has an effect.
    pub fn serve_images(&self, endpoints: std::sync::Weak<dyn ImageEndpoints>) {
        self.inner.images.endpoints.get_or_init(|| endpoints);
    }

    /// Ends watches. [`ApiServer::serve`] returns when the requests in progress are answered.
    pub fn stop(&self) {
        self.inner.stopping.cancel();
    }

    /// Waits until all audit events recorded so far are written.
    pub async fn flush_audit(&self) {
        let inner = self.inner.clone();
        let flushing = tasks::spawn_blocking(move || inner.flush_audit());

        // A panic in the task has been logged by the panic hook.
        let _ = flushing.await;

        if let Some(webhook) = self
            .inner
            .config
            .audit
            .as_ref()
            .and_then(|audit| audit.webhook.as_ref())
        {
            webhook.flush().await;
        }
    }

    /// Accepts connections until [`ApiServer::stop`].
    pub fn serve(&self, listener: TcpListener) -> BoxFuture<'_, Result<(), ApiServeError>> {
        Box::pin(async move {
            listener::widen_backlog(&listener);
            let fitting = self.inner.config.memory_bytes / MEMORY_BYTES_A_CONNECTION;
            let anonymous = share_of_files(ANONYMOUS_MAX.min(fitting / 2), 4);
            let authenticated = share_of_files(AUTHENTICATED_MAX.min(fitting), 2);
            let connections = ConnectionTracker::authenticating("API", anonymous, authenticated);
            let tasks = TaskTracker::new();

            let accepting = panics::retrying("listener", || {
                accept(&self.inner, &listener, &connections, &tasks)
            });

            self.inner
                .stopping
                .run_until_cancelled(accepting)
                .await
                .transpose()?;

            // New clients get a refused connection at once and can try another server.
            drop(listener);
            tasks.close();
            let _ = tokio::time::timeout(Duration::from_secs(DRAIN_SECONDS_MAX), tasks.wait()).await;
            Ok(())
        })
    }
}

/// Accepts connections until the TLS settings cannot be used.
async fn accept(
    server: &Arc<ApiServerState>,
    listener: &TcpListener,
    connections: &ConnectionTracker,
    tasks: &TaskTracker,
) -> Result<Infallible, ApiServeError> {
    let mut handshakes = HandshakeConfig::new(server)?;

    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                let Some(connection) = connections.admit(from.ip()) else {
                    continue;
                };

                if handshakes.trusted.has_changed().unwrap_or(false) {
                    handshakes = HandshakeConfig::new(server)?;
                }

                let socket = TrackedStream::new(stream, &connection);
                let tls = handshakes.clone();
                tasks.spawn(converse(server.clone(), socket, (connection, from.ip()), tls));
            }
            // Most likely out of file descriptors: wait for connections to end.
            Err(error) => {
                tracing::warn!(%error, "failed to accept a connection");
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
}

/// The TLS settings and the authorities that verify new connections.
#[derive(Clone)]
struct HandshakeConfig {
    acceptor: TlsAcceptor,
    front_proxies: Option<Arc<FrontProxyVerifier>>,
    /// It has seen the authorities that the other fields use.
    trusted: watch::Receiver<Option<Arc<ClientAuthorities>>>,
}

impl HandshakeConfig {
    fn new(server: &ApiServerState) -> Result<Self, ApiServeError> {
        let tls = server.config.tls.as_ref().ok_or(ApiServeError::NoCertificate)?;
        let mut trusted = server.trusted.subscribe();

        let rotated = trusted
            .borrow_and_update()
            .as_ref()
            .map(|trusted| certificates(&trusted.pem));

        let users = rotated.as_ref().unwrap_or(&tls.client_roots);
        let request_header = server.config.request_header.clone();

        let proxies = request_header
            .as_ref()
            .map_or(&[][..], |settings| &settings.authorities);

        let acceptor = TlsAcceptor::from(Arc::new(tls_config(tls, users.iter().chain(proxies))?));

        let front_proxies = request_header
            .map(|settings| FrontProxyVerifier::new(users, settings))
            .transpose()?;

        Ok(Self {
            acceptor,
            front_proxies: front_proxies.map(Arc::new),
            trusted,
        })
    }
}

/// Answers the requests of one connection.
async fn converse(
    server: Arc<ApiServerState>,
    socket: TrackedStream,
    (connection, peer): (TrackedConnection, IpAddr),
    HandshakeConfig {
        acceptor,
        front_proxies,
        trusted,
    }: HandshakeConfig,
) {
    // The state of TLS is boxed, because each future that owns it would have room for a copy as long as the connection is open.
    let handshake = tokio::time::timeout(
        Duration::from_secs(HANDSHAKE_SECONDS_MAX),
        acceptor.accept(socket),
    );

    let Ok(Ok(mut stream)) = Box::pin(handshake.map_ok(|accepted| accepted.map(Box::new))).await else {
        return;
    };

    stream.get_mut().1.set_buffer_limit(Some(ENCRYPTED_BYTES_MAX));

    // Read once for each connection: all its requests come from the same certificate.
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();

    let caller = match &front_proxies {
        Some(front_proxies) => front_proxies.caller(chain),
        None => TransportIdentity::of_certificate(chain.first().map(AsRef::as_ref)),
    };

    if let TransportIdentity::Known(user) = &caller {
        connection.authenticate(crate::filters::parties::party(user));
    }

    let following = trust::follow(&server, (&caller, peer), chain, &connection, trusted);
    let expiry = listener::expiry(chain).inspect(|expiry| connection.close_at(*expiry));

    let certificate = caller
        .user()
        .and(chain.first())
        .and_then(|leaf| ClientCertificate::parse(leaf));

    let link = ConnectionInfo {
        credentials: Arc::new(ConnectionCredentials::new(&connection, certificate)),
        connection: connection.clone(),
        expiry: expiry.and_then(|expiry| expiry.try_into().ok()),
        is_server: !matches!(caller, TransportIdentity::Known(_)) && is_of_server(&server, chain),
    };

    let stopping = server.stopping.clone();

    let answer = move |request: http::Request<hyper::body::Incoming>| {
        following
            .iter()
            .for_each(|following| following.request(request.uri().path()));

        let mut origin = RequestOrigin {
            caller: caller.clone(),
            peer: Some(peer),
        };

        if let Some(expiry) = link.expiry {
            let left = expiry.duration_since(clock::now(&server.env));

            server
                .metrics
                .certificate(Duration::try_from(left).unwrap_or_default());

            // The connection closes a little later if the date has jumped.
            if !left.is_positive() {
                origin.caller = TransportIdentity::Unreadable;
            }
        }

        chain::from_network(server.clone(), origin, link.clone(), request.map(Body::new)).map(dated)
    };

    listener::serve(stream, &connection, LIMITS, &stopping, answer).await;
}

/// Adds the date. HTTP/2 does not index a sensitive value, so a connection does not keep its last dates, which take 9 kB.
fn dated<B>(reply: http::Response<B>) -> http::Response<B> {
    let mut reply = values::http_date::dated(reply, Timestamp::now());

    if let Some(date) = reply.headers_mut().get_mut(http::header::DATE) {
        date.set_sensitive(true);
    }

    reply
}

/// Whether a chain is the one for node agents. The handshake alone also accepts the authorities of front proxies.
fn is_of_server(server: &ApiServerState, chain: &[CertificateDer<'_>]) -> bool {
    let user = chain
        .first()
        .and_then(|leaf| access::authn::user_of_certificate(leaf));

    user.is_some_and(|user| user.name == access::users::KUBELET_CLIENT)
        && server.agents.roots.accepts_client(chain)
}

fn tls_config<'a>(
    tls: &ServingTls,
    clients: impl Iterator<Item = &'a CertificateDer<'static>>,
) -> Result<ServerConfig, ApiServeError> {
    let roots: Vec<_> = clients.cloned().collect();
    let verifier = Arc::new(access::pki::ClientCertificateVerifier::new(&roots)?);

    let mut config = ServerConfig::builder_with_provider(access::pki::provider())
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::new(tls.certificate.clone()));

    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    listener::forbid_resumption(&mut config);
    Ok(config)
}
