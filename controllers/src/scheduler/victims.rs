//! The pods of one node whose eviction makes room for a waiting pod.

use std::cmp::Reverse;
use std::sync::Arc;

use jiff::Timestamp;

use super::view::Pod;

#[derive(Debug, Clone)]
pub(crate) struct PreemptionVictims {
    pub(crate) node: String,
    /// The most important pod first.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Number of pods whose disruption budget does not allow the eviction.
    pub(crate) violations: usize,
}

impl PreemptionVictims {
    /// For a pod that fits a node as it is, and is nominated for it while others of its gang make room.
    pub(crate) fn none(node: &str) -> PreemptionVictims {
        PreemptionVictims {
            node: node.to_owned(),
            pods: Vec::new(),
            violations: 0,
        }
    }

    /// Order of the candidates. The best one is the smallest.
    pub(crate) fn cost(&self) -> (usize, i32, i64, usize, Reverse<Option<Timestamp>>) {
        let highest = self.pods.first().map_or(0, |pod| pod.spec.priority);

        // Without this offset, several pods of a negative priority would cost less than one.
        let sum = self
            .pods
            .iter()
            .map(|pod| i64::from(pod.spec.priority) + i64::from(i32::MAX) + 1)
            .sum();

        let most_important = self.pods.iter().filter(|pod| pod.spec.priority == highest);

        // A pod that has not started loses the least work.
        let started = most_important
            .map(|pod| pod.status.start_time.unwrap_or(Timestamp::MAX))
            .min();

        (self.violations, highest, sum, self.pods.len(), Reverse(started))
    }
}
