//! Listens for DNS queries on UDP and TCP. It answers names of the cluster and forwards other queries.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::FutureExt as _;
use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::Name;
use listener::{ConnectionTracker, TrackedConnection, TrackedStream, share_of_files};
use node_problems::NodeProblems;
use parking_lot::RwLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};
use tokio_util::sync::CancellationToken;

use super::backlog::QueryBacklog;
use super::cache::{self, DnsCache};
use super::clients::AllowedClients;
use super::counts::DnsMetrics;
use super::forward::{DnsForwarder, DnsRoutes, PACKET_MAX};
use super::loops::LoopDetector;
use super::message::{self, QueryOutcome};
use super::silence::NameserverHealth;
use super::zone::DnsZone;
use crate::dns_fallback::ResolverNodes;
use crate::held_sockets;
use crate::host::CopyConfinement;
use crate::shares::{CapacityPool, FairSemaphore};

/// Maximum number of queries that wait for other resolvers, as in kubeadm's CoreDNS configuration. Each holds at most a packet
/// and a socket. Beyond it, the newest queries of the client with the most fail.
const QUERIES_MAX: usize = 1000;
/// Maximum number of concurrent TCP connections. Each can hold a query and a reply of 64 KiB.
const CONNECTIONS_MAX: usize = 1024;
/// Number of datagrams that are received before the next one is answered.
const RECEIVED_MAX: usize = 256;
/// After an answer that has taken this time, the other tasks of the thread get their turn.
const COSTLY: Duration = Duration::from_micros(500);
/// How long an idle TCP connection stays open.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The zone, which the proxy updates while the sockets answer queries from it.
#[derive(Debug)]
pub struct DnsResolver {
    zone: RwLock<DnsZone>,
    upstreams: RwLock<Vec<SocketAddr>>,
    routes: RwLock<DnsRoutes>,
    cache: RwLock<DnsCache>,
    forwarder: DnsForwarder,
    silence: NameserverHealth,
    loops: LoopDetector,
    forwarding: CapacityPool,
    /// The clients over TCP take turns at the zone, whose largest replies take milliseconds.
    answering: FairSemaphore,
    counts: Arc<DnsMetrics>,
    clients: AllowedClients,
    confinement: CopyConfinement,
    pub(super) problems: NodeProblems,
    pub(crate) nodes: ResolverNodes,
    /// Cancelled when the zone has been complete for the first time.
    pub(crate) zone_loaded: CancellationToken,
    /// Cancelled when the resolvers of domains have been read.
    pub(crate) routes_loaded: CancellationToken,
}

/// The sockets on which a resolver listens. They belong to the network namespace in which they were created.
#[derive(Debug)]
pub struct DnsSockets {
    udp: std::net::UdpSocket,
    tcp: std::net::TcpListener,
}

impl DnsSockets {
    /// Listens on an address.
    ///
    /// # Errors
    /// The address is in use, or does not belong to this host.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        Self::bind_with(address, std::net::UdpSocket::bind)
    }

    /// Like [`Self::bind`], and queries over UDP wait during a restart. systemd does not get the other socket: the host check
    /// would find its port in use.
    pub(crate) fn bind_held(address: SocketAddr) -> io::Result<Self> {
        Self::bind_with(address, held_sockets::udp)
    }

    fn bind_with(
        address: SocketAddr,
        bind_udp: fn(SocketAddr) -> io::Result<std::net::UdpSocket>,
    ) -> io::Result<Self> {
        let bind = || {
            let sockets = Self {
                udp: bind_udp(address)?,
                tcp: std::net::TcpListener::bind(address)?,
            };

            sockets.udp.set_nonblocking(true)?;
            sockets.tcp.set_nonblocking(true)?;
            Ok(sockets)
        };

        bind().map_err(|error: io::Error| {
            io::Error::new(
                error.kind(),
                format!("cannot listen for DNS queries on {address}: {error}"),
            )
        })
    }
}

