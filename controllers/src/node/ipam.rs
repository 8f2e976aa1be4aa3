//! Assigns a range of pod addresses to each node, one for each IP family.
//!
//! The pods of a node keep their addresses when its object is deleted. The range therefore stays reserved for a time, and a
//! node that registers again gets the range that its pods use.
//!
//! Upstream: `pkg/controller/nodeipam/ipam`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, EventRecorder, EventType, ObjectKey, ObjectPath, ObjectReference, ObjectView as _,
    PatchKind, Reconcile, WorkQueue, failure,
};
use json_tree::{Value, json};
use parking_lot::Mutex;
use tokio::time::Instant;
use values::cidr::IpNet;

use super::metrics::{RANGES_MAX, RANGES_USED};
use crate::uptime::ClusterUptime;
use crate::views::pod::on_node;
use crate::views::{Node, Pod};
use crate::{ControllerContext, ControllerMetrics, ControllerSettings, resources};

/// Time that the lifecycle controller has to write the ranges of a new node together with its taints and labels.
const LIFECYCLE_PAUSE: Duration = Duration::from_secs(2);
/// Pause until the next attempt if no range is free. A deleted node frees one.
const FULL_PAUSE: Duration = Duration::from_secs(30);
/// Time for which the range of a deleted node is reserved. Its pods are deleted before that.
const RESERVED_FOR: Duration = Duration::from_secs(60);

/// The addresses of all pods in one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct CidrPool {
    base: u128,
    prefix: u32,
    ipv6: bool,
    /// Length of the prefix of a node's range.
    node_prefix: u32,
}

impl CidrPool {
    fn parse(text: &str) -> Option<CidrPool> {
        values::cidr::parse(text).ok().map(CidrPool::of)
    }

    fn of(range: IpNet) -> CidrPool {
        let (base, ipv6) = match range.addr() {
            IpAddr::V4(address) => (address.to_bits().into(), false),
            IpAddr::V6(address) => (address.to_bits(), true),
        };

        let prefix = range.prefix_len().into();

        CidrPool {
            base,
            prefix,
            ipv6,
            node_prefix: prefix,
        }
    }

    /// A pool that is divided into ranges of the size in the settings.
    fn divided(cidr: &str, settings: &ControllerSettings) -> Option<CidrPool> {
        let pool = CidrPool::parse(cidr)?;

        let length = if pool.ipv6 {
            settings.node_prefix_v6.min(128)
        } else {
            settings.node_prefix_v4.min(32)
        };

        Some(CidrPool {
            node_prefix: length.max(pool.prefix),
            ..pool
        })
    }

    /// Whether `other` is a part of this range.
    fn contains(self, other: CidrPool) -> bool {
        let unused = if self.ipv6 { 0 } else { 96 };

        self.ipv6 == other.ipv6
            && self.prefix <= other.prefix
            && (self.base ^ other.base).leading_zeros() >= unused + self.prefix
    }

    /// Whether a range is in this pool, but not one of those that are assigned from it.
    fn is_odd(self, range: CidrPool) -> bool {
        let host_bits = if self.ipv6 { 128 } else { 32 } - range.prefix.min(self.node_prefix);
        self.contains(range) && (range.prefix != self.node_prefix || range.base.trailing_zeros() < host_bits)
    }

    /// The range for a node that contains this address of a pod. `None` if the address is not in this pool.
    fn range_of(self, address: &str) -> Option<String> {
        let bits = if self.ipv6 { 128 } else { 32 };

        let address = address
            .parse::<IpAddr>()
            .ok()
            .map(|address| CidrPool::of(address.into()));

        let address = address.filter(|address| self.contains(*address))?;

        let at = address
            .base
            .checked_sub(self.base)?
            .checked_shr(bits - self.node_prefix)
            .unwrap_or(0);

        self.range_at(at)
    }

    /// The range for a node at a position. `None` beyond the last one.
    fn range_at(self, at: u128) -> Option<String> {
        let bits = if self.ipv6 { 128 } else { 32 };
        let length = self.node_prefix;
        let count = 1_u128.checked_shl(length - self.prefix).unwrap_or(u128::MAX);
        let step = 1_u128.checked_shl(bits - length).unwrap_or(0);

        (at < count).then(|| {
            let address = self.base + at * step;

            if self.ipv6 {
                format!("{}/{length}", std::net::Ipv6Addr::from(address))
            } else {
                let address = u32::try_from(address).unwrap_or(u32::MAX);
                format!("{}/{length}", std::net::Ipv4Addr::from(address))
            }
        })
    }
}

