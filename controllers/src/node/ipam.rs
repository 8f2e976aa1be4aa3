//! Assigns a range of pod addresses to each node, one for each IP family.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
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
            let (at, range) =
                pool.ranges(*from).find(|(_, range)| !self.ranges.contains(range) && !is_taken(range))?;
            *from = at;
            ranges.push(range);
        }
        self.ranges.extend(ranges.clone());
        self.by_node.insert(node.to_owned(), ranges.clone());
        Some(ranges)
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
    assigned: Mutex<Assigned>,
}

pub(crate) fn start(starter: &mut Starter<'_>, nodes: &Cache<Node>, cidrs: &[String]) {
    let queue = Queue::new();
    let changed = queue.clone();
    nodes.on_change(move |change| changed.add(change.latest().metadata().key()));
    let client = starter.client("node-controller");
    let controller = Arc::new(Ipam {
        recorder: starter.recorder(&client, "cidrAllocator"),
        client,
        nodes: nodes.clone(),
        pools: cidrs.iter().filter_map(|cidr| Pool::parse(cidr)).collect(),
        assigned: Mutex::default(),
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
            self.lock().release(&key.name);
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
        self.lock().allocate(&node.metadata.name, &self.pools, &|range| !self.nodes.group(range).is_empty())
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Assigned> {
        self.assigned.lock().expect("no holder panics")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(cidrs: &[&str], taken: &[&str], expect: Option<&[&str]>) {
        let pools: Vec<Pool> = cidrs.iter().filter_map(|cidr| Pool::parse(cidr)).collect();
        let expect =
            expect.map(|ranges| ranges.iter().map(|range| (*range).to_owned()).collect::<Vec<String>>());
        let (mut assigned, is_taken) = (Assigned::default(), |range: &str| taken.contains(&range));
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
}
