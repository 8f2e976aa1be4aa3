//! Sends queries to other resolvers, which it selects by domain.
//!
//! Upstream: `github.com/coredns/coredns/plugin/forward`.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::rr::Name;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::Instant;

use super::counts::DnsMetrics;
use super::custom::CustomCorefile;

/// How long to wait for the reply of one resolver.
const REPLY_MAX: Duration = Duration::from_secs(2);
/// After this time no resolver is asked a second time: the client has repeated its query by then.
const REPEATS_MAX: Duration = Duration::from_secs(5);
/// How long a resolver is asked last after it has failed.
const AVOIDED_FOR: Duration = Duration::from_secs(30);
const HEADER_BYTES: usize = 12;
/// Maximum size of a datagram.
pub const PACKET_MAX: usize = 4096;

/// The resolvers of domains, and the names that are answered with the records of others.
#[derive(Clone, Debug, Default)]
pub struct DnsRoutes {
    /// Of two equal domains, the last counts.
    resolvers: Vec<(Name, Vec<SocketAddr>)>,
    pub(super) rewrites: BTreeMap<Name, Name>,
    /// The names that are answered without a resolver.
    pub(super) hosts: BTreeMap<Name, Vec<IpAddr>>,
}

impl DnsRoutes {
    /// Reads the keys `stubDomains` and `upstreamNameservers` in the format of kube-dns.
    pub fn parse(data: &BTreeMap<String, String>) -> Result<Self, String> {
        let given = |key: &str| {
            data.get(key)
                .map(|text| text.trim_start_matches('\u{feff}').trim())
                .filter(|text| !text.is_empty())
        };

        let mut domains: BTreeMap<String, Vec<String>> =
            serde_json::from_str(given("stubDomains").unwrap_or("{}")).map_err(|error| {
                format!(r#"stubDomains must look like {{"corp.example": ["192.0.2.53"]}}: {error}"#)
            })?;

        let others = serde_json::from_str(given("upstreamNameservers").unwrap_or("[]"))
            .map_err(|error| format!(r#"upstreamNameservers must look like ["192.0.2.53"]: {error}"#))?;

        domains.entry(".".to_owned()).or_insert(others);

        let server = |text: &String| {
            let parsed = text
                .parse()
                .or_else(|_| text.parse().map(|address| SocketAddr::new(address, 53)));

            parsed.map_err(|_| format!("{text:?} is neither an IP address nor ADDRESS:PORT"))
        };

        let mut routes = Vec::new();

        for (domain, servers) in domains.iter().filter(|(_, servers)| !servers.is_empty()) {
            let name = Name::from_ascii(format!("{}.", domain.trim_end_matches('.')))
                .map_err(|error| format!("{domain:?}: {error}"))?;

            routes.push((name, servers.iter().map(server).collect::<Result<_, _>>()?));
        }

        Ok(Self {
            resolvers: routes,
            ..Self::default()
        })
    }

    /// Adds the settings of coredns-custom, which do not replace the resolvers of a domain.
    pub(super) fn with(self, custom: CustomCorefile) -> Self {
        let resolvers = custom.routes.into_iter().rev().chain(self.resolvers).collect();

        Self {
            resolvers,
            rewrites: custom.rewrites,
            hosts: custom.hosts,
        }
    }

    /// Whether these are the resolvers of a domain.
    pub(super) fn has(&self, servers: &[SocketAddr]) -> bool {
        self.resolvers.iter().any(|(_, known)| known == servers)
    }

    /// Whether this is a resolver of any domain.
    pub(super) fn has_server(&self, server: SocketAddr) -> bool {
        self.resolvers
            .iter()
            .any(|(_, servers)| servers.contains(&server))
    }

    /// The resolvers of the longest domain that contains a name.
    pub fn of(&self, name: &Name) -> Option<Vec<SocketAddr>> {
        self.route_of(name).map(|(_, servers)| servers.clone())
    }

    /// That domain, or else the root.
    pub(super) fn domain_of(&self, name: &Name) -> Name {
        self.route_of(name)
            .map_or_else(Name::root, |(domain, _)| domain.clone())
    }

    fn route_of(&self, name: &Name) -> Option<&(Name, Vec<SocketAddr>)> {
        let containing = self.resolvers.iter().filter(|(domain, _)| domain.zone_of(name));
        containing.max_by_key(|(domain, _)| domain.num_labels())
    }
}

/// Sends queries, and remembers when each resolver has last failed.
#[derive(Debug, Default)]
pub struct DnsForwarder(Mutex<BTreeMap<SocketAddr, Instant>>);

impl DnsForwarder {
    /// Returns the first reply of `servers`. Those that have failed recently are asked last.
    pub async fn ask(
        &self,
        counts: &DnsMetrics,
        servers: &[SocketAddr],
        query: &[u8],
        datagram: bool,
    ) -> Option<Vec<u8>> {
        // All pods share the cache, so a client must not know the id that a forged reply would need.
        let id = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0).to_ne_bytes();
        let sent = [&id[..2], &query[2..]].concat();
        let servers = self.ordered(servers);
        let began = Instant::now();

        for (attempt, server) in servers.iter().chain(&servers).enumerate() {
            if attempt >= servers.len() && began.elapsed() >= REPEATS_MAX {
                break;
            }

            let asked = Instant::now();
            let reply = exchange(*server, &sent, datagram).await;
            counts.exchanged(*server, reply.as_deref(), asked.elapsed());

            if let Some(mut reply) = reply {
                self.failures().remove(server);
                reply[..2].copy_from_slice(&query[..2]);
                return Some(reply);
            }

            self.failures().insert(*server, Instant::now());
        }

        counts.all_failed.inc();
        None
    }

    fn ordered(&self, servers: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut servers = servers.to_vec();
        let mut failures = self.failures();
        failures.retain(|_, failed| failed.elapsed() < AVOIDED_FOR);
        servers.sort_by_key(|server| failures.contains_key(server));
        servers
    }

    fn failures(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, Instant>> {
        self.0.lock()
    }
}

/// A query that came as a datagram is sent as one. Others are sent over TCP, because the client wants more than fits into a
/// datagram; a datagram follows for servers that support nothing else.
pub(super) async fn exchange(server: SocketAddr, query: &[u8], datagram: bool) -> Option<Vec<u8>> {
    if !datagram && let Ok(Ok(reply)) = tokio::time::timeout(REPLY_MAX, over_tcp(server, query)).await {
        return Some(reply);
    }

    tokio::time::timeout(REPLY_MAX, over_udp(server, query))
        .await
        .ok()?
        .ok()
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = if server.is_ipv4() {
        ([0, 0, 0, 0], 0).into()
    } else {
        ([0u16; 8], 0).into()
    };

    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;
    socket.send(query).await?;
    let mut reply = vec![0; PACKET_MAX];

    loop {
        let length = socket.recv(&mut reply).await?;

        // A reply with another id was not sent for this query and may be forged.
        if answers(&reply[..length], query) {
            reply.truncate(length);
            return Ok(reply);
        }
    }
}

async fn over_tcp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), query].concat()).await?;
    let mut reply = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut reply).await?;

    if answers(&reply, query) {
        Ok(reply)
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

fn answers(reply: &[u8], query: &[u8]) -> bool {
    reply.len() >= HEADER_BYTES && reply[..2] == query[..2]
}
