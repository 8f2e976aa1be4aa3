//! One pod with everything that the filters and scores need to know about it.

use super::devices::claims::DeviceClaims;
use super::equivalence::EquivalenceClass;
use super::filter::filter;
use super::node_state::{NodeState, PlacedPod};
use super::plugin::{NodeRejection, SchedulerPlugin};
use super::score::{MAX, NodeScores, normalized};
use super::snapshot::SchedulerSnapshot;
use super::storage::PodVolumeClaims;
use super::view::{Node, Pod};

pub(crate) struct SchedulingAttempt<'a> {
    pub(crate) pod: &'a Pod,
    pub(crate) snapshot: &'a SchedulerSnapshot,
    /// Its affinities count pods as [`SchedulingAttempt::with`] and [`SchedulingAttempt::without`] left them.
    pub(crate) class: &'a mut EquivalenceClass,
    pub(crate) claims: PodVolumeClaims<'a>,
    pub(crate) devices: DeviceClaims<'a>,
    /// Whether only a node and its own pods decide if it is suitable, equally for all pods of the class.
    pub(crate) is_local: bool,
}

impl<'a> SchedulingAttempt<'a> {
    /// An error if a plugin finds that no node can be suitable.
    pub(crate) fn new(
        pod: &'a Pod,
        class: &'a mut EquivalenceClass,
        snapshot: &'a SchedulerSnapshot,
    ) -> Result<SchedulingAttempt<'a>, (SchedulerPlugin, String)> {
        if !class.incoming.meter.spend(snapshot.storage.steps_to_find(pod)) {
            return Err((SchedulerPlugin::VolumeBinding, class.incoming.meter.refusal()));
        }

        let claims = PodVolumeClaims::of(pod, &snapshot.storage)
            .map_err(|why| (SchedulerPlugin::VolumeBinding, why))?;

        let devices = DeviceClaims::of(pod, &class.incoming.by_devices, &snapshot.devices);
        let devices = devices.map_err(|why| (SchedulerPlugin::DynamicResources, why))?;
        let is_local = claims.is_empty() && devices.is_empty() && class.affinities.is_empty(&class.incoming);

