//! How a node is reached besides its own address: its external addresses, the addresses of its node ports and load balancers,
//! and its tunnel.

use std::net::IpAddr;

use kontiki_cluster::annotation;
use kontiki_cluster::config::address::HostAddresses;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::worker::TunnelMode;
use netproxy::model::{
    BALANCER_ADDRESSES, HostReservations, IpRange, NodeExposure, OpenRanges, Protocol, WIREGUARD_PORT,
};

/// The settings of a node that concern its addresses.
#[derive(Clone, Debug, Default)]
pub struct NodeAddressing {
    /// The addresses at which clients outside the cluster reach the node. The host need not have them.
    pub external: Vec<IpAddr>,
    /// Where node ports and the ports of load balancers open; everywhere if empty.
    pub node_ports: Vec<NodePortAddresses>,
    /// The advertised address of the server on this host if the host does not have it, and one at which that server listens.
    pub server: Option<(IpAddr, IpAddr)>,
    /// The ports of the API and of replication, if this host has a server.
    pub server_ports: Vec<u16>,
    /// The address of `--vip`.
    pub vip: Option<IpAddr>,
    /// When a node without a server opens a tunnel.
    pub tunnel: TunnelMode,
}

/// One value of `--nodeport-addresses`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodePortAddresses {
    /// The addresses of the node.
    Primary,
    /// The addresses of the host in a range.
    Within(IpRange),
}

impl NodeAddressing {
    /// The ranges with open ports on a node that has these addresses.
    pub(super) fn ranges(&self, node: &[IpAddr]) -> OpenRanges {
        OpenRanges::new(self.node_ports.iter().flat_map(|given| match given {
            NodePortAddresses::Primary => node.iter().copied().map(IpRange::single).collect(),
            NodePortAddresses::Within(range) => vec![*range],
        }))
    }

    /// What the proxy of a node keeps from Services.
    pub(super) fn reservations(&self, cluster: &ClusterSettings) -> HostReservations {
        let mut ports: Vec<_> = self
            .server_ports
            .iter()
            .map(|port| (Protocol::Tcp, *port))
            .collect();

        if cluster.pod_encryption {
            ports.push((Protocol::Udp, WIREGUARD_PORT));
        }

        HostReservations {
            ports,
            addresses: self.vip.into_iter().collect(),
            service_ranges: cluster
                .service_cidr
                .texts()
                .iter()
                .filter_map(|text| IpRange::parse(text))
                .collect(),
            pod_ranges: Vec::new(),
        }
    }

    /// The exposure of a node with these addresses, on the host as it is now.
    pub(super) fn exposure(&self, node: &[IpAddr], cluster: &ClusterSettings) -> NodeExposure {
        let is_of_cluster = |address: IpAddr| {
            cluster
                .cluster_cidr
                .all()
                .chain(cluster.service_cidr.all())
                .any(|range| range.contains(address))
        };

        let host: Vec<IpAddr> = HostAddresses::read()
            .usable()
            .filter(|address| !is_of_cluster(*address))
            .collect();

        NodeExposure::new(self.ranges(node), node, &self.external, &host)
    }

    /// Where the proxy of a node with these addresses opens ports.
    pub(super) fn openings(&self, node: &[IpAddr], cluster: &ClusterSettings) -> NodeExposure {
        let mut openings = self.exposure(node, cluster);

        if openings
            .balancers
            .as_ref()
            .is_some_and(|balancers| balancers.len() < node.len())
        {
            tracing::warn!(
                fix = "compare --nodeport-addresses with `ip address`; each address family needs a range",
                "no address of this host is open for node ports and load balancers in an address family of the cluster"
            );
        }

        openings.server = self.server;
        openings
    }
}

/// Tells the leader which addresses the load balancers of a node have.
pub(super) fn publish(
    client: &kube::Client,
    node: &str,
    openings: &NodeExposure,
) -> impl Future<Output = ()> + use<> {
    let client = client.clone();
    let node = node.to_owned();
    let addresses = openings.annotation();

    async move {
        let publishing = || async {
            match &addresses {
                Some(addresses) => {
                    annotation::keep(client.clone(), &node, BALANCER_ADDRESSES, addresses).await
                }
                None => annotation::remove(client.clone(), &node, BALANCER_ADDRESSES).await,
            }
        };

        controller_runtime::panics::retrying("balancer-addresses", publishing).await;
    }
}