impl DnsResolver {
    /// Creates a resolver that forwards queries for names outside the zone to `upstreams`, in this order.
    pub fn new(zone: DnsZone, upstreams: Vec<SocketAddr>) -> Self {
        Self {
            zone: RwLock::new(zone),
            upstreams: RwLock::new(upstreams),
            routes: RwLock::default(),
            cache: RwLock::default(),
            forwarder: DnsForwarder::default(),
            silence: NameserverHealth::default(),
            loops: LoopDetector::default(),
            forwarding: CapacityPool::new(usize::MAX, share_of_files(QUERIES_MAX, 4)),
            answering: FairSemaphore::new(1, 1),
            counts: Arc::default(),
            clients: AllowedClients::All,
            confinement: CopyConfinement::default(),
            problems: NodeProblems::default(),
            nodes: ResolverNodes::default(),
            zone_loaded: CancellationToken::new(),
            routes_loaded: CancellationToken::new(),
        }
    }

    pub(crate) fn counted_in(self, counts: Arc<DnsMetrics>) -> Self {
        Self { counts, ..self }
    }

    pub(crate) fn reporting_to(self, problems: NodeProblems) -> Self {
        Self { problems, ..self }
    }

    pub(crate) fn confined_by(self, confinement: CopyConfinement) -> Self {
        Self { confinement, ..self }
    }

    /// Sets the resolvers of domains, which precede the upstreams.
    pub(super) fn route(&self, routes: DnsRoutes) {
        let upstreams = self.upstreams.read().clone();

        let has_root = routes.of(&Name::root()).is_some();

        self.silence
            .retain(|servers| routes.has(servers) || (!has_root && servers == upstreams));

        self.loops.clear();
        self.counts
            .retain_resolvers(|server| routes.has_server(server) || upstreams.contains(&server));

        *self.routes.write() = routes;
        *self.cache.write() = DnsCache::default();
    }

    /// Answers these clients only. Others are refused.
    #[must_use]
    pub fn only_for(mut self, clients: AllowedClients) -> Self {
        self.clients = clients;
        self
    }

    /// Updates the zone.
    pub fn update(&self, update: impl FnOnce(&mut DnsZone)) {
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let mut zone = self.zone.write();

        update(&mut zone);
        zone.note_change(u32::try_from(now).unwrap_or(u32::MAX));
    }

    /// Declares that all existing Services and EndpointSlices are in the zone.
    pub(crate) fn complete_zone(&self) {
        self.update(DnsZone::complete);
        self.zone_loaded.cancel();
    }

    /// Replaces the servers to which queries are forwarded.
    pub fn forward_to(&self, upstreams: Vec<SocketAddr>) {
        let earlier = std::mem::replace(&mut *self.upstreams.write(), upstreams.clone());

        self.silence.replace(&earlier, &upstreams);

        // This forgets the replies and the silence of the earlier servers.
        let routes = self.routes.read().clone();
        self.route(routes);
    }

    /// Reports nameservers that do not respond or that send queries back, for as long as it is polled.
    pub(crate) async fn watch_nameservers(&self) {
        futures::future::join(
            self.silence.watch(&self.problems),
            self.loops.watch(&self.problems),
        )
        .await;
    }

    /// A query that causes a panic gets no reply.
    async fn reply(&self, query: &[u8], client: IpAddr, datagram: bool) -> Option<Vec<u8>> {
        controller_runtime::panics::contained("dns", client, self.resolve(query, client, datagram)).await?
    }

    async fn resolve(&self, query: &[u8], client: IpAddr, datagram: bool) -> Option<Vec<u8>> {
        let began = Instant::now();

        let turn = if datagram {
            None
        } else {
            Some(self.answering.take(&Arc::default(), client).await)
        };

        let outcome = if self.admits(client) {
            message::answer(&self.zone.read(), query, datagram)
        } else {
            message::refused(query, datagram)
        };

        if let Some(_turn) = turn {
            tokio::task::yield_now().await;
        }

        let reply = match outcome {
            QueryOutcome::Forward(request) => match self.rewrite(&request) {
                Some(target) => Box::pin(self.rewritten(client, &request, target, datagram)).await,
                None => {
                    self.complete(client, QueryOutcome::Forward(request), query, datagram)
                        .await
                }
            },
            outcome => self.complete(client, outcome, query, datagram).await,
        }?;

        self.counts
            .answered(query, &reply, client, datagram, began.elapsed());
        Some(reply)
    }

    /// With another CNI plugin, a node has no address in the pod network, and diverts its queries from its own address.
    fn admits(&self, client: IpAddr) -> bool {
        let admits_nodes = matches!(self.clients, AllowedClients::Plugged(..));
        self.clients.include(client) || (admits_nodes && self.nodes.has_address(client))
    }