/// The ranges that this controller has assigned, which the cache may not contain yet.
#[derive(Default)]
struct AssignedRanges {
    by_node: BTreeMap<String, Vec<String>>,
    ranges: BTreeSet<String>,
    /// For each pool, the position before which no range is free.
    searched: BTreeMap<usize, u128>,
    /// The ranges of another size that nodes have from elsewhere. A new range must not overlap them.
    odd: BTreeMap<String, Vec<CidrPool>>,
    /// When the nodes were deleted whose ranges are reserved.
    deleted: BTreeMap<String, Instant>,
}

impl AssignedRanges {
    /// For each pool, the range of the `addresses` that the pods of the node have, or else the first free one. `None` if a
    /// pool has no free range.
    fn allocate(
        &mut self,
        (node, addresses): (&str, &[&str]),
        pools: &[CidrPool],
        is_taken: &dyn Fn(&str) -> bool,
    ) -> Option<Vec<String>> {
        match self.by_node.get(node) {
            Some(ranges) if ranges.iter().any(|range| is_taken(range)) => self.release(node),
            Some(ranges) => return Some(ranges.clone()),
            None => {}
        }

        let mut ranges = Vec::new();

        for (number, pool) in pools.iter().enumerate() {
            let from = self.searched.entry(number).or_default();

            let overlapping = |range: &str| {
                let range = CidrPool::parse(range)?;

                self.odd
                    .values()
                    .flatten()
                    .find(|odd| odd.contains(range) || range.contains(**odd))
            };

            let is_free = |range: &str| {
                !self.ranges.contains(range) && !is_taken(range) && overlapping(range).is_none()
            };

            if let Some(used) = addresses
                .iter()
                .filter_map(|one| pool.range_of(one))
                .find(|one| is_free(one))
            {
                ranges.push(used);
                continue;
            }

            let range = loop {
                let range = pool.range_at(*from)?;

                if is_free(&range) {
                    break range;
                }

                // A range of another size can cover too many positions to try each.
                let covered =
                    overlapping(&range).map_or(0, |odd| pool.node_prefix.saturating_sub(odd.prefix));

                *from = (*from | 1_u128.checked_shl(covered)?.saturating_sub(1)).checked_add(1)?;
            };

            ranges.push(range);
        }

        self.ranges.extend(ranges.clone());
        self.by_node.insert(node.to_owned(), ranges.clone());
        Some(ranges)
    }

    /// Records the ranges that a node has now.
    fn observe(&mut self, node: &str, pools: &[CidrPool], ranges: &[String]) {
        let ranges = ranges.iter().filter_map(|range| CidrPool::parse(range));

        let odd: Vec<CidrPool> = ranges
            .filter(|range| pools.iter().any(|pool| pool.is_odd(*range)))
            .collect();

        if odd.is_empty() {
            self.odd.remove(node);
        } else {
            self.odd.insert(node.to_owned(), odd);
        }
    }

    /// Keeps the ranges of a deleted node for it.
    fn reserve(&mut self, node: &str, ranges: &[String]) {
        if !ranges.is_empty() {
            self.release(node);
            self.ranges.extend(ranges.iter().cloned());
            self.by_node.insert(node.to_owned(), ranges.to_vec());
            self.deleted.insert(node.to_owned(), Instant::now());
        }
    }

    fn release(&mut self, node: &str) {
        self.deleted.remove(node);

        for range in self.by_node.remove(node).into_iter().flatten() {
            self.ranges.remove(&range);
        }

        self.searched.clear();
    }
}

/// Assigns the ranges. The lifecycle controller asks it for those of a new node.
pub(crate) struct NodeIpamController {
    client: Client,
    recorder: EventRecorder,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    uptime: ClusterUptime,
    pools: Vec<CidrPool>,
    assigned: Arc<Mutex<AssignedRanges>>,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    (pods, nodes): (&Cache<Pod>, &Cache<Node>),
    cidrs: &[String],
    has_lifecycle: bool,
) -> Arc<NodeIpamController> {
    let queue = WorkQueue::new();

    let named: Vec<(String, CidrPool)> = cidrs
        .iter()
        .filter_map(|cidr| Some((cidr.clone(), CidrPool::divided(cidr, &context.settings)?)))
        .collect();

    let pools: Vec<CidrPool> = named.iter().map(|(_, pool)| *pool).collect();
    export(&context.metrics, named, nodes.clone());

    let pause = if has_lifecycle {
        LIFECYCLE_PAUSE
    } else {
        Duration::ZERO
    };

    let assigned = Arc::<Mutex<AssignedRanges>>::default();
    let changed = queue.clone();
    let known = pools.clone();
    let observed = assigned.clone();

    nodes.on_change(move |change| {
        let key = change.latest().metadata().key();
        let ranges = change.new.map_or(&[][..], |node| &node.spec.pod_cidrs);
        let mut assigned = lock(&observed);
        assigned.observe(&key.name, &known, ranges);

        // A new list can replace a node with its successor in one change.
        let is_deleted = |old: &&Arc<Node>| change.new.is_none_or(|new| new.metadata.uid != old.metadata.uid);

        if let Some(old) = change.old.filter(is_deleted) {
            assigned.reserve(&key.name, &old.spec.pod_cidrs);
        }

        // From here on, the cache shows which ranges the node has. Another client may have given it others.
        let has_others = assigned.by_node.get(&key.name).is_some_and(|own| own != ranges);

        if !ranges.is_empty() && (has_others || assigned.deleted.contains_key(&key.name)) {
            assigned.release(&key.name);
        }

        drop(assigned);

        if ranges.is_empty() {
            changed.add_after(key, pause);
        }
    });

    let client = context.client("node-controller");

    let controller = Arc::new(NodeIpamController {
        recorder: context.recorder(&client, "cidrAllocator"),
        client,
        nodes: nodes.clone(),
        pods: pods.clone(),
        uptime: context.uptime.clone(),
        pools,
        assigned,
    });

    context.work(
        Arc::clone(&controller),
        queue,
        1,
        vec![nodes.synced(), pods.synced()],
    );

    controller
}

