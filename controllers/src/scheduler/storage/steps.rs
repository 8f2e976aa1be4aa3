//! The [steps](crate::scheduler::meter) of the search for volumes. Other namespaces decide how many volumes there are to
//! search, so the search is free for a pod with an ordinary number of them.

use super::{PodVolumeClaims, StorageInventory, UnboundClaim};
use crate::scheduler::node_state::NodeState;
use crate::scheduler::view::Pod;

/// The number of claims and disks up to which a pod is not counted.
const FREE_MAX: usize = 16;
/// The steps to compare a claim with a volume or with the capacity of a driver.
const MATCH_STEPS: usize = 8;
/// Comparisons of names or pointers that count as one step.
const NAMES_A_STEP: usize = 8;

impl StorageInventory {
    /// The steps of [`PodVolumeClaims::of`].
    pub(crate) fn steps_to_find(&self, pod: &Pod) -> usize {
        let claims = pod.claim_keys().filter_map(|key| self.claims.get(&key));

        let unbound = claims.filter(|claim| {
            claim.tree["spec"]["volumeName"]
                .as_str()
                .is_none_or(str::is_empty)
        });

        let search =
            MATCH_STEPS * (self.volumes.len() + self.capacities.len()) + self.claims.len() / NAMES_A_STEP;

        unbound.count().saturating_sub(FREE_MAX) * search
    }
}

impl PodVolumeClaims<'_> {
    /// The steps of [`PodVolumeClaims::reject`].
    pub(crate) fn steps_on(&self, state: &NodeState) -> usize {
        if self.bound.len() + self.unbound.len() + self.disks.len() <= FREE_MAX {
            return 0;
        }

        let of_others: usize = state
            .pods
            .values()
            .map(|placed| placed.pod.spec.volumes.len())
            .sum();

        let choice = |unbound: &UnboundClaim<'_>| {
            // It passes over the volumes that the earlier claims have got.
            let taken = unbound.candidates.len().min(self.unbound.len());

            1 + unbound.candidates.len()
                + taken * taken / NAMES_A_STEP
                + unbound.room.as_ref().map_or(0, Vec::len)
        };

        self.bound.len()
            + (self.disks.len() + self.exclusive.len()) * (1 + of_others)
            + self.unbound.iter().map(choice).sum::<usize>()
    }
}