        Ok(SchedulingAttempt {
            pod,
            snapshot,
            class,
            claims,
            devices,
            is_local,
        })
    }

    /// Whether nothing draws the pod to a few nodes, which a small sample would miss.
    pub(crate) fn is_plain(&self) -> bool {
        let spec = &self.pod.spec;

        self.is_local
            && self.class.incoming.profile.is_plain()
            && !self.class.preferences.has_neighbors()
            && spec.affinity.node_affinity.preferred.is_empty()
            && spec.topology_spread_constraints.is_empty()
    }

    /// Adds a pod to a copy of the state of a node.
    pub(crate) fn with(&mut self, placed: &PlacedPod, node: &Node, state: &mut NodeState) {
        state.put(placed.clone());

        self.class
            .affinities
            .shift(&self.class.incoming, self.snapshot, (placed, node), 1);
    }

    /// Removes a pod from a copy of the state of a node.
    pub(crate) fn without(&mut self, placed: &PlacedPod, node: &Node, state: &mut NodeState) {
        state.take(placed.uid());

        self.class
            .affinities
            .shift(&self.class.incoming, self.snapshot, (placed, node), -1);
    }

    /// Whether the results of the class for this node hold for this pod.
    pub(crate) fn shares(&self, state: &NodeState) -> bool {
        state.nominated.is_empty()
            || (self.is_local
                && state
                    .nominated
                    .iter()
                    .all(|other| other.rules.is_none() && other.uid() != self.pod.metadata.uid))
    }

    /// Returns the first reason against a node of the snapshot.
    pub(crate) fn reject(&mut self, node: &Node, state: &NodeState) -> Option<NodeRejection> {
        if self.snapshot.has_uncounted(&node.metadata.name) {
            let reason = "node(s) had a pod that the scheduler has set aside";

            return Some(NodeRejection::new(
                SchedulerPlugin::NodeUnschedulable,
                reason,
                true,
            ));
        }

        if !self.shares(state) {
            return self.reject_changed(node, state);
        }

        if self.class.rows.of(state.slot).filter.is_none() {
            let rejection = if state.nominated.is_empty() {
                filter(&self.class.incoming, node, state)
            } else {
                self.reject_changed(node, state)
            };

            self.class.rows.of(state.slot).filter = Some(rejection.map_or(Ok(()), Err));
        }

        match &self.class.rows.of(state.slot).filter {
            Some(Err(rejection)) => Some(rejection.clone()),
            _ if self.is_local => None,
            _ => self.reject_by_cluster(node, state),
        }
    }

    /// Returns the first reason against a node in any state. Room that is kept for nominated pods of at least the same
    /// priority is not available, but such a pod does not help others either before it runs.
    pub(crate) fn reject_changed(&mut self, node: &Node, state: &NodeState) -> Option<NodeRejection> {
        let pod = self.pod;

        let others = state
            .nominated
            .iter()
            .filter(|other| other.uid() != pod.metadata.uid && other.pod.spec.priority >= pod.spec.priority);

        let others: Vec<&PlacedPod> = others.collect();

        if !others.is_empty() {
            let mut fuller = state.clone();

            for other in &others {
                self.with(other, node, &mut fuller);
            }

            let rejection = self.reject_plainly(node, &fuller);

            for other in &others {
                self.without(other, node, &mut fuller);
            }

            if rejection.is_some() {
                return rejection;
            }
        }

        self.reject_plainly(node, state)
    }

    fn reject_plainly(&self, node: &Node, state: &NodeState) -> Option<NodeRejection> {
        filter(&self.class.incoming, node, state).or_else(|| self.reject_by_cluster(node, state))
    }

    /// The reasons that depend on more than the node and its pods.
    fn reject_by_cluster(&self, node: &Node, state: &NodeState) -> Option<NodeRejection> {
        if !self.class.incoming.spend_on(node)
            || !self.class.incoming.meter.spend(self.claims.steps_on(state))
        {
            return Some(NodeRejection::unexamined());
        }

        let filters = self.class.incoming.profile.filters;

        let original = self
            .snapshot
            .slot(state.slot)
            .map_or(state, |(_, original)| original);

        self.claims
            .reject(filters, node, state, original)
            .or_else(|| self.class.affinities.reject(&self.class.incoming, node))
            .or_else(|| {
                filters
                    .has(SchedulerPlugin::DynamicResources)
                    .then(|| self.devices.reject(node, &state.allocatable))?
            })
    }

    /// The weighted score of each node, in the order of `fitting`.
    pub(crate) fn score(&mut self, fitting: &[(&Node, &NodeState)]) -> Vec<i64> {
        let EquivalenceClass {
            incoming,
            preferences,
            rows,
            ..
        } = &mut *self.class;

        if !fitting.iter().all(|(node, _)| incoming.spend_on(node)) {
            return vec![0; fitting.len()];
        }

        if incoming.scores_devices() {
            // The journal of the snapshot does not record the use of devices.
            fitting
                .iter()
                .for_each(|(_, state)| rows.of(state.slot).score = None);
        }

        let locals: Vec<NodeScores> = fitting
            .iter()
            .map(|(node, state)| {
                *rows
                    .of(state.slot)
                    .score
                    .get_or_insert_with(|| NodeScores::of(incoming, self.snapshot, node, state))
            })
            .collect();

        let taints = normalized(locals.iter().map(|local| local.avoided_taints).collect());

        let devices = fitting
            .iter()
            .take_while(|_| !self.devices.is_empty())
            .map(|(node, state)| self.devices.score(node, &state.allocatable));

        let shape = &incoming.profile.storage_shape;

        let storage = fitting
            .iter()
            .take_while(|_| !shape.is_empty() && self.claims.has_unbound())
            .map(|(node, _)| self.claims.score(node, shape));

        let mut sums: Vec<i64> = locals.iter().map(|local| local.weighted).collect();

        for (plugin, scores) in [
            (
                SchedulerPlugin::TaintToleration,
                taints.into_iter().map(|score| MAX - score).collect(),
            ),
            (
                SchedulerPlugin::NodeAffinity,
                normalized(locals.iter().map(|local| local.preference).collect()),
            ),
            (SchedulerPlugin::InterPodAffinity, preferences.neighbors(fitting)),
            (
                SchedulerPlugin::PodTopologySpread,
                preferences.spread(incoming, self.snapshot, fitting),
            ),
            (SchedulerPlugin::DynamicResources, normalized(devices.collect())),
            (SchedulerPlugin::VolumeBinding, storage.collect()),
        ] {
            let weight = incoming.profile.weight(plugin);

            sums.iter_mut()
                .zip(scores)
                .for_each(|(sum, score)| *sum += weight * score);
        }

        sums
    }
}
