//! Assigns a range of pod addresses to each node, one for each IP family.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use runtime::{
    Cache, Client, Key, Next, PatchKind, Queue, Reconcile, Recorder, Regarding, Severity, View as _,
};
use serde_json::json;

use crate::views::Node;
use crate::{Starter, resources};

/// Length of the prefix of a node's range.
const NODE_PREFIX_V4: u32 = 24;
const NODE_PREFIX_V6: u32 = 64;
/// Pause until the next attempt if no range is free. A deleted node frees one.
const FULL_PAUSE: Duration = Duration::from_secs(30);

/// The addresses of all pods in one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pool {
    base: u128,
    prefix: u32,
    ipv6: bool,
}

impl Pool {
    fn parse(cidr: &str) -> Option<Pool> {
        let (address, prefix) = cidr.split_once('/')?;
        let prefix: u32 = prefix.parse().ok()?;
        let (base, ipv6) = match address.parse().ok()? {
            IpAddr::V4(address) => (u128::from(u32::from(address)), false),
            IpAddr::V6(address) => (u128::from(address), true),
        };
        (prefix <= if ipv6 { 128 } else { 32 }).then_some(Pool { base, prefix, ipv6 })
    }

    fn node_prefix(self) -> u32 {
        let length = if self.ipv6 { NODE_PREFIX_V6 } else { NODE_PREFIX_V4 };
        length.max(self.prefix)
    }

    /// Whether `other` is a part of this range.
    fn contains(self, other: Pool) -> bool {
        let unused = if self.ipv6 { 0 } else { 96 };
        self.ipv6 == other.ipv6
            && self.prefix <= other.prefix
            && (self.base ^ other.base).leading_zeros() >= unused + self.prefix
    }

    /// Whether a range is in this pool, but not one of those that are assigned from it.
    fn is_odd(self, range: Pool) -> bool {
        let host_bits = if self.ipv6 { 128 } else { 32 } - range.prefix.min(self.node_prefix());
        self.contains(range)
            && (range.prefix != self.node_prefix() || range.base.trailing_zeros() < host_bits)
    }

    /// The ranges for nodes with their positions, in ascending order from a position on.
    fn ranges(self, from: u128) -> impl Iterator<Item = (u128, String)> {
        let bits = if self.ipv6 { 128 } else { 32 };
        let length = self.node_prefix();
        let count = 1_u128.checked_shl(length - self.prefix).unwrap_or(u128::MAX);
        let step = 1_u128.checked_shl(bits - length).unwrap_or(0);
        (from..count).map(move |at| {
            let address = self.base + at * step;
            let range = if self.ipv6 {
                format!("{}/{length}", std::net::Ipv6Addr::from(address))
            } else {
                let address = u32::try_from(address).unwrap_or(u32::MAX);
                format!("{}/{length}", std::net::Ipv4Addr::from(address))
            };
            (at, range)
        })
    }
}

/// The ranges that this controller has assigned, which the cache may not contain yet.
#[derive(Default)]
struct Assigned {
    by_node: BTreeMap<String, Vec<String>>,
    ranges: BTreeSet<String>,
    /// For each pool, the position before which no range is free.
    searched: BTreeMap<usize, u128>,
    /// The ranges of another size that nodes have from elsewhere. A new range must not overlap them.
    odd: BTreeMap<String, Vec<Pool>>,
}

impl Assigned {
    /// The first free range of each pool. `None` if a pool has no free range.
    fn allocate(
        &mut self,
        node: &str,
        pools: &[Pool],
        is_taken: &dyn Fn(&str) -> bool,
    ) -> Option<Vec<String>> {
        if let Some(ranges) = self.by_node.get(node) {
            return Some(ranges.clone());
        }
        let mut ranges = Vec::new();
        for (number, pool) in pools.iter().enumerate() {
            let from = self.searched.entry(number).or_default();
            let overlaps = |range: Pool| {
                self.odd.values().flatten().any(|odd| odd.contains(range) || range.contains(*odd))
            };
            let is_free = |range: &str| {
                !self.ranges.contains(range) && !is_taken(range) && !Pool::parse(range).is_some_and(overlaps)
            };
            let (at, range) = pool.ranges(*from).find(|(_, range)| is_free(range))?;
            *from = at;
            ranges.push(range);
        }
        self.ranges.extend(ranges.clone());
        self.by_node.insert(node.to_owned(), ranges.clone());
        Some(ranges)
    }

    /// Records the ranges that a node has now.
    fn observe(&mut self, node: &str, pools: &[Pool], ranges: &[String]) {
        let ranges = ranges.iter().filter_map(|range| Pool::parse(range));
        let odd: Vec<Pool> = ranges.filter(|range| pools.iter().any(|pool| pool.is_odd(*range))).collect();
        if odd.is_empty() {
            self.odd.remove(node);
        } else {
            self.odd.insert(node.to_owned(), odd);
        }
    }

    fn release(&mut self, node: &str) {
        for range in self.by_node.remove(node).into_iter().flatten() {
            self.ranges.remove(&range);
        }
        self.searched.clear();
    }
}

