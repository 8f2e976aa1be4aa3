//! The connections of clients: TLS, the version of HTTP, and the limits of time and size.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::BytesMut;
use hyper_util::rt::TokioExecutor;
use hyper_util::server::conn::auto;
use listener::{ConnectionLimits, TrackedConnection, TrackedStream};
use netproxy::shares::network;
use rustls::ServerConfig;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ClientHello, NoClientAuth, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::client_tls::PresentedChain;
use super::effort::WorkBudget;
use super::forwarded::ForwardedClient;
use super::memory::HEAD_BYTES_MAX;
use super::observed::ObservedStream;
use super::relay::{ClientSession, IngressProxy};
use super::rule::ActiveRule;
use super::stream::{ByteStream, ClientStream, ReplayedStream};
use super::table::RoutingTable;
use super::workers::ProxyWorkers;
use super::{opening, pool};
use crate::certificates::PROVIDER;
use crate::config::{INGRESS, ListenerAddress};

/// Time for the first byte, the header of the PROXY protocol and the TLS handshake.
const OPENING_MAX: Duration = Duration::from_secs(10);

const LIMITS: ConnectionLimits = ConnectionLimits {
    first_head: Duration::from_secs(75),
    idle: Duration::from_secs(75),
    head_bytes: HEAD_BYTES_MAX,
    http2_head_bytes: HEAD_BYTES_MAX as u32,
    streams: 250,
};

/// The part of one response in HTTP/2 that waits for a slow client, besides its last frame.
const SENDING_BYTES: usize = 64 << 10;

/// The certificate for names without one. Load balancers that encrypt without verifying rely on it.
static FALLBACK: LazyLock<Option<Arc<CertifiedKey>>> = LazyLock::new(|| {
    let key = rcgen::KeyPair::generate().ok()?;
    let mut fields = rcgen::CertificateParams::new(["ingress.invalid".to_owned()]).ok()?;

    fields.distinguished_name.push(
        rcgen::DnType::CommonName,
        "Kontiki has no certificate for this host",
    );

    let chain = vec![fields.self_signed(&key).ok()?.der().clone()];

    CertifiedKey::from_der(chain, key.serialize_der().try_into().ok()?, &PROVIDER)
        .ok()
        .map(Arc::new)
});

/// Serves one listener address. Its connections outlast it.
pub async fn serve(
    listener: TcpListener,
    ranges: netproxy::model::OpenRanges,
    (proxy, workers): (Arc<IngressProxy>, Arc<ProxyWorkers>),
    address: ListenerAddress,
) {
    let mut tls = tls_config(
        Arc::new(CertificateResolver(proxy.table.clone(), address.clone())),
        Arc::new(NoClientAuth),
    );

    // A client keeps its ticket itself, so other clients cannot displace its session. Without one, it repeats the handshake.
    if let Ok(ticketer) = rustls::crypto::aws_lc_rs::Ticketer::new() {
        tls.ticketer = ticketer;
    }

    let tls = Arc::new(tls);

    loop {
        let (stream, from) = netproxy::listen::accept_within(&listener, &ranges).await;

        let Some((is_tls, settings)) = proxy.table.listener(&address) else {
            continue;
        };

        let (Some(connection), Ok(stream)) = (proxy.connections.admit(from.ip()), stream.into_std()) else {
            continue;
        };

        let worker = workers.least_busy();
        let generation = proxy.drain.generation();

        let session = ClientSession {
            proxy: proxy.clone(),
            worker: worker.clone(),
            address: address.clone(),
            peer: ForwardedClient::new(from.ip(), is_tls, &settings.trusted_proxies),
            settings,
            chain: (!is_tls).then(PresentedChain::default),
            state: Arc::default(),
            hold: proxy.capacity.enter(network(from.ip()), None),
        };

        let eviction = session.hold.eviction().clone();

        let serving = serve_connection(
            stream,
            tls.clone(),
            session,
            connection,
            generation.closing.child_token(),
        );

        let reporting = async move {
            if let Some(Err(error)) = eviction.run_until_cancelled(serving).await {
                tracing::debug!(client = %from, %error, "connection to the ingress proxy failed");
            }
        };

        generation.connections.spawn_on(reporting, &worker.runtime);
    }
}

