//! How the pods of a node are reached. This module only computes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::Node;

use super::claims::NodeNetworkClaim;
use super::overlay::VxlanEntry;
use super::underlay::Underlay;
use super::wireguard::{self, WireGuardPeer};
use crate::model::{IpFamily, IpRange};
use crate::views::decoded_host_addresses;

/// The annotation with the networks that a node is connected to, separated by commas.
pub(crate) const NETWORKS: &str = "kontiki.local/networks";

/// The annotation with the key that packets for the pods of a node are encrypted with.
pub(crate) const KEY: &str = "kontiki.local/wireguard-key";

/// The number of addresses of one node that are used. A node has one for each family and network.
const ADDRESSES_MAX: usize = 16;

/// How packets for the pods of a node leave this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PodTransport {
    /// Unchanged, to a node in the same network.
    Direct,
    /// In packets of the VXLAN device.
    Vxlan,
    /// Encrypted by the WireGuard device.
    WireGuard,
    /// Not at all. This route is used while the WireGuard device does not exist.
    Nowhere,
}

/// A route to the pods of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PodRoute {
    pub(super) to: IpAddr,
    pub(super) prefix: u8,
    /// The gateway. The WireGuard device needs none.
    pub(super) via: Option<IpAddr>,
    pub(super) transport: PodTransport,
}

/// The routes, tunnel entries and WireGuard peer that this host needs for one node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NodeRouting {
    /// The addresses of the node that pods reach with their own addresses.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// All addresses of another node. It may send to the VXLAN device from them.
    pub(super) senders: Vec<IpAddr>,
    pub(super) routes: Vec<PodRoute>,
    /// The entries of the VXLAN device.
    pub(super) entries: BTreeSet<VxlanEntry>,
    /// How packets are encrypted, if the cluster does so.
    pub(super) peer: Option<WireGuardPeer>,
    /// Set for the node on this host.
    pub(super) own: Option<OwnNodeNetwork>,
    pub(super) claim: NodeNetworkClaim,
}

/// What the Node object of this host says.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct OwnNodeNetwork {
    /// The first address of each range of its pods.
    pub(super) first: Vec<IpAddr>,
    /// The annotations that other hosts read.
    pub(super) published: BTreeMap<&'static str, String>,
}

/// The point of view: this host and the ranges of all pods.
pub(super) struct RoutingView<'a> {
    /// The name of the node on this host, if it has one.
    pub(super) own: Option<&'a str>,
    pub(super) pods: &'a [IpRange],
    pub(super) underlay: &'a Underlay,
    /// Whether packets between pods are encrypted.
    pub(super) encrypts: bool,
}