    fn rewrite(&self, request: &Message) -> Option<Name> {
        let routes = self.routes.read();
        routes.rewrites.get(&request.queries.first()?.name).cloned()
    }

    /// Answers with the records of `target`, under the name that the client has asked for.
    async fn rewritten(
        &self,
        client: IpAddr,
        request: &Message,
        target: Name,
        datagram: bool,
    ) -> Option<Vec<u8>> {
        let mut lookup = request.clone();
        let asked = std::mem::replace(&mut lookup.queries.first_mut()?.name, target.clone());
        let lookup = lookup.to_vec().ok()?;

        let outcome = message::answer(&self.zone.read(), &lookup, datagram);

        let mut reply = Message::from_vec(&self.complete(client, outcome, &lookup, datagram).await?).ok()?;
        reply.queries.clone_from(&request.queries);

        for record in reply.answers.iter_mut().filter(|record| record.name == target) {
            record.name.clone_from(&asked);
        }

        bytes(message::encoded(reply, request, datagram))
    }

    /// Asks other resolvers for what the zone lacks.
    async fn complete(
        &self,
        client: IpAddr,
        outcome: QueryOutcome,
        query: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        match outcome {
            QueryOutcome::Forward(request) => match self.forward(client, &request, query, datagram).await {
                Some(reply) => Some(reply),
                None => bytes(message::encoded(
                    message::failure(&request, ResponseCode::ServFail),
                    &request,
                    datagram,
                )),
            },
            QueryOutcome::Alias(alias) => {
                let lookup = alias.lookup()?;

                let found = self
                    .forward(client, &Message::from_vec(&lookup).ok()?, &lookup, datagram)
                    .await;

                bytes(alias.resolved(found.as_deref(), datagram))
            }
            outcome => bytes(outcome),
        }
    }

    pub(super) fn resolvers_of(&self, name: &Name) -> Vec<SocketAddr> {
        let routed = self.routes.read().of(name);

        routed.unwrap_or_else(|| self.upstreams.read().clone())
    }

    async fn forward(
        &self,
        client: IpAddr,
        query: &Message,
        encoded: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        let name = &query.queries.first()?.name;

        // After a failure, some clients would not try the next domain of their search path.
        if self.loops.catch_probe(name) || !self.confinement.may_forward_queries() {
            let denial = message::failure(query, ResponseCode::NXDomain);
            return bytes(message::encoded(denial, query, datagram));
        }

        if let Some(addresses) = self.routes.read().hosts.get(name) {
            let reply = message::with_addresses(query, addresses);
            return bytes(message::encoded(reply, query, datagram));
        }

        let cached = self.cache.read().get(query);

        let reply = match cached {
            Some(mut reply) => {
                self.counts.hits[usize::from(reply.answers.is_empty())].inc();
                message::rotate(&mut reply);
                reply.to_vec().ok()?
            }
            None => {
                let reply = self.ask(client, name, encoded, datagram).await?;
                let reply = adjusted(&reply).unwrap_or(reply);

                let mut cache = self.cache.write();
                cache.put(client, query, &reply);
                self.counts.entries.set(cache.count() as i64);
                reply
            }
        };

        // A reply that fills the buffer may have lost its end.
        let fits = reply.len() <= usize::from(query.max_payload()) && reply.len() < PACKET_MAX;

        if fits || !datagram {
            Some(reply)
        } else {
            bytes(message::shortened(&reply, query))
        }
    }

    /// Returns the reply of the resolvers of a name, as they have sent it.
    async fn ask(&self, client: IpAddr, name: &Name, query: &[u8], datagram: bool) -> Option<Vec<u8>> {
        let servers = self.resolvers_of(name);
        let domain = self.routes.read().domain_of(name);
        let usable = self.loops.usable(&domain, &servers);

        if usable.is_empty() {
            return None;
        }

        let hold = self.forwarding.enter(client, None);
        hold.take_slot();

        let asking = async {
            self.counts.misses.inc();
            Box::pin(self.forwarder.ask(&self.counts, &usable, query, datagram)).await
        };

        let Some(reply) = hold.eviction().run_until_cancelled(asking).await else {
            self.counts.rejects.inc();
            return None;
        };

        // The settings may have changed while the query waited.
        if self.resolvers_of(name) == servers {
            self.silence.note(&servers, reply.is_some());

            if reply.as_deref().is_none_or(message::is_server_failure) {
                self.loops.suspect(&domain, &usable);
            }
        }

        reply
    }
}

