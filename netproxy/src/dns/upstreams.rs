//! Follows the nameservers of the host, which a network manager may write at any time after the start.
//!
//! The file is read by its path every few seconds, so a replaced file or link counts like an edit. The resolver runs in the
//! network namespace of the host, and therefore asks systemd-resolved itself, with its rules for single domains.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::{Path, PathBuf};
use std::time::Duration;

use hickory_proto::rr::Name;
use node_problems::NodeProblem;
use values::resolv_conf::{self, Nameserver, ResolvConf};

use super::server::DnsResolver;
use super::silence;
use crate::host::CopyConfinement;

const READ_EVERY: Duration = Duration::from_secs(3);
const PORT: u16 = 53;
/// The nameserver that the C library asks if the file names none.
const IMPLIED: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT);

/// Where the nameservers for names outside the cluster come from. The first of `file`, `fixed` and /etc/resolv.conf that has
/// one counts.
#[derive(Clone, Debug, Default)]
pub struct DnsUpstreams {
    /// The file of the setting `resolvConf`.
    pub file: Option<PathBuf>,
    /// Nameservers that no file names.
    pub fixed: Vec<SocketAddr>,
    /// The copy of a cluster asks none of them.
    pub confinement: CopyConfinement,
}

/// The addresses at which a query may come back to this resolver.
#[derive(Clone, Copy, Debug, Default)]
pub struct OwnDnsAddresses {
    /// The DNS address of the cluster. It is never asked.
    pub cluster: Option<IpAddr>,
    /// The address of the node. A pod may serve its port 53, so it is asked only if the file names no other.
    pub node: Option<IpAddr>,
}

/// The result of one reading.
#[derive(Debug, Default, PartialEq, Eq)]
struct HostNameservers {
    servers: Vec<SocketAddr>,
    /// Whether they are systemd-resolved, and that has no nameserver to ask.
    is_empty_stub: bool,
}

impl DnsUpstreams {
    /// The nameservers to ask now.
    pub fn current(&self, own: OwnDnsAddresses) -> Vec<SocketAddr> {
        self.read(own).effective()
    }

    /// Gives each change to the resolver and reports a host without a nameserver, for as long as it is polled.
    pub async fn follow(&self, own: OwnDnsAddresses, resolver: &DnsResolver) {
        let mut used = self.current(own);
        let mut had_servers = true;
        resolver.forward_to(used.clone());

        loop {
            tokio::time::sleep(READ_EVERY).await;
            let found = self.read(own);

            // The file is empty for a moment while a program writes it in place.
            let is_first_gap = had_servers && found.servers.is_empty();
            had_servers = !found.servers.is_empty();

            if is_first_gap {
                continue;
            }

            if found.effective() != used {
                used = found.effective();
                tracing::info!(nameservers = ?used, "the nameservers of this host have changed");
                resolver.forward_to(used.clone());
            }

            // The ConfigMap kube-dns may name other nameservers for all names.
            let is_needed = resolver.resolvers_of(&Name::root()) == used;

            if is_needed && let Some(file) = self.file_without_nameserver(&found).await {
                resolver
                    .problems
                    .note(NodeProblem::NameserversMissing, file.display());
            }
        }
    }

    fn read(&self, own: OwnDnsAddresses) -> HostNameservers {
        let given = self.file.as_deref().map(|file| HostNameservers::read(file, own));

        match given {
            Some(found) if !found.servers.is_empty() => found,
            _ if self.fixed.is_empty() => HostNameservers::read(Path::new(resolv_conf::PATH), own),
            _ => HostNameservers {
                servers: self.fixed.clone(),
                is_empty_stub: false,
            },
        }
    }

    async fn file_without_nameserver(&self, found: &HostNameservers) -> Option<&Path> {
        if found.is_empty_stub {
            return Some(Path::new(resolv_conf::BEHIND_STUB));
        }

        if !found.servers.is_empty() || silence::responds(IMPLIED).await {
            return None;
        }

        Some(self.file.as_deref().unwrap_or(Path::new(resolv_conf::PATH)))
    }
}

