//! Sends queries to other resolvers, which it selects by domain.
//!
//! Upstream: `github.com/coredns/coredns/plugin/forward`.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use hickory_proto::rr::Name;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use super::custom::Custom;

/// How long to wait for the reply of one resolver.
const REPLY_MAX: Duration = Duration::from_secs(2);
/// Maximum size of a datagram.
pub const PACKET_MAX: usize = 4096;

/// The resolvers of domains, and the names that are answered with the records of others.
#[derive(Clone, Debug, Default)]
pub struct Routes {
    /// Of two equal domains, the last counts.
    resolvers: Vec<(Name, Vec<SocketAddr>)>,
    pub(super) rewrites: BTreeMap<Name, Name>,
}

impl Routes {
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
            let parsed = text.parse().or_else(|_| text.parse().map(|address| SocketAddr::new(address, 53)));
            parsed.map_err(|_| format!("{text:?} is neither an IP address nor ADDRESS:PORT"))
        };
        let mut routes = Vec::new();
        for (domain, servers) in domains.iter().filter(|(_, servers)| !servers.is_empty()) {
            let name = Name::from_ascii(format!("{}.", domain.trim_end_matches('.')))
                .map_err(|error| format!("{domain:?}: {error}"))?;
            routes.push((name, servers.iter().map(server).collect::<Result<_, _>>()?));
        }
        Ok(Self { resolvers: routes, rewrites: BTreeMap::new() })
    }

    /// Adds the settings of coredns-custom, which do not replace the resolvers of a domain.
    pub(super) fn with(self, custom: Custom) -> Self {
        let resolvers = custom.routes.into_iter().rev().chain(self.resolvers).collect();
        Self { resolvers, rewrites: custom.rewrites }
    }

    /// The resolvers of the longest domain that contains a name.
    pub fn of(&self, name: &Name) -> Option<Vec<SocketAddr>> {
        let containing = self.resolvers.iter().filter(|(domain, _)| domain.zone_of(name));
        containing.max_by_key(|(domain, _)| domain.num_labels()).map(|(_, servers)| servers.clone())
    }
}

/// Returns the first reply of `servers`. A query that came as a datagram is sent as one. Others are sent over TCP, because
/// the client wants more than fits into a datagram; a datagram follows for servers that support nothing else.
pub async fn ask(servers: &[SocketAddr], query: &[u8], datagram: bool) -> Option<Vec<u8>> {
    // All pods share the cache, so a client must not know the id that a forged reply would need.
    let id = std::hash::BuildHasher::hash_one(&std::hash::RandomState::new(), 0).to_ne_bytes();
    let mut reply = first_reply(servers, &[&id[..2], &query[2..]].concat(), datagram).await?;
    reply[..2].copy_from_slice(&query[..2]);
    Some(reply)
}

async fn first_reply(servers: &[SocketAddr], query: &[u8], datagram: bool) -> Option<Vec<u8>> {
    for server in servers {
        if !datagram && let Ok(Ok(reply)) = tokio::time::timeout(REPLY_MAX, over_tcp(*server, query)).await {
            return Some(reply);
        }
        if let Ok(Ok(reply)) = tokio::time::timeout(REPLY_MAX, over_udp(*server, query)).await {
            return Some(reply);
        }
    }
    None
}

async fn over_udp(server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
    let any: SocketAddr = if server.is_ipv4() { ([0, 0, 0, 0], 0).into() } else { ([0u16; 8], 0).into() };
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
    if answers(&reply, query) { Ok(reply) } else { Err(io::ErrorKind::InvalidData.into()) }
}

fn answers(reply: &[u8], query: &[u8]) -> bool {
    reply.len() >= 2 && reply[..2] == query[..2]
}