/// Limits the TTLs in the reply of another resolver, and varies the order of its records. `None` if it has to stay as it is,
/// because it is signed or cannot be decoded.
fn adjusted(reply: &[u8]) -> Option<Vec<u8>> {
    let mut reply = Message::from_vec(reply).ok()?;

    if reply.signature.is_some() {
        return None;
    }

    cache::limit_ttl(&mut reply);
    message::rotate(&mut reply);
    reply.to_vec().ok()
}

fn bytes(outcome: QueryOutcome) -> Option<Vec<u8>> {
    match outcome {
        QueryOutcome::Reply(bytes) => Some(bytes),
        QueryOutcome::Forward(_) | QueryOutcome::Alias(_) | QueryOutcome::Ignore => None,
    }
}

/// Answers queries until `stop`. Sockets for forwarded queries are created in the network namespace of the caller.
///
/// # Errors
/// The sockets cannot be used.
pub async fn serve(
    resolver: Arc<DnsResolver>,
    sockets: DnsSockets,
    stop: CancellationToken,
) -> io::Result<()> {
    let udp = Arc::new(UdpSocket::from_std(sockets.udp)?);
    let tcp = TcpListener::from_std(sockets.tcp)?;
    let datagrams = serve_udp(resolver.clone(), udp);
    let streams = serve_tcp(resolver, tcp);

    tokio::select! {
        () = stop.cancelled() => {}
        () = datagrams => {}
        () = streams => {}
    }

    Ok(())
}

async fn serve_udp(resolver: Arc<DnsResolver>, socket: Arc<UdpSocket>) {
    let mut packet = vec![0; PACKET_MAX];
    let mut backlog = QueryBacklog::default();

    loop {
        for _ in 0..RECEIVED_MAX {
            let Ok((length, from)) = socket.try_recv_from(&mut packet) else {
                break;
            };

            backlog.push(from, &packet[..length]);
        }

        let Some((from, query)) = backlog.pop() else {
            if let Ok((length, from)) = socket.recv_from(&mut packet).await {
                backlog.push(from, &packet[..length]);
            }

            continue;
        };

        let resolver = resolver.clone();
        let began = Instant::now();
        let mut replying = Box::pin(async move { resolver.reply(&query, from.ip(), true).await });

        // Only a query that waits for another resolver gets a task. If a reply cannot be sent, the client repeats its query.
        match (&mut replying).now_or_never() {
            Some(Some(reply)) => drop(socket.send_to(&reply, from).await),
            Some(None) => {}
            None => {
                let socket = socket.clone();
                tasks::spawn(async move { socket.send_to(&replying.await?, from).await.ok() });
            }
        }

        if began.elapsed() >= COSTLY {
            tokio::task::yield_now().await;
        }

        tokio::task::coop::consume_budget().await;
    }
}

async fn serve_tcp(resolver: Arc<DnsResolver>, listener: TcpListener) {
    let connections = ConnectionTracker::public("DNS", share_of_files(CONNECTIONS_MAX, 8));

    loop {
        let (stream, from) = crate::listen::accept(&listener).await;

        let Some(connection) = connections.admit(from.ip()) else {
            continue;
        };

        let resolver = resolver.clone();
        let socket = TrackedStream::new(stream, &connection);

        // An error ends only this connection.
        tasks::spawn(async move { serve_connection(&resolver, socket, &connection, from.ip()).await });
    }
}

async fn serve_connection(
    resolver: &DnsResolver,
    mut stream: TrackedStream,
    connection: &TrackedConnection,
    client: IpAddr,
) -> io::Result<()> {
    loop {
        let Ok(length) = tokio::time::timeout(IDLE_MAX, stream.read_u16()).await else {
            return Ok(());
        };

        let mut query = vec![0; usize::from(length?)];
        tokio::time::timeout(IDLE_MAX, stream.read_exact(&mut query)).await??;
        let _busy = connection.busy();

        let Some(reply) = resolver.reply(&query, client, false).await else {
            return Ok(());
        };

        let length = u16::try_from(reply.len()).map_err(io::Error::other)?;

        tokio::time::timeout(
            IDLE_MAX,
            stream.write_all(&[&length.to_be_bytes()[..], &reply].concat()),
        )
        .await??;
    }
}

#[cfg(test)]
mod tests;
