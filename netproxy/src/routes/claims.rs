//! Decides between nodes that claim the same pod addresses or the same WireGuard key. This module only computes.
//!
//! The API server refuses such claims of nodes, but not those of administrators or those that are already stored. All other
//! hosts let the same node win, and the other one gets no routes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::jiff::Timestamp;

use crate::model::IpRange;

/// The length of the prefix that the cluster assigns to a node.
const ASSIGNED_V4: u8 = 24;
const ASSIGNED_V6: u8 = 64;

/// What only one node can have.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct NodeNetworkClaim {
    /// Whether it is the node on this host, whose pods no route may hide.
    pub(super) is_own: bool,
    pub(super) created: Option<Timestamp>,
    pub(super) pods: Vec<IpRange>,
    pub(super) key: Option<String>,
}

impl NodeNetworkClaim {
    pub(super) fn conflicts_with(&self, other: &Self) -> bool {
        let overlaps = |one: &IpRange| {
            other
                .pods
                .iter()
                .any(|two| one.contains(two.first()) || two.contains(one.first()))
        };

        self.pods.iter().any(overlaps) || (self.key.is_some() && self.key == other.key)
    }

    /// The lowest one wins. A range of the assigned size precedes an older one, which could cover many nodes.
    fn rank(&self) -> (bool, bool, Option<Timestamp>) {
        let is_odd = |range: &IpRange| {
            range.bits()
                != if range.first().is_ipv4() {
                    ASSIGNED_V4
                } else {
                    ASSIGNED_V6
                }
        };

        (!self.is_own, self.pods.iter().any(is_odd), self.created)
    }
}

/// Returns the nodes that lose, each with the node that it loses to.
pub(super) fn losers<'a>(
    claims: impl Iterator<Item = (&'a str, &'a NodeNetworkClaim)>,
) -> BTreeMap<String, String> {
    let mut claims: Vec<(&str, &NodeNetworkClaim)> = claims.collect();
    claims.sort_by_key(|(name, claim)| (claim.rank(), *name));

    // The ranges of the winners by their first address. They do not overlap.
    let mut ranges = BTreeMap::<IpAddr, (IpRange, &str)>::new();
    let mut keys = BTreeMap::<&str, &str>::new();
    let mut losers = BTreeMap::new();

    for (name, claim) in claims {
        let holder = |range: &IpRange| {
            let (_, (taken, holder)) = ranges.range(..=range.last()).next_back()?;
            (taken.last() >= range.first()).then_some(*holder)
        };

        match claim
            .pods
            .iter()
            .find_map(holder)
            .or_else(|| keys.get(claim.key.as_deref()?).copied())
        {
            Some(winner) => drop(losers.insert(name.to_owned(), winner.to_owned())),
            None => {
                ranges.extend(claim.pods.iter().map(|range| (range.first(), (*range, name))));
                keys.extend(claim.key.as_deref().map(|key| (key, name)));
            }
        }
    }

    losers
}

/// The items that `before` has and `after` has not, unless another node needs them too: two nodes can list one address.
pub(super) fn unused<'a, T: Ord + Copy + 'a>(
    before: &BTreeSet<T>,
    after: &BTreeSet<T>,
    all: impl Iterator<Item = &'a BTreeSet<T>> + Clone,
) -> BTreeSet<T> {
    before
        .difference(after)
        .filter(|item| !all.clone().any(|used| used.contains(item)))
        .copied()
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The nodes from the oldest to the newest, each as its name, its ranges and its key.
    #[track_caller]
    fn check(nodes: &[&'static str], expected: &[&str]) {
        let claim = |(second, text): (i64, &&'static str)| -> (&str, NodeNetworkClaim) {
            let (name, rest) = text.split_once(' ').expect("a claim");

            let claim = NodeNetworkClaim {
                is_own: name == "own",
                created: Timestamp::from_second(second).ok(),
                pods: rest.split(' ').filter_map(IpRange::parse).collect(),
                key: rest
                    .split(' ')
                    .find(|word| !word.contains('/'))
                    .map(str::to_owned),
            };

            (name, claim)
        };

        let claims: BTreeMap<&str, NodeNetworkClaim> = (0..).zip(nodes).map(claim).collect();
        let found = losers(claims.iter().map(|(name, claim)| (*name, claim)));

        assert!(
            found
                .iter()
                .all(|(loser, winner)| claims[&**loser].conflicts_with(&claims[&**winner]))
        );

        let found: Vec<String> = found
            .iter()
            .map(|(loser, winner)| format!("{loser} loses to {winner}"))
            .collect();

        assert_eq!(found, expected);
    }

    #[test]
    fn one_node_keeps_a_range_or_a_key() {
        check(
            &["a 10.244.0.0/24 fd00::/64 k", "b 10.244.1.0/24 fd00:0:0:1::/64 l"],
            &[],
        );

        check(&["b 10.244.0.0/24", "a 10.244.0.0/24"], &["a loses to b"]);
        check(&["a 10.244.0.0/24", "b 10.244.0.128/25"], &["b loses to a"]);
        check(
            &["a 10.244.0.0/24 fd00::/64", "b 10.244.1.0/24 fd00::/64"],
            &["b loses to a"],
        );

        check(
            &["wide 10.244.0.0/16", "a 10.244.1.0/24", "b 10.244.2.0/24"],
            &["wide loses to b"],
        );

        check(&["a 10.244.0.0/24", "own 10.244.0.0/25"], &["a loses to own"]);

        check(
            &["a 10.244.0.0/24 k", "b 10.244.1.0/24 k", "c 10.244.1.0/24 l"],
            &["b loses to a"],
        );
    }
}
