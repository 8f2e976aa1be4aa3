//! The proxy's model: for every Service port the frontends (the addresses and ports that clients use) and the backends
//! behind each.
//!
//! Start at [`ServiceModel`], which takes each [`Service`] with its [`SliceEndpoints`] and returns a [`Frontend`] for each port
//! and address family.
//!
//! The model is pure. A change of one Service or of one of its EndpointSlices recomputes only that Service.
//!
//! Upstream: `pkg/proxy`.

mod budget;
mod hosts;
mod input;
mod limits;
mod openings;
mod ports;
mod range;
mod state;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

pub use budget::NamespaceBudgets;
pub use hosts::{HostReservations, KONTIKI_PORTS, LocalHost, SSH_PORT, WIREGUARD_PORT};
pub use input::{
    BALANCER_CONDITION, EndpointHints, INGRESS_NAMESPACE, PortEndpoint, SHARED_PROTOCOL, SliceEndpoints,
    protocol, service, slice,
};
pub use limits::{limited, weight_of_slice};
pub use openings::{BALANCER_ADDRESSES, BalancerAddress, NodeExposure, OpenRanges};
pub use range::{IpRange, stored_address};
pub use state::{ServiceExposure, ServiceModel};

/// Debug builds check a whole structure after each change while it has at most this many entries. Beyond that, the checks would
/// make the time to load a cluster quadratic.
pub(crate) const CHECKED_SIZE_MAX: usize = 64;

/// The namespace and name of a Service.
#[allow(missing_docs, reason = "the field names say everything")]
#[derive(Debug, Default, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ServiceId {
    pub namespace: String,
    pub name: String,
}

impl ServiceId {
    /// Whether the endpoints of this Service are the API servers.
    fn is_of_api(&self) -> bool {
        self.namespace == "default" && self.name == "kubernetes"
    }
}

/// The transport protocol of a Service port.
#[allow(missing_docs, reason = "the names of the variants say everything")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Protocol {
    Tcp,
    Udp,
    Sctp,
}

impl Protocol {
    /// The name that the kernel's tools and DNS use.
    pub fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Sctp => "sctp",
        }
    }

    /// The protocol number in IP headers.
    pub fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
            Self::Sctp => 132,
        }
    }
}

/// An IP address family.
#[allow(missing_docs, reason = "the names of the variants say everything")]
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    /// An IPv4 address that is mapped into IPv6 counts as IPv6.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }
}

/// The fields of a Service that the proxy uses. Headless and ExternalName Services have no such value.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Service {
    /// Its EndpointSlices refer to the Service by this.
    pub id: ServiceId,
    /// The cluster IPs, at most one per family.
    pub cluster: Vec<IpAddr>,
    /// The external IPs and the load balancer's IPs that lead to this Service.
    pub external: Vec<IpAddr>,
    /// The load balancer's IPs among `external`. Only they are restricted by `source_ranges`.
    pub balancer: Vec<IpAddr>,
    /// The addresses of nodes that the built-in load balancer has chosen. Each node serves only its own.
    pub hosted: Vec<IpAddr>,
    /// The built-in load balancer has taken `balancer` from its pool, so a node has to announce them.
    pub is_announced: bool,
    /// The only backend is the ingress proxy of this node, which listens on the node ports.
    pub is_ingress: bool,
    /// The port at which each node says whether it has backends.
    pub health_port: Option<u16>,
    /// The sources that may send to the load balancer's IPs; empty allows all.
    pub source_ranges: Vec<IpRange>,
    /// Each port gets one frontend for each family of `cluster`.
    pub ports: Vec<ServicePort>,
    /// How long connections of one client go to the same backend; `None` disables affinity.
    pub affinity: Option<Duration>,
    /// `internalTrafficPolicy: Local`: connections to the cluster IPs go only to backends on this node.
    pub internal_local: bool,
    /// `externalTrafficPolicy: Local`: connections from outside go only to backends on this node and keep their source
    /// address.
    pub external_local: bool,
}

/// One port of a Service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServicePort {
    /// The port's name; empty if the Service has a single unnamed port.
    pub name: String,
    /// Two ports can have the same number if their protocols differ.
    pub protocol: Protocol,
    /// The port number at the Service's addresses.
    pub port: u16,
    /// The port number at the addresses of every node.
    pub node_port: Option<u16>,
}

/// What happens to the packets of a frontend.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FrontendBackends {
    /// They are sent to one of these backends. The list is sorted.
    To(Vec<SocketAddr>),
    /// They are rejected, because the Service has no backend in the cluster.
    Reject,
    /// They are dropped, because the Service has backends only on other nodes: without a response, the sender tries
    /// another node.
    Drop,
}

/// Restricts the sources that may send to some addresses; packets from others are dropped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRestriction {
    /// The restricted addresses.
    pub addresses: Vec<IpAddr>,
    /// The allowed sources.
    pub sources: Vec<IpRange>,
}

impl SourceRestriction {
    fn admits(&self, source: IpAddr) -> bool {
        self.sources.iter().any(|range| range.contains(source))
    }
}

/// One Service port in one address family, with everything that `compile` needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frontend {
    /// The Service that the frontend belongs to.
    pub service: ServiceId,
    /// It lacks its node port if the hosts need that number, or if the ingress proxy listens on it.
    pub port: ServicePort,
    /// The family of all addresses in this frontend.
    pub family: IpFamily,
    /// The cluster IPs, without those that belong to a host or to another Service.
    pub cluster: Vec<IpAddr>,
    /// The external IPs and the load balancer's IPs.
    pub external: Vec<IpAddr>,
    /// The addresses among `external` that are from the pool of the built-in load balancer. One node holds each of them.
    pub announced: Vec<IpAddr>,
    /// The source restriction of the load balancer's IPs.
    pub guard: Option<SourceRestriction>,
    /// How long connections of one client go to the same backend; `None` disables affinity.
    pub affinity: Option<Duration>,
    /// The backends for connections to the cluster IPs.
    pub internal: FrontendBackends,
    /// The backends for connections from outside the cluster.
    pub outside: FrontendBackends,
    /// The backends for pods and this node at the external addresses and node ports, which `externalTrafficPolicy:
    /// Local` does not restrict.
    pub anywhere: FrontendBackends,
    /// For UDP, the endpoints that still serve, whether they get new flows or not. A flow stays with such an endpoint, as a TCP
    /// connection does.
    pub serving: Vec<SocketAddr>,
    /// `externalTrafficPolicy: Local`: connections from outside keep their source address.
    pub external_local: bool,
}

impl Frontend {
    /// The addresses among `external` that Kontiki has not allocated. Each may belong to this host or to another machine, so
    /// it is never assigned to a device.
    pub fn foreign(&self) -> impl Iterator<Item = IpAddr> + '_ {
        self.external
            .iter()
            .copied()
            .filter(|address| !self.announced.contains(address))
    }
}