async fn serve_connection(
    stream: std::net::TcpStream,
    tls: Arc<ServerConfig>,
    mut session: ClientSession,
    connection: TrackedConnection,
    closing: CancellationToken,
) -> io::Result<()> {
    let deadline = Instant::now() + OPENING_MAX;
    let mut ahead = BytesMut::new();

    let opened = closing.run_until_cancelled(TrackedStream::opened(
        TcpStream::from_std(stream)?,
        &connection,
        OPENING_MAX,
    ));

    let meter = session.state.meter.clone();

    let mut socket = ObservedStream(
        opened.await.ok_or(io::ErrorKind::ConnectionAborted)??,
        meter.clone(),
    );

    meter.attach(Some(&session.hold));
    meter.add_layer(HEAD_BYTES_MAX, 0);

    if session.settings.proxy_protocol.contains(session.peer.address)
        && let Some(address) = timeout_at(deadline, opening::proxy_header(&mut socket, &mut ahead)).await??
    {
        session.peer =
            ForwardedClient::new(address, session.peer.is_https, &session.settings.trusted_proxies);
    }

    let stream: Box<dyn ByteStream> = if session.peer.is_https {
        let name = timeout_at(deadline, Box::pin(opening::server_name(&mut socket, &mut ahead))).await??;
        let socket = ReplayedStream::new(ahead.freeze(), socket);

        if let Some(rule) = session.proxy.table.stream(&session.address, &name) {
            let _busy = connection.busy();

            session.state.silence_seconds.store(
                rule.policy.config.read_seconds.unwrap_or(0),
                std::sync::atomic::Ordering::Relaxed,
            );

            let stream = ClientStream::new(Box::new(socket), session.state.clone());
            return Box::pin(pass_through(&session, &rule, stream)).await;
        }

        // The Gateway API wants a name without a route to be refused by closing, and not with an alert.
        if session.address.0 != INGRESS
            && !name.is_empty()
            && session.proxy.table.certificate(&session.address, &name).is_none()
        {
            return Err(io::Error::other(
                "the name has neither a certificate nor a TLSRoute",
            ));
        }

        meter.add_layer(HEAD_BYTES_MAX, 0);
        timeout_at(deadline, Box::pin(handshake(&mut session, tls, &name, socket))).await??
    } else {
        Box::new(ReplayedStream::new(ahead.freeze(), socket))
    };

    let stream = ClientStream::new(stream, session.state.clone());
    let session = Arc::new(session);
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http1().title_case_headers(true);
    builder.http2().max_send_buf_size(SENDING_BYTES);
    let answer = move |request| session.answer(request);
    listener::serve_with(builder, stream, &connection, LIMITS, &closing, answer).await;
    Ok(())
}

async fn handshake(
    session: &mut ClientSession,
    tls: Arc<ServerConfig>,
    name: &str,
    socket: impl ByteStream,
) -> io::Result<Box<dyn ByteStream>> {
    let table = &session.proxy.table;
    let address = &session.address;

    let asking = table.verifier(address, name).map(|verifier| {
        let mut config = tls_config(tls.cert_resolver.clone(), verifier);
        listener::forbid_resumption(&mut config);
        Arc::new(config)
    });

    let accepting = TlsAcceptor::from(asking.clone().unwrap_or(tls)).accept(socket);

    let stream = match table.owner_of_slow_key(address, name) {
        Some(namespace) => {
            WorkBudget::new(&session.proxy.semaphore, &session.hold)
                .handshake(&namespace, accepting)
                .await?
        }
        None => accepting.await?,
    };

    session.chain =
        asking.map(|_| PresentedChain::new(stream.get_ref().1.peer_certificates().unwrap_or_default()));

    Ok(Box::new(stream))
}

pub fn tls_config(
    certificates: Arc<dyn ResolvesServerCert>,
    verifier: Arc<dyn ClientCertVerifier>,
) -> ServerConfig {
    let mut config = ServerConfig::builder_with_provider(PROVIDER.clone())
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions")
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificates);

    config.alpn_protocols = vec![b"h2".into(), b"http/1.1".into(), b"http/1.0".into()];
    config
}

/// Connects a client with a backend that terminates TLS itself.
async fn pass_through(session: &ClientSession, rule: &ActiveRule, stream: ClientStream) -> io::Result<()> {
    if rule.config.is_closed || !rule.policy.config.access.admits(session.peer.address) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let namespace = &rule.policy.tenant.name;
    session.state.meter.add_layer(0, 0);
    session.hold.assign(namespace);
    session.hold.take_slot();
    let backend = rule.by_weight().ok_or(io::ErrorKind::NotFound)?;

    let addresses = session
        .proxy
        .addresses(namespace, backend)
        .await
        .ok_or(io::ErrorKind::NotFound)?;

    for address in addresses.in_turn().take(pool::ATTEMPTS_MAX) {
        if let Ok(Ok(backend)) = timeout(pool::CONNECT_MAX, pool::connect(address)).await {
            listener::relay(stream, backend).await;
            return Ok(());
        }
    }

    Err(io::ErrorKind::NotConnected.into())
}

/// Each handshake reads the table, so a renewed certificate is used at once.
struct CertificateResolver(Arc<RoutingTable>, ListenerAddress);

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let found = self.0.certificate(
            &self.1,
            hello.server_name().unwrap_or_default().trim_end_matches('.'),
        );

        found.or_else(|| {
            self.0
                .listener(&self.1)?
                .1
                .has_fallback_certificate
                .then(|| FALLBACK.clone())?
        })
    }
}

impl std::fmt::Debug for CertificateResolver {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.1.fmt(out)
    }
}