impl HostNameservers {
    fn read(file: &Path, own: OwnDnsAddresses) -> Self {
        let conf = ResolvConf::parse(&std::fs::read(file).unwrap_or_default());

        let is_empty_stub = conf.is_stub()
            && std::fs::read(resolv_conf::BEHIND_STUB)
                .is_ok_and(|content| ResolvConf::parse(&content).servers.is_empty());

        Self {
            servers: without_loops(&conf, own),
            is_empty_stub,
        }
    }

    fn effective(&self) -> Vec<SocketAddr> {
        if self.servers.is_empty() {
            vec![IMPLIED]
        } else {
            self.servers.clone()
        }
    }
}

fn without_loops(conf: &ResolvConf, own: OwnDnsAddresses) -> Vec<SocketAddr> {
    let (of_node, others): (Vec<_>, Vec<_>) = conf
        .servers
        .iter()
        .map(socket_address)
        .filter(|server| Some(server.ip()) != own.cluster)
        .partition(|server| Some(server.ip()) == own.node);

    if others.is_empty() { of_node } else { others }
}

/// As in glibc, a zone that names no interface is left out.
fn socket_address(server: &Nameserver) -> SocketAddr {
    match (server.address.to_canonical(), server.zone.as_deref()) {
        (IpAddr::V6(address), Some(zone)) => {
            let interface = nix::net::if_::if_nametoindex(zone).or_else(|_| zone.parse());
            SocketAddrV6::new(address, PORT, 0, interface.unwrap_or(0)).into()
        }
        (address, _) => SocketAddr::new(address, PORT),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::DnsZone;

    const OWN: OwnDnsAddresses = OwnDnsAddresses {
        cluster: Some(IpAddr::V4(Ipv4Addr::new(10, 96, 0, 10))),
        node: Some(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 9))),
    };

    fn text(servers: &[SocketAddr]) -> String {
        let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
        servers.join(" ")
    }

    #[test]
    fn no_query_is_forwarded_to_the_cluster_dns() {
        for (named, expected) in [
            ("10.96.0.10 192.0.2.1", "192.0.2.1:53"),
            ("::ffff:10.96.0.10", ""),
            ("192.0.2.9 192.0.2.1", "192.0.2.1:53"),
            ("192.0.2.9", "192.0.2.9:53"),
            ("127.0.0.53", "127.0.0.53:53"),
            ("fe80::1%lo fe80::2%7", "[fe80::1%1]:53 [fe80::2%7]:53"),
            ("fe80::1%absent", "[fe80::1]:53"),
        ] {
            let content = format!("nameserver {}", named.replace(' ', "\nnameserver "));
            let servers = without_loops(&ResolvConf::parse(content.as_bytes()), OWN);

            assert_eq!(text(&servers), expected, "{named}");
        }
    }

    /// The file was read once, so the pods of a host that booted before its router resolved no outside names.
    #[tokio::test(start_paused = true)]
    async fn the_resolver_follows_the_file_and_its_link() {
        let folder = std::env::temp_dir().join(format!("kontiki-upstreams-{}", std::process::id()));
        std::fs::create_dir_all(&folder).unwrap();
        let link = folder.join("resolv.conf");

        let upstreams = DnsUpstreams {
            file: Some(link.clone()),
            fixed: vec![([192, 0, 2, 99], PORT).into()],
            ..DnsUpstreams::default()
        };

        let resolver = DnsResolver::new(DnsZone::new("cluster.local"), Vec::new());

        let asked = async || {
            tokio::time::sleep(2 * READ_EVERY).await;
            text(&resolver.resolvers_of(&Name::root()))
        };

        let changing = async {
            assert_eq!(asked().await, "192.0.2.99:53");

            std::fs::write(&link, "nameserver 192.0.2.1 # the router\n").unwrap();
            assert_eq!(asked().await, "192.0.2.1:53");

            std::fs::write(folder.join("other"), "nameserver 192.0.2.2\n").unwrap();
            std::fs::remove_file(&link).unwrap();
            std::os::unix::fs::symlink("other", &link).unwrap();
            assert_eq!(asked().await, "192.0.2.2:53");
        };

        tokio::select! {
            () = upstreams.follow(OWN, &resolver) => unreachable!("it never ends"),
            () = changing => {}
        }

        std::fs::remove_dir_all(folder).unwrap();
    }
}
