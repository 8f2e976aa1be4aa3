//! Asks the filters on which nodes the successors of some pods could run, before their volumes are moved. It changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::attempt::SchedulingAttempt;
use super::equivalence::EquivalenceCache;
use super::node_state::{NodeState, PlacedPod};
use super::profile::SchedulerProfile;
use super::snapshot::SchedulerSnapshot;
use super::view::Pod;

/// Pods that leave their nodes.
pub(super) struct PodRelocation {
    /// Those that need one new node together.
    pub(super) pods: Vec<Arc<Pod>>,
    /// Those of other moves, each with its new node.
    pub(super) arriving: Vec<(Arc<Pod>, String)>,
}

impl PodRelocation {
    /// The reason against each node that cannot take the pod with this index after the pods before it.
    pub(super) fn rejections(
        &self,
        index: usize,
        profile: &Arc<SchedulerProfile>,
        snapshot: &SchedulerSnapshot,
    ) -> BTreeMap<String, String> {
        let pod = successor(&self.pods[index]);

        // The counts of this class describe a cluster that does not exist yet, so no cycle may reuse them.
        let mut equivalence_cache = EquivalenceCache::default();

        let Ok(mut attempt) =
            SchedulingAttempt::new(&pod, equivalence_cache.class(&pod, profile, snapshot), snapshot)
        else {
            return BTreeMap::new();
        };

        let mut changed = self.anticipate(&mut attempt, snapshot);

        let earlier: Vec<_> = self.pods[..index]
            .iter()
            .map(|pod| PlacedPod::new(Arc::clone(pod), []))
            .collect();

        let mut rejections = BTreeMap::new();

        for (node, state) in snapshot.nodes() {
            let name = &node.metadata.name;

            let rejection = match changed
                .remove(name)
                .or_else(|| (index > 0).then(|| state.clone()))
            {
                None => attempt.reject_changed(node, state),
                Some(mut state) => {
                    earlier
                        .iter()
                        .for_each(|placed| attempt.with(placed, node, &mut state));

                    let rejection = attempt.reject_changed(node, &state);

                    earlier
                        .iter()
                        .for_each(|placed| attempt.without(placed, node, &mut state));

                    rejection
                }
            };

            if let Some(rejection) = rejection {
                let reasons = rejection.reasons.iter().collect::<Vec<_>>().join(", ");

                rejections.insert(
                    name.clone(),
                    format!(
                        "the scheduler rejects it for the pod {} ({reasons})",
                        pod.metadata.name
                    ),
                );
            }
        }

        rejections
    }

    /// Takes all pods off their nodes, and counts the arriving ones on their new nodes. Returns the nodes that differ.
    fn anticipate(
        &self,
        attempt: &mut SchedulingAttempt<'_>,
        snapshot: &SchedulerSnapshot,
    ) -> BTreeMap<String, NodeState> {
        let mut changed = BTreeMap::new();

        for pod in self.pods.iter().chain(self.arriving.iter().map(|(pod, _)| pod)) {
            if let Some(placed) = snapshot.placed(&pod.metadata.uid)
                && let Some((node, state)) = snapshot.node(&pod.spec.node_name)
            {
                attempt.without(
                    placed,
                    node,
                    changed
                        .entry(node.metadata.name.clone())
                        .or_insert_with(|| state.clone()),
                );
            }
        }

        for (pod, name) in &self.arriving {
            if let Some((node, state)) = snapshot.node(name) {
                let state = changed.entry(name.clone()).or_insert_with(|| state.clone());
                attempt.with(&PlacedPod::new(Arc::clone(pod), []), node, state);
            }
        }

        changed
    }
}

/// The pod without what ties it to its present node.
fn successor(pod: &Pod) -> Arc<Pod> {
    let mut pod = pod.clone();
    pod.spec.node_name = Default::default();
    pod.spec.volumes = Default::default();
    pod.spec.resource_claims = Default::default();
    Arc::new(pod)
}
