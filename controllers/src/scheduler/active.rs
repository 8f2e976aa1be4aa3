//! The order of the pods that are ready to be scheduled. The highest priority is first. Within a priority, namespaces share the
//! work of the scheduler equally, and the oldest pod of a namespace is first.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

/// The priority of a pod, when it was queued, and its uid.
pub(crate) type PodOrderKey = (Reverse<i32>, Timestamp, String);
/// The priority of the first pod of a namespace, the steps of the namespace, when that pod was queued, and the namespace.
type NamespaceRank = (Reverse<i32>, u64, Timestamp, String);

#[derive(Debug, Default)]
pub(crate) struct ActiveQueue {
    shares: BTreeMap<String, NamespaceQueue>,
    /// The namespaces that have pods.
    ranks: BTreeSet<NamespaceRank>,
    /// The other namespaces, by their steps. They are forgotten when `clock` has reached these.
    idle: BTreeSet<(u64, String)>,
    /// The steps at which the latest attempt began. No namespace saves up steps from before it.
    clock: u64,
    count: usize,
}

#[derive(Debug, Default)]
struct NamespaceQueue {
    pods: BTreeSet<PodOrderKey>,
    steps: u64,
}

impl ActiveQueue {
    pub(crate) fn insert(&mut self, namespace: &str, turn: PodOrderKey) {
        self.change(namespace, |share| _ = share.pods.insert(turn));
    }

    pub(crate) fn remove(&mut self, namespace: &str, turn: &PodOrderKey) {
        self.change(namespace, |share| _ = share.pods.remove(turn));
    }

    /// The uid of the next pod.
    pub(crate) fn first(&mut self) -> Option<String> {
        let Some((_, steps, _, namespace)) = self.ranks.first() else {
            // The work so far has delayed no pod that is still to come.
            *self = ActiveQueue::default();
            return None;
        };

        self.clock = self.clock.max(*steps);

        while let Some((_, idle)) = self.idle.first().filter(|(steps, _)| *steps <= self.clock) {
            self.shares.remove(idle);
            self.idle.pop_first();
        }

        self.shares[namespace].pods.first().map(|(_, _, uid)| uid.clone())
    }

    /// Counts work that was done for a namespace.
    pub(crate) fn charge(&mut self, namespace: &str, steps: usize) {
        let clock = self.clock;

        self.change(namespace, |share| {
            share.steps = share.steps.max(clock) + steps as u64
        });
    }

    pub(crate) fn count(&self) -> usize {
        self.count
    }

    fn change(&mut self, namespace: &str, change: impl FnOnce(&mut NamespaceQueue)) {
        let new = || NamespaceQueue {
            pods: BTreeSet::new(),
            steps: self.clock,
        };

        let share = self.shares.entry(namespace.to_owned()).or_insert_with(new);

        match share.rank(namespace) {
            Some(rank) => self.ranks.remove(&rank),
            None => self.idle.remove(&(share.steps, namespace.to_owned())),
        };

        self.count -= share.pods.len();
        change(share);
        self.count += share.pods.len();

        match share.rank(namespace) {
            Some(rank) => self.ranks.insert(rank),
            None => self.idle.insert((share.steps, namespace.to_owned())),
        };
    }
}

impl NamespaceQueue {
    fn rank(&self, namespace: &str) -> Option<NamespaceRank> {
        self.pods
            .first()
            .map(|(priority, queued, _)| (*priority, self.steps, *queued, namespace.to_owned()))
    }
}
