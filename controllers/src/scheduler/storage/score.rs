//! Scores a node by the share of its storage that the unbound claims of a pod would take.
//!
//! Upstream: `pkg/scheduler/framework/plugins/volumebinding`.

use std::collections::BTreeMap;

use super::{PodVolumeClaims, UnboundClaim, bytes};
use crate::scheduler::shape::stepped;
use crate::scheduler::view::Node;
use crate::volumes::plan;

/// The bytes of one storage class on a node.
#[derive(Default)]
struct StorageClassUsage {
    requested: i64,
    capacity: i64,
}

impl PodVolumeClaims<'_> {
    pub(crate) fn has_unbound(&self) -> bool {
        !self.unbound.is_empty()
    }

    /// The mean over the storage classes. As in upstream, new volumes count only if no claim gets an existing one.
    pub(crate) fn score(&self, node: &Node, shape: &[(i64, i64)]) -> i64 {
        let choices = self.choose(node).unwrap_or_default();
        let has_existing = choices.iter().any(|choice| choice.volume.is_some());
        let mut classes = BTreeMap::<&str, StorageClassUsage>::new();

        for (unbound, choice) in self.unbound.iter().zip(&choices) {
            let capacity = match &choice.volume {
                Some(volume) => Some(bytes(&volume.tree, "spec.capacity.storage")),
                None if has_existing => None,
                None => self.free_bytes(unbound, node),
            };

            let Some(capacity) = capacity else { continue };
            let usage = classes.entry(plan::class_of(&unbound.claim.tree)).or_default();
            let requested = bytes(&unbound.claim.tree, "spec.resources.requests.storage");
            usage.requested = usage.requested.saturating_add(requested);

            // The new volumes of a class share one pool.
            usage.capacity = if has_existing {
                usage.capacity.saturating_add(capacity)
            } else {
                capacity
            };
        }

        let score = |usage: &StorageClassUsage| match usage.capacity {
            ..=0 => stepped(shape, 1, 1),
            capacity => stepped(shape, usage.requested, capacity),
        };

        let count = i64::try_from(classes.len()).unwrap_or(1).max(1);
        (classes.values().map(score).sum::<i64>() + count / 2) / count
    }

    /// What the provisioner of a claim has left on a node. `None` if it does not report that.
    fn free_bytes(&self, unbound: &UnboundClaim<'_>, node: &Node) -> Option<i64> {
        if unbound.needed > 0 {
            return i64::try_from(self.taken.free(node)?).ok();
        }

        let mut pools = unbound.room.iter().flatten();

        pools
            .find(|(nodes, _)| nodes.matches(&node.metadata.labels))
            .map(|(_, free)| *free)
    }
}
