//! The addresses and ports that belong to the hosts of the cluster, and that no Service may take.
//!
//! The API accepts almost any address in `externalIPs`, in the status of a load balancer and in a ServiceCIDR. A host that served
//! them all could lose SSH and its way to the API, and with them the means to correct the object.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use super::{IpRange, Protocol};

/// The port of SSH, unless its configuration names others.
pub const SSH_PORT: u16 = 22;

/// The ports that the hosts of every cluster need.
pub const KONTIKI_PORTS: [(Protocol, u16); 8] = [
    (Protocol::Tcp, 6443),   // API
    (Protocol::Tcp, 6444),   // replication
    (Protocol::Udp, 8472),   // VXLAN
    (Protocol::Tcp, 10_053), // DNS
    (Protocol::Udp, 10_053),
    (Protocol::Tcp, 10_250), // node agent
    (Protocol::Tcp, 10_256), // health checks
    (Protocol::Udp, 10_256), // heartbeats of load balancers
];

/// The port of WireGuard. It is reserved only if the cluster encrypts, because many users run a VPN behind a Service.
pub const WIREGUARD_PORT: u16 = 51_820;

/// Far more endpoints than the API of one cluster has while a proxy runs.
const SERVERS_MAX: usize = 256;

/// What the flags of this host and the settings of its cluster keep from Services.
#[derive(Debug, Default, Clone)]
pub struct HostReservations {
    /// Further ports that the hosts need.
    pub ports: Vec<(Protocol, u16)>,
    /// Further addresses of hosts, such as that of `--vip`.
    pub addresses: Vec<IpAddr>,
    /// The ranges of `--service-cidr`. No Node object can take an address of these from a Service.
    pub service_ranges: Vec<IpRange>,
    /// The ranges that contain only pods.
    pub pod_ranges: Vec<IpRange>,
}

/// What the kernel and the files of this host say about it.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct LocalHost {
    /// The addresses at which the host itself is reached.
    pub addresses: BTreeSet<IpAddr>,
    /// Single addresses beside those, such as kube-vip and keepalived add. A Service may have any port there.
    pub floating: BTreeSet<IpAddr>,
    /// The networks to which the host is connected directly.
    pub networks: BTreeSet<IpRange>,
    /// The ports of its SSH server.
    pub ssh_ports: BTreeSet<u16>,
}

impl LocalHost {
    pub(super) fn has(&self, address: IpAddr) -> bool {
        self.addresses.contains(&address) || self.floating.contains(&address)
    }
}

/// The reason why an address or a port of a Service is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HostConflict {
    NotUnicast,
    HostAddress,
    HostNetwork,
    PodAddress,
    HostPort,
    NodePort,
}

impl fmt::Display for HostConflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::NotUnicast => "it is a loopback, multicast or unspecified address; use another address",
            Self::HostAddress => "a host has this address; use another one",
            Self::HostNetwork => "it is in the network of a host; use a ServiceCIDR that no machine uses",
            Self::PodAddress => "it is in the range of the pods; use another address",
            Self::HostPort => "a host needs this port for SSH or for Kontiki; use another port",
            Self::NodePort => "it is a node port at the address of a node; use another port",
        })
    }
}

/// The addresses and ports of all hosts.
#[derive(Debug, Default)]
pub(super) struct ClusterHosts {
    pub(super) reservations: HostReservations,
    pub(super) local: LocalHost,
    nodes: BTreeMap<String, BTreeSet<IpAddr>>,
    /// The number of nodes with each address. Those behind one NAT device share theirs.
    node_counts: BTreeMap<IpAddr, usize>,
    /// The endpoints of the API. A server with `--no-agent` has no Node object.
    servers: BTreeSet<SocketAddr>,
}

