//! Results that pods with the same requirements share, such as the replicas of a Deployment.
//!
//! The first pod of a class counts the pods of the cluster that its rules select. For each further one, only the pods that
//! were placed or removed since then are counted, and only their nodes are examined again.

use std::sync::Arc;

use super::affinity::AffinityFilterState;
use super::filter::IncomingPod;
use super::plugin::{NodeRejection, RejectionReasons};
use super::preferences::AffinityScoreState;
use super::profile::SchedulerProfile;
use super::score::NodeScores;
use super::snapshot::SchedulerSnapshot;
use super::victims::PreemptionVictims;
use super::view::Pod;

/// Number of classes that are remembered. Each takes about 100 bytes for each node that it has examined.
const CLASSES_MAX: usize = 16;

/// The classes that were used last, the latest at the end.
#[derive(Default)]
pub(crate) struct EquivalenceCache(Vec<EquivalenceClass>);

pub(crate) struct EquivalenceClass {
    /// The first pod, which stands for all.
    pub(crate) incoming: IncomingPod,
    pub(crate) affinities: AffinityFilterState,
    pub(crate) preferences: AffinityScoreState,
    pub(crate) rows: NodeResultTable,
    /// Position in the journal of the snapshot up to which the results hold.
    position: u64,
}

/// The results that depend only on one node and its pods. Each is computed when it is needed.
#[derive(Clone, Default)]
pub(crate) struct NodeResults {
    pub(crate) filter: Option<Result<(), NodeRejection>>,
    pub(crate) score: Option<NodeScores>,
    pub(crate) victims: Option<Result<Arc<PreemptionVictims>, RejectionReasons>>,
}

/// The results for the examined nodes, which are a small sample of a large cluster.
pub(crate) struct NodeResultTable {
    /// By the slot of the node: the index of its results plus one, or zero.
    places: Vec<u32>,
    results: Vec<NodeResults>,
}

impl NodeResultTable {
    pub(crate) fn of(&mut self, slot: usize) -> &mut NodeResults {
        if self.places[slot] == 0 {
            self.results.push(NodeResults::default());
            self.places[slot] = u32::try_from(self.results.len()).expect("fewer nodes than that");
        }

        &mut self.results[self.places[slot] as usize - 1]
    }

    fn forget(&mut self, slot: usize) {
        if self.places[slot] != 0 {
            *self.of(slot) = NodeResults::default();
        }
    }
}

impl EquivalenceCache {
    /// The class of a pod, with the state of the snapshot.
    pub(crate) fn class(
        &mut self,
        pod: &Arc<Pod>,
        profile: &Arc<SchedulerProfile>,
        snapshot: &SchedulerSnapshot,
    ) -> &mut EquivalenceClass {
        let known = self
            .0
            .iter()
            .rposition(|class| class.incoming.pod.is_like(pod))
            .map(|at| self.0.remove(at));

        let class = known
            .and_then(|class| class.updated(snapshot))
            .unwrap_or_else(|| EquivalenceClass::new(pod, profile, snapshot));

        if self.0.len() == CLASSES_MAX {
            self.0.remove(0);
        }

        self.0.push(class);
        self.0.last_mut().expect("pushed above")
    }

    /// The steps of the last attempt.
    pub(crate) fn spent(&self) -> usize {
        self.0.last().map_or(0, |class| class.incoming.meter.spent())
    }
}

impl EquivalenceClass {
    fn new(
        pod: &Arc<Pod>,
        profile: &Arc<SchedulerProfile>,
        snapshot: &SchedulerSnapshot,
    ) -> EquivalenceClass {
        let incoming = IncomingPod::new(pod, profile, snapshot);

        EquivalenceClass {
            affinities: AffinityFilterState::of(&incoming, snapshot),
            preferences: AffinityScoreState::of(&incoming, snapshot),
            incoming,
            rows: NodeResultTable {
                places: vec![0; snapshot.slots()],
                results: Vec::new(),
            },
            position: snapshot.position(),
        }
    }

    /// `None` if the snapshot has changed in other ways than its journal says, or if the last attempt left work undone.
    fn updated(mut self, snapshot: &SchedulerSnapshot) -> Option<EquivalenceClass> {
        if std::mem::replace(&mut self.incoming.meter, snapshot.meter()).is_exceeded() {
            return None;
        }

        for moved in snapshot.since(self.position)? {
            self.rows.forget(moved.slot);

            if let Some((node, _)) = snapshot.slot(moved.slot) {
                self.affinities
                    .shift(&self.incoming, snapshot, (&moved.placed, node), moved.by);

                self.preferences
                    .shift(&self.incoming, snapshot, (&moved.placed, node), moved.by);
            }
        }

        assert_eq!(
            self.rows.places.len(),
            snapshot.slots(),
            "a change of the slots ends the journal"
        );

        self.position = snapshot.position();
        Some(self)
    }
}