impl RoutingView<'_> {
    /// This node's own pods need no route. A range that is not part of the pod network gets none either, because a node
    /// could otherwise redirect any packets to itself.
    pub(super) fn reach(&self, node: &Node) -> NodeRouting {
        let ranges = self.ranges(node);
        let annotation = |name: &str| node.metadata.annotations.as_ref().and_then(|all| all.get(name));
        let addresses = addresses(node);
        let key = annotation(KEY).filter(|key| self.encrypts && wireguard::is_key(key));

        let claim = NodeNetworkClaim {
            is_own: self.own.is_some() && self.own == node.metadata.name.as_deref(),
            created: node.metadata.creation_timestamp.as_ref().map(|time| time.0),
            pods: ranges.clone(),
            key: key.cloned(),
        };

        let is_used = |address: &IpAddr| {
            self.pods
                .iter()
                .any(|pods| pods.family() == IpFamily::of(*address))
        };

        if claim.is_own {
            let published = [NETWORKS, KEY]
                .into_iter()
                .filter_map(|name| Some((name, annotation(name)?.clone())));

            let own = OwnNodeNetwork {
                first: ranges.iter().map(|range| range.first()).collect(),
                published: published.collect(),
            };

            let addresses = addresses.into_iter().filter(is_used).collect();

            return NodeRouting {
                addresses,
                own: Some(own),
                claim,
                ..NodeRouting::default()
            };
        }

        // A server without a node can share its host with a kubelet. The route would take the place of that to the pods.
        if self
            .underlay
            .interface
            .iter()
            .any(|(own, _)| addresses.contains(own))
        {
            return NodeRouting {
                claim,
                ..NodeRouting::default()
            };
        }

        let networks: Option<Vec<IpRange>> =
            annotation(NETWORKS).map(|text| text.split(',').filter_map(IpRange::parse).collect());

        let is_near = |address: &&IpAddr| self.shares_network(**address, networks.as_deref());
        let near: Vec<IpAddr> = addresses.iter().filter(is_near).copied().collect();

        let far = addresses
            .iter()
            .find(|address| address.is_ipv4() == self.underlay.address.is_ipv4());

        let mut reach = NodeRouting {
            addresses: near.iter().copied().filter(is_used).collect(),
            senders: addresses.clone(),
            claim,
            ..NodeRouting::default()
        };

        if self.encrypts {
            // `wg` refuses a peer with an empty list of ranges.
            let key = key.filter(|_| !ranges.is_empty());

            reach.peer = key.zip(far).map(|(key, address)| WireGuardPeer {
                key: key.clone(),
                address: *address,
                pods: ranges,
            });

            return reach;
        }

        for range in ranges {
            let to = range.first();
            let prefix = range.bits();

            if let Some(via) = near.iter().find(|address| address.is_ipv4() == to.is_ipv4()) {
                reach.routes.push(PodRoute {
                    to,
                    prefix,
                    via: Some(*via),
                    transport: PodTransport::Direct,
                });
            } else if let Some(remote) = far {
                // The first address of the range belongs to the VXLAN device of the node.
                reach.routes.push(PodRoute {
                    to,
                    prefix,
                    via: Some(to),
                    transport: PodTransport::Vxlan,
                });

                reach.entries.extend(VxlanEntry::of_tunnel(to, *remote));
            }
        }

        reach
    }

    /// Whether packets from a server without a node come through the VXLAN device.
    pub(super) fn is_behind_tunnel(&self, server: IpAddr) -> bool {
        server.is_ipv4() == self.underlay.address.is_ipv4() && !self.shares_network(server, None)
    }

    /// Whether the address is in a network of this host, and this host in one of the networks of the address's node. A node
    /// that has published none is judged by its address alone.
    fn shares_network(&self, address: IpAddr, networks: Option<&[IpRange]>) -> bool {
        let is_here = self
            .underlay
            .networks()
            .iter()
            .any(|network| network.contains(address));

        let mut own = self.underlay.interface.iter().map(|(address, _)| *address);

        is_here
            && networks
                .is_none_or(|networks| own.any(|own| networks.iter().any(|network| network.contains(own))))
    }

    fn ranges(&self, node: &Node) -> Vec<IpRange> {
        let spec = node.spec.as_ref();

        let mut ranges: Vec<&String> = spec
            .and_then(|spec| spec.pod_cidrs.as_ref())
            .into_iter()
            .flatten()
            .collect();

        if ranges.is_empty() {
            ranges.extend(spec.and_then(|spec| spec.pod_cidr.as_ref()));
        }

        let ranges = ranges.into_iter().filter_map(|range| IpRange::parse(range));

        // The kernel refuses a route whose address has bits beyond the prefix.
        let ranges = ranges.map(|range| IpRange::around(range.first(), range.bits()));

        let is_inside =
            |range: &IpRange, pods: &IpRange| pods.contains(range.first()) && pods.contains(range.last());

        ranges
            .filter(|range| self.pods.iter().any(|pods| is_inside(range, pods)))
            .collect()
    }
}