fn export(metrics: &ControllerMetrics, pools: Vec<(String, CidrPool)>, nodes: Cache<Node>) {
    // The number of ranges with this prefix in the pool.
    let parts = |pool: &CidrPool, prefix: u32| (f64::from(prefix) - f64::from(pool.prefix)).exp2();

    let sizes: Vec<_> = pools
        .iter()
        .map(|(name, pool)| (vec![name.clone()], parts(pool, pool.node_prefix)))
        .collect();

    metrics.gauge(&RANGES_MAX, move || sizes.clone());

    metrics.gauge(&RANGES_USED, move || {
        let nodes = nodes.all();

        let ranges = || {
            nodes
                .iter()
                .flat_map(|node| &node.spec.pod_cidrs)
                .filter_map(|one| CidrPool::parse(one))
        };

        let used = |pool: &CidrPool| {
            let within = ranges().filter(|range| pool.contains(*range));
            within.fold(0.0, |sum, range| sum + parts(pool, range.prefix).recip())
        };

        pools
            .iter()
            .map(|(name, pool)| (vec![name.clone()], used(pool)))
            .collect()
    });
}

impl Reconcile for NodeIpamController {
    fn name(&self) -> &'static str {
        "node-ipam"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(node) = self.nodes.get(key) else {
            let mut assigned = lock(&self.assigned);
            let deleted = assigned.deleted.get(&key.name).map(|at| self.uptime.elapsed(*at));

            if let Some(time) = deleted.filter(|time| *time < RESERVED_FOR) {
                return Ok(Action::RequeueAfter(RESERVED_FOR - time));
            }

            if !self.nodes.is_unreadable(key) {
                assigned.release(&key.name);
            }

            return Ok(Action::AwaitChange);
        };

        if !self.needs_ranges(&node) {
            return Ok(Action::AwaitChange);
        }

        let Some(spec) = self.missing_spec(&node) else {
            self.event(&node, "CIDRNotAvailable");
            return Ok(Action::RequeueAfter(FULL_PAUSE));
        };

        let patch = json!({ "metadata": { "uid": node.metadata.uid }, "spec": spec });

        match self
            .client
            .patch(
                &resources::NODES,
                ObjectPath::cluster(&key.name),
                PatchKind::Strategic,
                &patch,
            )
            .await
        {
            Err(error) if !failure::is_not_found(&error) => {
                self.event(&node, "CIDRAssignmentFailed");
                Err(error)
            }
            _ => Ok(Action::AwaitChange),
        }
    }
}

impl NodeIpamController {
    /// The fields of the node's spec with its new ranges. `None` if it needs none, or if none is free. The ranges stay
    /// reserved for the node, whether or not a write succeeds.
    pub(super) fn missing_spec(&self, node: &Node) -> Option<Value> {
        let ranges = self.needs_ranges(node).then(|| self.ranges_for(node))??;
        Some(json!({ "podCIDR": ranges[0], "podCIDRs": ranges }))
    }

    fn needs_ranges(&self, node: &Node) -> bool {
        let has_ranges = !node.spec.pod_cidrs.is_empty() || !node.spec.pod_cidr.is_empty();
        !has_ranges && !node.metadata.deleting() && !self.pools.is_empty()
    }

    fn event(&self, node: &Node, reason: &str) {
        let text = format!("Node {} status is now: {reason}", node.metadata.name);
        let regarding = ObjectReference::new(&resources::NODES, &node.metadata);
        self.recorder.event(regarding, EventType::Normal, reason, text);
    }

