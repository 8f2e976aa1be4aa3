//! The connections of clients: TLS, the version of HTTP, and the limits of time and size.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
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
use super::clients::AdmittedClients;
use super::effort::WorkBudget;
use super::forwarded::ForwardedClient;
use super::memory::HEAD_BYTES_MAX;
use super::observed::ObservedStream;
use super::relay::{ClientSession, IngressProxy};
use super::rule::ActiveRule;
use super::stream::{ByteStream, ClientStream, ReplayedStream};
use super::table::{RoutingTable, TlsTarget};
use super::workers::ProxyWorkers;
use super::{opening, pool};
use crate::certificates::PROVIDER;
use crate::config::{ListenerAddress, ListenerMode};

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
    clients: AdmittedClients,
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

        if !clients.include(from) {
            continue;
        }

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
            server_name: String::new(),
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

    let stream = TcpStream::from_std(stream)?;
    let is_plain = session.proxy.table.mode(&session.address, "") == ListenerMode::Plain;

    // In some protocols of TCPRoutes, the server speaks first.
    let stream = if is_plain {
        TrackedStream::new(stream, &connection)
    } else {
        let opening = TrackedStream::opened(stream, &connection, OPENING_MAX);
        closing
            .run_until_cancelled(opening)
            .await
            .ok_or(io::ErrorKind::ConnectionAborted)??
    };

    let meter = session.state.meter.clone();
    let mut socket = ObservedStream(stream, meter.clone());
    meter.attach(Some(&session.hold));
    meter.add_layer(HEAD_BYTES_MAX, 0);

    if session.settings.proxy_protocol.contains(session.peer.address)
        && let Some(address) = timeout_at(deadline, opening::proxy_header(&mut socket, &mut ahead)).await??
    {
        session.peer =
            ForwardedClient::new(address, session.peer.is_https, &session.settings.trusted_proxies);
    }

    let (stream, rule): (Box<dyn ByteStream>, _) = if session.peer.is_https {
        let name = timeout_at(deadline, Box::pin(opening::server_name(&mut socket, &mut ahead))).await??;
        let socket = ReplayedStream::new(ahead.freeze(), socket);
        let target = session.proxy.table.tls_target(&session.address, &name);
        let target =
            target.ok_or_else(|| io::Error::other("the name has neither a certificate nor a TLSRoute"))?;
        session.server_name = name;

        if target.stream.is_some() && !target.decrypts {
            (Box::new(socket), target.stream)
        } else {
            meter.add_layer(HEAD_BYTES_MAX, 0);
            let decrypted =
                timeout_at(deadline, Box::pin(handshake(&mut session, tls, &target, socket))).await??;
            (decrypted, target.stream)
        }
    } else if is_plain {
        let rule = session.proxy.table.stream(&session.address, "");
        let rule = rule.ok_or_else(|| io::Error::other("the port has no TCPRoute"))?;
        (Box::new(ReplayedStream::new(ahead.freeze(), socket)), Some(rule))
    } else {
        (Box::new(ReplayedStream::new(ahead.freeze(), socket)), None)
    };

    let stream = ClientStream::new(stream, session.state.clone());

    if let Some(rule) = rule {
        let _busy = connection.busy();
        return Box::pin(pass_on(&session, &rule, stream)).await;
    }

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
    mut tls: Arc<ServerConfig>,
    target: &TlsTarget,
    socket: impl ByteStream,
) -> io::Result<Box<dyn ByteStream>> {
    if let Some(verifier) = &target.asking {
        let mut config = tls_config(tls.cert_resolver.clone(), verifier.clone());
        listener::forbid_resumption(&mut config);
        tls = Arc::new(config);
    }

    // The proxy does not know the protocol of the backend of a TLSRoute.
    if target.decrypts {
        Arc::make_mut(&mut tls).alpn_protocols.clear();
    }

    let accepting = TlsAcceptor::from(tls).accept(socket);
    let effort = WorkBudget::new(&session.proxy.semaphore, &session.hold);

    let stream = match session
        .proxy
        .table
        .owner_of_slow_key(&target.address, &session.server_name)
    {
        Some(namespace) => effort.handshake(&namespace, accepting).await?,
        None => accepting.await?,
    };

    let chain = PresentedChain::new(stream.get_ref().1.peer_certificates().unwrap_or_default());

    if let Some(port) = &target.required {
        let verified = chain
            .verified_by((&effort, &port.namespace), &port.verifier)
            .await;
        verified.map_err(|(_, why)| io::Error::other(why.trim_end()))?;
    }

    session.chain = target.asking.is_some().then_some(chain);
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

/// Connects a client with a backend, without reading what they send.
async fn pass_on(session: &ClientSession, rule: &ActiveRule, stream: ClientStream) -> io::Result<()> {
    if rule.config.is_closed || !rule.policy.config.access.admits(session.peer.address) {
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let namespace = &rule.policy.tenant.name;
    let silence_seconds = rule.policy.config.read_seconds.unwrap_or(0);
    session.state.silence_seconds.store(silence_seconds, Relaxed);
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
        let connecting = async {
            let plain = pool::connect(address).await?;

            let Some(tls) = &backend.tls else {
                return io::Result::<Box<dyn ByteStream>>::Ok(Box::new(plain));
            };

            let effort = WorkBudget::new(&session.proxy.semaphore, &session.hold);
            let encrypted = effort.handshake(namespace, tls.connect(plain, false)?).await?;
            session.state.meter.add_layer(0, 0);
            Ok(Box::new(encrypted) as Box<dyn ByteStream>)
        };

        if let Ok(Ok(connected)) = timeout(pool::CONNECT_MAX, connecting).await {
            listener::relay(stream, connected).await;
            return Ok(());
        }
    }

    Err(io::ErrorKind::NotConnected.into())
}

/// Each handshake reads the table, so a renewed certificate is used at once.
struct CertificateResolver(Arc<RoutingTable>, ListenerAddress);

impl ResolvesServerCert for CertificateResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().trim_end_matches('.');
        let address = self.0.tls_entrance(&self.1, name)?;

        self.0.certificate(&address, name).or_else(|| {
            self.0
                .listener(&address)?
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
