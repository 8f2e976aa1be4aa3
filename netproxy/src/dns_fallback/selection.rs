//! Chooses the peers. Pure.
//!
//! Each node begins with the nodes after its own name, so the queries of different nodes go to different peers. A Node object
//! does not show whether its resolver can be reached and accepts this node, so the replies to probes decide.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::nodes::NodeTable;
use super::rules::PEERS_MAX;
use crate::model::{IpFamily, IpRange};

/// Number of further nodes that a round probes while peers are missing.
const FURTHER_MAX: usize = 4;
/// Number of rounds after which a peer that has never answered is removed.
const UNPROVEN_ROUNDS_MAX: u32 = 4;

/// The point of view: this node.
pub(super) struct PeerScope<'a> {
    pub(super) node: &'a str,
    pub(super) address: IpAddr,
    /// The range of all pods, unless another CNI plugin connects them.
    pub(super) pods: Option<IpRange>,
}

/// A node to probe, with the addresses at which its resolver may answer. The first is preferred.
#[derive(Debug)]
pub(super) struct PeerCandidate {
    name: String,
    pub(super) addresses: Vec<IpAddr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeReply {
    Answered,
    Refused,
}

#[derive(Debug)]
pub(super) struct PeerSelection {
    /// The best one is first.
    peers: Vec<Peer>,
    /// The last further node that was probed.
    cursor: String,
}

#[derive(Debug)]
struct Peer {
    name: String,
    address: IpAddr,
    has_answered: bool,
    missed_rounds: u32,
}

impl PeerScope<'_> {
    /// The first address in the range of a node's pods, which no pod gets.
    pub(super) fn in_pod_network(&self, table: &NodeTable, name: &str) -> Option<IpAddr> {
        let pods = self.pods?;
        let ranges = table.get(name)?.pod_ranges.iter();

        ranges
            .map(|range| range.first())
            .find(|address| pods.contains(*address))
    }

    /// The address of a node also works with another CNI plugin, but packets for it are not encrypted.
    fn candidate(&self, table: &NodeTable, name: &str) -> Option<PeerCandidate> {
        let node = table.get(name)?;

        if !node.is_ready || name == self.node {
            return None;
        }

        let mut addresses = Vec::new();
        let encrypts = node.encrypts || table.get(self.node).is_some_and(|own| own.encrypts);

        if !encrypts {
            let mut internal = node.internal_addresses.iter().copied();
            addresses.extend(internal.find(|address| self.is_of_other_host(*address)));
        }

        addresses.extend(self.in_pod_network(table, name));

        Some(PeerCandidate {
            name: name.to_owned(),
            addresses,
        })
    }

    fn is_of_other_host(&self, address: IpAddr) -> bool {
        let is_special = address.is_loopback() || address.is_unspecified() || address.is_multicast();
        IpFamily::of(address) == IpFamily::of(self.address) && address != self.address && !is_special
    }
}

impl PeerSelection {
    /// Chooses peers before any probe, so that a process that crashes soon after its start has some.
    pub(super) fn assumed(table: &NodeTable, scope: &PeerScope<'_>) -> Self {
        let mut selection = Self {
            peers: Vec::new(),
            cursor: scope.node.to_owned(),
        };

        for candidate in selection.candidates(table, scope).into_iter().take(PEERS_MAX) {
            if let Some(address) = candidate.addresses.first() {
                selection.peers.push(Peer {
                    name: candidate.name,
                    address: *address,
                    has_answered: false,
                    missed_rounds: 0,
                });
            }
        }

        selection
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        self.peers.iter().map(|peer| peer.address).collect()
    }

    /// The nodes of the next round: the peers, and further ones unless enough peers answer.
    pub(super) fn candidates(&mut self, table: &NodeTable, scope: &PeerScope<'_>) -> Vec<PeerCandidate> {
        let mut candidates: Vec<PeerCandidate> = self
            .peers
            .iter()
            .filter_map(|peer| scope.candidate(table, &peer.name))
            .collect();

        if candidates.len() == PEERS_MAX && self.peers.iter().all(|peer| peer.missed_rounds == 0) {
            return candidates;
        }

        let further: Vec<PeerCandidate> = table
            .ready_after(&self.cursor)
            .filter(|name| self.peers.iter().all(|peer| peer.name != **name))
            .filter_map(|name| scope.candidate(table, name))
            .take(FURTHER_MAX)
            .collect();

        if let Some(last) = further.last() {
            self.cursor.clone_from(&last.name);
        }

        candidates.extend(further);
        candidates
    }