    fn ranges_for(&self, node: &Node) -> Option<Vec<String>> {
        let name = node.metadata.name.as_str();
        let pods = self.pods.group(&on_node(name));

        let addresses: Vec<&str> = pods
            .iter()
            .filter(|pod| !pod.terminal())
            .flat_map(|pod| pod.addresses())
            .collect();

        let is_taken = |range: &str| {
            self.nodes
                .group(range)
                .iter()
                .any(|other| other.metadata.name != name)
        };

        lock(&self.assigned).allocate((name, &addresses), &self.pools, &is_taken)
    }
}

fn lock(assigned: &Mutex<AssignedRanges>) -> parking_lot::MutexGuard<'_, AssignedRanges> {
    assigned.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(cidr: &str) -> CidrPool {
        CidrPool::divided(cidr, &ControllerSettings::default()).unwrap()
    }

    fn check(cidrs: &[&str], taken: &[&str], expect: Option<&[&str]>) {
        let pools: Vec<CidrPool> = cidrs.iter().map(|cidr| pool(cidr)).collect();

        let expect = expect.map(|ranges| {
            ranges
                .iter()
                .map(|range| (*range).to_owned())
                .collect::<Vec<String>>()
        });

        let mut assigned = AssignedRanges::default();
        let is_taken = |range: &str| taken.contains(&range);

        assigned.observe(
            "other",
            &pools,
            &taken.iter().map(|range| (*range).to_owned()).collect::<Vec<_>>(),
        );

        assert_eq!(assigned.allocate(("a", &[]), &pools, &is_taken), expect);
        assert!(expect.is_none() || assigned.allocate(("b", &[]), &pools, &is_taken) != expect);
        assigned.release("a");
        assert_eq!(assigned.allocate(("c", &[]), &pools, &is_taken), expect);
    }

    #[test]
    fn a_node_gets_the_first_free_range_of_each_family() {
        check(&["10.244.0.0/16"], &[], Some(&["10.244.0.0/24"]));

        check(
            &["10.244.0.0/16"],
            &["10.244.0.0/24", "10.244.2.0/24"],
            Some(&["10.244.1.0/24"]),
        );

        check(
            &["10.244.0.0/16", "fd00:10:244::/56"],
            &["fd00:10:244::/64"],
            Some(&["10.244.0.0/24", "fd00:10:244:1::/64"]),
        );

        check(&["10.244.0.0/23"], &["10.244.0.0/24", "10.244.1.0/24"], None);
    }

    #[test]
    fn the_size_of_a_range_is_a_setting_that_can_change() {
        let settings = ControllerSettings {
            node_prefix_v4: 23,
            node_prefix_v6: 112,
            ..ControllerSettings::default()
        };

        let pools = ["10.244.0.0/16", "fd00::/56"].map(|cidr| CidrPool::divided(cidr, &settings).unwrap());
        let mut assigned = AssignedRanges::default();

        assigned.observe(
            "old",
            &pools,
            &["10.244.1.0/24".to_owned(), "fd00::/64".to_owned()],
        );

        let ranges = assigned.allocate(("a", &[]), &pools, &|_| false);
        assert_eq!(ranges.unwrap(), ["10.244.2.0/23", "fd00:0:0:1::/112"]);
    }

    #[test]
    fn a_node_gets_the_range_of_its_pods_if_that_is_free() {
        let pools = ["10.244.0.0/16", "fd00:10:244::/56"].map(pool);
        let addresses = ["192.168.0.1", "10.244.7.9", "fd00:10:244:3::5"];

        let ranges = |taken: &str| {
            AssignedRanges::default().allocate(("a", &addresses), &pools, &|range| range == taken)
        };

        assert_eq!(ranges("").unwrap(), ["10.244.7.0/24", "fd00:10:244:3::/64"]);

        assert_eq!(
            ranges("10.244.7.0/24").unwrap(),
            ["10.244.0.0/24", "fd00:10:244:3::/64"]
        );
    }

    #[test]
    fn a_range_overlaps_none_that_a_node_has_from_elsewhere() {
        check(
            &["10.244.0.0/16"],
            &["10.244.0.128/25", "10.244.1.7/24"],
            Some(&["10.244.2.0/24"]),
        );

        check(&["10.244.0.0/16"], &["10.244.0.0/22"], Some(&["10.244.4.0/24"]));

        check(
            &["fd00:10:244::/56"],
            &["fd00:10:244::/63"],
            Some(&["fd00:10:244:2::/64"]),
        );

        // No host sets routes for these.
        check(
            &["10.244.0.0/16"],
            &["0.0.0.0/0", "::/0"],
            Some(&["10.244.0.0/24"]),
        );
    }
}