struct Ipam {
    client: Client,
    recorder: Recorder,
    nodes: Cache<Node>,
    pools: Vec<Pool>,
    assigned: Arc<Mutex<Assigned>>,
}

pub(crate) fn start(starter: &mut Starter<'_>, nodes: &Cache<Node>, cidrs: &[String]) {
    let queue = Queue::new();
    let pools: Vec<Pool> = cidrs.iter().filter_map(|cidr| Pool::parse(cidr)).collect();
    let assigned = Arc::<Mutex<Assigned>>::default();
    let (changed, known, observed) = (queue.clone(), pools.clone(), assigned.clone());
    nodes.on_change(move |change| {
        let key = change.latest().metadata().key();
        let ranges = change.new.map_or(&[][..], |node| &node.spec.pod_cidrs);
        lock(&observed).observe(&key.name, &known, ranges);
        changed.add(key);
    });
    let client = starter.client("node-controller");
    let controller = Arc::new(Ipam {
        recorder: starter.recorder(&client, "cidrAllocator"),
        client,
        nodes: nodes.clone(),
        pools,
        assigned,
    });
    // One worker, so that two nodes do not get the same range.
    starter.work(controller, queue, 1, vec![nodes.synced()]);
}

impl Reconcile for Ipam {
    fn name(&self) -> &'static str {
        "node-ipam"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(node) = self.nodes.get(key) else {
            if !self.nodes.is_unreadable(key) {
                lock(&self.assigned).release(&key.name);
            }
            return Ok(Next::Change);
        };
        if !node.spec.pod_cidrs.is_empty() || !node.spec.pod_cidr.is_empty() || self.pools.is_empty() {
            return Ok(Next::Change);
        }
        let Some(ranges) = self.ranges_for(&node) else {
            let text = format!("Node {} status is now: CIDRNotAvailable", key.name);
            let regarding = Regarding::new(&resources::NODES, &node.metadata);
            self.recorder.event(regarding, Severity::Normal, "CIDRNotAvailable", text);
            return Ok(Next::After(FULL_PAUSE));
        };
        let patch = json!({
            "metadata": { "uid": node.metadata.uid },
            "spec": { "podCIDR": ranges[0], "podCIDRs": ranges },
        });
        self.client.patch(&resources::NODES, ("", &key.name, ""), PatchKind::Strategic, &patch).await?;
        Ok(Next::Change)
    }
}

impl Ipam {
    fn ranges_for(&self, node: &Node) -> Option<Vec<String>> {
        lock(&self.assigned)
            .allocate(&node.metadata.name, &self.pools, &|range| !self.nodes.group(range).is_empty())
    }
}

fn lock(assigned: &Mutex<Assigned>) -> std::sync::MutexGuard<'_, Assigned> {
    assigned.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(cidrs: &[&str], taken: &[&str], expect: Option<&[&str]>) {
        let pools: Vec<Pool> = cidrs.iter().filter_map(|cidr| Pool::parse(cidr)).collect();
        let expect =
            expect.map(|ranges| ranges.iter().map(|range| (*range).to_owned()).collect::<Vec<String>>());
        let (mut assigned, is_taken) = (Assigned::default(), |range: &str| taken.contains(&range));
        assigned.observe("other", &pools, &Vec::from_iter(taken.iter().map(|range| (*range).to_owned())));
        assert_eq!(assigned.allocate("a", &pools, &is_taken), expect);
        assert!(expect.is_none() || assigned.allocate("b", &pools, &is_taken) != expect);
        assigned.release("a");
        assert_eq!(assigned.allocate("c", &pools, &is_taken), expect);
    }

    #[test]
    fn a_node_gets_the_first_free_range_of_each_family() {
        check(&["10.244.0.0/16"], &[], Some(&["10.244.0.0/24"]));
        check(&["10.244.0.0/16"], &["10.244.0.0/24", "10.244.2.0/24"], Some(&["10.244.1.0/24"]));
        check(
            &["10.244.0.0/16", "fd00:10:244::/56"],
            &["fd00:10:244::/64"],
            Some(&["10.244.0.0/24", "fd00:10:244:1::/64"]),
        );
        check(&["10.244.0.0/23"], &["10.244.0.0/24", "10.244.1.0/24"], None);
    }

    #[test]
    fn a_range_overlaps_none_that_a_node_has_from_elsewhere() {
        check(&["10.244.0.0/16"], &["10.244.0.128/25", "10.244.1.7/24"], Some(&["10.244.2.0/24"]));
        check(&["10.244.0.0/16"], &["10.244.0.0/22"], Some(&["10.244.4.0/24"]));
        check(&["fd00:10:244::/56"], &["fd00:10:244::/63"], Some(&["fd00:10:244:2::/64"]));
        // No host sets routes for these.
        check(&["10.244.0.0/16"], &["0.0.0.0/0", "::/0"], Some(&["10.244.0.0/24"]));
    }
}