    /// A silent peer stays until a better one replaces it. It may only be restarting, and this node may be the next.
    pub(super) fn record(&mut self, candidates: &[PeerCandidate], replies: &BTreeMap<IpAddr, ProbeReply>) {
        let mut peers = Vec::new();

        for PeerCandidate { name, addresses } in candidates {
            let answered = addresses
                .iter()
                .find(|address| replies.get(address) == Some(&ProbeReply::Answered));

            if let Some(address) = answered {
                peers.push(Peer {
                    name: name.clone(),
                    address: *address,
                    has_answered: true,
                    missed_rounds: 0,
                });
            } else if let Some(former) = self.peers.iter().find(|peer| peer.name == *name)
                && addresses.contains(&former.address)
                && !replies.contains_key(&former.address)
                && (former.has_answered || former.missed_rounds + 1 < UNPROVEN_ROUNDS_MAX)
            {
                peers.push(Peer {
                    name: name.clone(),
                    missed_rounds: former.missed_rounds.saturating_add(1),
                    ..*former
                });
            }
        }

        peers.sort_by_key(|peer| peer.missed_rounds);
        peers.truncate(PEERS_MAX);
        self.peers = peers;
    }
}

#[cfg(test)]
mod tests {
    use super::super::nodes::ResolverNode;
    use super::*;

    /// The nodes `1` to `count` have the addresses 192.0.2.N and the ranges 10.244.N.0/24. This one is `3`.
    struct Cluster {
        table: NodeTable,
        scope: PeerScope<'static>,
        selection: PeerSelection,
    }

    fn node(number: u8) -> ResolverNode {
        ResolverNode {
            internal_addresses: vec![[192, 0, 2, number].into()],
            pod_ranges: vec![IpRange::around([10, 244, number, 0].into(), 24)],
            is_ready: true,
            encrypts: false,
        }
    }

    impl Cluster {
        fn of(count: u8) -> Self {
            let mut table = NodeTable::default();

            for number in 1..=count {
                table.set(&number.to_string(), Some(node(number)));
            }

            let scope = PeerScope {
                node: "3",
                address: [192, 0, 2, 3].into(),
                pods: IpRange::parse("10.244.0.0/16"),
            };

            Self {
                selection: PeerSelection::assumed(&table, &scope),
                table,
                scope,
            }
        }

        /// Plays a round in which the addresses in `replies` answer, or refuse if they have a `!`. Returns the peers.
        fn round(&mut self, replies: &str) -> String {
            let reply = |word: &str| match word.strip_prefix('!') {
                Some(address) => (address.parse().unwrap(), ProbeReply::Refused),
                None => (word.parse().unwrap(), ProbeReply::Answered),
            };

            let candidates = self.selection.candidates(&self.table, &self.scope);
            assert!(candidates.len() <= PEERS_MAX + FURTHER_MAX);

            self.selection
                .record(&candidates, &replies.split_whitespace().map(reply).collect());

            let peers: Vec<String> = self.selection.addresses().iter().map(IpAddr::to_string).collect();
            peers.join(" ")
        }
    }

    #[test]
    fn the_next_nodes_are_peers_until_they_fail_to_answer() {
        let mut cluster = Cluster::of(4);

        for _ in 1..UNPROVEN_ROUNDS_MAX {
            assert_eq!(cluster.round(""), "192.0.2.4 192.0.2.1 192.0.2.2");
        }

        assert_eq!(cluster.round(""), "");
        assert_eq!(cluster.round("192.0.2.2 192.0.2.3"), "192.0.2.2");
    }

    #[test]
    fn a_peer_that_has_answered_stays_while_its_node_is_ready() {
        let mut cluster = Cluster::of(3);
        assert_eq!(cluster.round("192.0.2.1 192.0.2.2"), "192.0.2.1 192.0.2.2");

        for _ in 0..10 {
            assert_eq!(cluster.round("192.0.2.2"), "192.0.2.2 192.0.2.1");
        }

        let unready = ResolverNode {
            is_ready: false,
            ..node(1)
        };

        cluster.table.set("1", Some(unready));
        assert_eq!(cluster.round("192.0.2.1 192.0.2.2"), "192.0.2.2");
        cluster.table.set("2", None);
        assert_eq!(cluster.round("192.0.2.1 192.0.2.2"), "");
    }

    #[test]
    fn a_node_that_refuses_is_no_peer_and_a_distant_one_is_asked_in_the_pod_network() {
        assert_eq!(Cluster::of(3).round("!192.0.2.1 10.244.2.0"), "10.244.2.0");
    }

    #[test]
    fn the_search_reaches_every_node() {
        let mut cluster = Cluster::of(40);
        let rounds: Vec<String> = (0..12).map(|_| cluster.round("192.0.2.29")).collect();

        assert_eq!(rounds[11], "192.0.2.29");
    }

    #[test]
    fn a_cluster_that_encrypts_sends_queries_only_through_the_pod_network() {
        let mut cluster = Cluster::of(3);

        let own = ResolverNode {
            encrypts: true,
            ..node(3)
        };

        cluster.table.set("3", Some(own));
        assert_eq!(cluster.round("192.0.2.1 192.0.2.2 10.244.2.0"), "10.244.2.0");
    }

    #[test]
    fn with_another_cni_plugin_only_the_addresses_of_nodes_count() {
        let mut cluster = Cluster::of(3);
        cluster.scope.pods = None;

        assert_eq!(cluster.round("192.0.2.1 !192.0.2.2 10.244.2.0"), "192.0.2.1");
    }
}