impl ClusterHosts {
    /// Replaces the addresses of a node, and returns those that it has gained or lost.
    pub(super) fn set_node(&mut self, name: &str, addresses: BTreeSet<IpAddr>) -> Vec<IpAddr> {
        let former = self.nodes.remove(name).unwrap_or_default();

        for address in addresses.difference(&former) {
            *self.node_counts.entry(*address).or_default() += 1;
        }

        for address in former.difference(&addresses) {
            let count = self
                .node_counts
                .get_mut(address)
                .expect("an address is counted while a node has it");

            *count -= 1;

            if *count == 0 {
                self.node_counts.remove(address);
            }
        }

        let changed = former.symmetric_difference(&addresses).copied().collect();

        if !addresses.is_empty() {
            self.nodes.insert(name.to_owned(), addresses);
        }

        changed
    }

    /// Adds endpoints of the API, and returns the addresses of the new ones.
    ///
    /// None is removed: a server that is down leaves the list, and needs its ports to return.
    pub(super) fn add_servers(&mut self, servers: impl Iterator<Item = SocketAddr>) -> Vec<IpAddr> {
        let added = servers.filter(|server| self.servers.len() < SERVERS_MAX && self.servers.insert(*server));
        added.map(|server| server.ip()).collect()
    }

    /// Whether an address is that of a host.
    pub(super) fn has(&self, address: IpAddr) -> bool {
        let all_ports = SocketAddr::new(address, 0)..=SocketAddr::new(address, u16::MAX);

        self.local.addresses.contains(&address)
            || self.node_counts.contains_key(&address)
            || self.reservations.addresses.contains(&address)
            || self.servers.range(all_ports).next().is_some()
    }

    /// Whether an address is that of a host, or a floating one that this host has now.
    pub(super) fn is_in_use(&self, address: IpAddr) -> bool {
        self.has(address) || self.local.floating.contains(&address)
    }

    /// Whether this host needs a port at all its addresses.
    pub(super) fn needs(&self, protocol: Protocol, port: u16) -> bool {
        let is_ssh = protocol == Protocol::Tcp && self.local.ssh_ports.contains(&port);

        is_ssh
            || KONTIKI_PORTS.contains(&(protocol, port))
            || self.reservations.ports.contains(&(protocol, port))
    }

    /// Checks a cluster IP, which takes all ports of its address.
    pub(super) fn cluster_ip_conflict(&self, address: IpAddr) -> Option<HostConflict> {
        if self.local.addresses.contains(&address) {
            return Some(HostConflict::HostAddress);
        }

        if is_within(&self.reservations.service_ranges, address) {
            return None;
        }

        if self.is_in_use(address) {
            return Some(HostConflict::HostAddress);
        }

        if is_within(&self.local.networks, address) {
            return Some(HostConflict::HostNetwork);
        }

        self.address_conflict(address)
    }

    /// Checks one port at an external address.
    pub(super) fn external_conflict(&self, socket: SocketAddr, protocol: Protocol) -> Option<HostConflict> {
        if !self.has(socket.ip()) || !is_unicast(socket.ip()) {
            return self.address_conflict(socket.ip());
        }

        // The SSH server of another host may have another port than ours. That host decides when the packet arrives.
        let may_be_ssh = socket.port() == SSH_PORT && !self.local.addresses.contains(&socket.ip());
        let is_of_that_host = protocol == Protocol::Tcp && (may_be_ssh || self.servers.contains(&socket));

        (is_of_that_host || self.needs(protocol, socket.port())).then_some(HostConflict::HostPort)
    }

    /// Checks an address that no host has.
    pub(super) fn address_conflict(&self, address: IpAddr) -> Option<HostConflict> {
        if !is_unicast(address) {
            return Some(HostConflict::NotUnicast);
        }

        is_within(&self.reservations.pod_ranges, address).then_some(HostConflict::PodAddress)
    }
}

fn is_within<'a>(ranges: impl IntoIterator<Item = &'a IpRange>, address: IpAddr) -> bool {
    ranges.into_iter().any(|range| range.contains(address))
}

fn is_unicast(address: IpAddr) -> bool {
    let is_broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());

    !(address.is_loopback() || address.is_unspecified() || address.is_multicast() || is_broadcast)
}