/// The addresses of a node that packets can be sent to.
fn addresses(node: &Node) -> Vec<IpAddr> {
    let status = node
        .status
        .as_ref()
        .and_then(|status| status.addresses.as_deref());
    let listed = decoded_host_addresses(status.unwrap_or_default());

    let parsed = listed.filter_map(|address| Some(address.address.parse::<IpAddr>().ok()?.to_canonical()));

    let is_of_a_host = |address: &IpAddr| {
        let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
        !is_special && *address != Ipv4Addr::BROADCAST
    };

    parsed.filter(is_of_a_host).take(ADDRESSES_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{NodeAddress, NodeSpec, NodeStatus};
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

    fn node(ranges: &[&str], addresses: &[&str], networks: Option<&str>) -> Node {
        let address = |text: &&str| NodeAddress {
            type_: "InternalIP".to_owned(),
            address: (*text).to_owned(),
        };

        Node {
            metadata: ObjectMeta {
                name: Some("other".to_owned()),
                annotations: networks.map(|text| [(NETWORKS.to_owned(), text.to_owned())].into()),
                ..ObjectMeta::default()
            },
            spec: Some(NodeSpec {
                pod_cidrs: Some(ranges.iter().map(|range| (*range).to_owned()).collect()),
                ..NodeSpec::default()
            }),
            status: Some(NodeStatus {
                addresses: Some(addresses.iter().map(address).collect()),
                ..NodeStatus::default()
            }),
        }
    }

    /// Computes the routes from a host with the addresses 10.0.0.1/24 and fd00::1/64. A route through the VXLAN device has the
    /// address of the node in brackets.
    fn check(ranges: &[&str], addresses: &[&str], networks: Option<&str>, expected: &[&str]) {
        let pods: Vec<IpRange> = ["10.244.0.0/16", "fd00:1::/56"]
            .iter()
            .filter_map(|range| IpRange::parse(range))
            .collect();

        let address = |text: &str| text.parse::<IpAddr>().expect("an address");

        let underlay = Underlay {
            address: address("10.0.0.1"),
            interface: vec![(address("10.0.0.1"), 24), (address("fd00::1"), 64)],
            mtu: 1500,
        };

        let node = node(ranges, addresses, networks);

        let view = RoutingView {
            own: Some("own"),
            pods: &pods,
            underlay: &underlay,
            encrypts: false,
        };

        let reach = view.reach(&node);

        let remote = |gateway: IpAddr| {
            let [neighbour, forwarding] = VxlanEntry::of_tunnel(gateway, address(addresses[0]));
            assert!(reach.entries.contains(&neighbour));
            assert!(reach.entries.contains(&forwarding));
            addresses[0]
        };

        let show = |route: &PodRoute| match route.transport {
            PodTransport::Vxlan => format!("{}/{} [{}]", route.to, route.prefix, remote(route.to)),
            _ => format!(
                "{}/{} via {}",
                route.to,
                route.prefix,
                route.via.expect("a gateway")
            ),
        };

        let routes: Vec<String> = reach.routes.iter().map(show).collect();
        assert_eq!(routes, expected, "{ranges:?} {addresses:?} {networks:?}");

        let own = RoutingView {
            own: Some("other"),
            ..view
        }
        .reach(&node);

        assert!(own.routes.is_empty(), "own pods");
    }

    #[test]
    fn the_pods_of_another_node_on_this_host_get_no_route() {
        check(&["10.244.1.0/24"], &["10.0.0.1"], None, &[]);
    }

    #[test]
    fn pods_in_the_same_network_are_behind_the_addresses_of_their_nodes() {
        check(
            &["10.244.1.0/24"],
            &["10.0.0.2"],
            None,
            &["10.244.1.0/24 via 10.0.0.2"],
        );

        check(
            &["10.244.1.0/24"],
            &["10.0.0.2"],
            Some("10.0.0.0/24"),
            &["10.244.1.0/24 via 10.0.0.2"],
        );

        check(
            &["10.244.1.0/24", "fd00:1:0:1::/64"],
            &["10.0.0.2", "fd00::2"],
            None,
            &["10.244.1.0/24 via 10.0.0.2", "fd00:1:0:1::/64 via fd00::2"],
        );
    }

    #[test]
    fn pods_in_another_network_are_behind_a_tunnel() {
        check(
            &["10.244.1.0/24"],
            &["10.0.9.2"],
            None,
            &["10.244.1.0/24 [10.0.9.2]"],
        );

        // The node does not see this host in its network, so it would not answer directly.
        check(
            &["10.244.1.0/24"],
            &["10.0.0.2"],
            Some("10.0.0.2/31"),
            &["10.244.1.0/24 [10.0.0.2]"],
        );

        check(
            &["10.244.1.0/24"],
            &["10.0.0.2"],
            Some(""),
            &["10.244.1.0/24 [10.0.0.2]"],
        );

        // Without an address of this family, the tunnel carries the packets.
        check(
            &["10.244.1.0/24", "fd00:1:0:1::/64"],
            &["10.0.0.2"],
            None,
            &["10.244.1.0/24 via 10.0.0.2", "fd00:1:0:1::/64 [10.0.0.2]"],
        );
    }

    #[test]
    fn other_ranges_get_no_routes() {
        check(&["0.0.0.0/0", "192.168.0.0/16", "x"], &["10.0.0.2"], None, &[]);
        check(&["10.244.1.0/24"], &["fd99::2"], None, &[]);
        check(&[], &["10.0.0.2"], None, &[]);
        check(&["10.244.0.0/15", "10.96.0.0/24"], &["10.0.0.2"], None, &[]);
    }

    #[test]
    fn ranges_and_addresses_are_used_in_the_form_that_the_kernel_accepts() {
        check(
            &["10.244.1.7/24"],
            &["::ffff:10.0.0.2"],
            None,
            &["10.244.1.0/24 via 10.0.0.2"],
        );

        check(
            &["10.244.1.0/24"],
            &["0.0.0.0", "127.0.0.1", "224.0.0.1", "255.255.255.255"],
            None,
            &[],
        );
    }

    #[test]
    fn packets_are_encrypted_with_the_published_key() {
        let pods = [IpRange::parse("10.244.0.0/16").expect("a range")];
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");

        let underlay = Underlay {
            address: address("10.0.0.1"),
            interface: vec![(address("10.0.0.1"), 24)],
            mtu: 1500,
        };

        let view = RoutingView {
            own: None,
            pods: &pods,
            underlay: &underlay,
            encrypts: true,
        };

        let mut node = node(
            &["10.244.1.0/24", "192.168.0.0/16"],
            &["10.0.0.2"],
            Some("10.0.0.0/24"),
        );

        assert_eq!(view.reach(&node).peer, None, "no key yet");
        let key = "sLsG6XK63O8ztIQaIGXfXuYUTmKS0ukXUHwpycjVFjs=";

        node.metadata
            .annotations
            .get_or_insert_default()
            .insert(KEY.to_owned(), key.to_owned());

        let reach = view.reach(&node);
        let pods = vec![IpRange::parse("10.244.1.0/24").expect("a range")];

        assert_eq!(
            reach.peer,
            Some(WireGuardPeer {
                key: key.to_owned(),
                address: address("10.0.0.2"),
                pods
            })
        );

        assert_eq!(reach.routes, [], "nothing leaves this host in plain text");
        node.spec = None;
        assert_eq!(view.reach(&node).peer, None, "no range yet");
    }

    #[test]
    fn packets_to_a_node_in_another_network_get_the_address_of_their_own() {
        let pods = [IpRange::parse("10.244.0.0/16").expect("a range")];
        let address = |text: &str| text.parse::<IpAddr>().expect("an address");

        let underlay = Underlay {
            address: address("10.0.0.1"),
            interface: vec![(address("10.0.0.1"), 24)],
            mtu: 1500,
        };

        let view = RoutingView {
            own: None,
            pods: &pods,
            underlay: &underlay,
            encrypts: false,
        };

        assert_eq!(view.reach(&node(&[], &["10.0.0.2"], None)).addresses.len(), 1);
        assert_eq!(view.reach(&node(&[], &["10.0.9.2"], None)).addresses.len(), 0);
    }
}
