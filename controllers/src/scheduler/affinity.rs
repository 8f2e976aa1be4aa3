//! Rules between pods that can exclude a node: required affinity, anti-affinity and topology spread.
//!
//! All of them concern domains, which are the nodes with the same value of a label. A node is rejected by the number of
//! pods in its domain. Pods can be added to the counts and removed from them, which keeps the counts current and answers what
//! would happen without a pod.
//!
//! Upstream: `pkg/scheduler/framework/plugins/interpodaffinity`, `pkg/scheduler/framework/plugins/podtopologyspread`.

use super::filter::IncomingPod;
use super::node_state::PlacedPod;
use super::plugin::{NodeRejection, SchedulerPlugin};
use super::rules::{AffinityTerm, DomainCounts, TooManyTerms};
use super::snapshot::SchedulerSnapshot;
use super::spread::TopologySpread;
use super::view::Node;

/// The rules between one pod and the others, with the counts of a snapshot.
#[derive(Default)]
pub(crate) struct AffinityFilterState {
    /// Pods that match all terms of the affinity.
    near: DomainCounts,
    /// Whether the pod matches its own affinity, so that it may be the first in any domain.
    may_be_first: bool,
    /// Pods that the anti-affinity selects.
    avoided: DomainCounts,
    /// Pods whose anti-affinity selects this pod.
    avoiding: DomainCounts,
    spread: Vec<TopologySpread>,
}

impl AffinityFilterState {
    pub(crate) fn of(incoming: &IncomingPod, snapshot: &SchedulerSnapshot) -> AffinityFilterState {
        let rules = &incoming.rules;

        let may_be_first = rules
            .affinity
            .iter()
            .all(|term| term.selects(&incoming.pod, snapshot.namespaces()));

        let mut all = AffinityFilterState {
            may_be_first,
            ..AffinityFilterState::default()
        };

        let count = |other| all.shift(incoming, snapshot, other, 1);

        snapshot
            .related(
                &incoming.pod,
                incoming.affordable(rules.affinity.iter().chain(&*rules.anti), snapshot),
            )
            .for_each(count);

        if incoming.profile.filters.has(SchedulerPlugin::PodTopologySpread) {
            all.spread = TopologySpread::all(incoming, snapshot, true);
        }

        all
    }

    /// Counts a pod of a node `by` times more.
    pub(crate) fn shift(
        &mut self,
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        (placed, node): (&PlacedPod, &Node),
        by: i64,
    ) {
        let other = &*placed.pod;
        let rules = &incoming.rules;
        let namespaces = snapshot.namespaces();

        if !incoming
            .meter
            .spend(rules.affinity.steps + rules.anti.steps + incoming.marks.steps())
        {
            return;
        }

        if rules.affinity.iter().all(|term| term.selects(other, namespaces)) {
            rules
                .affinity
                .iter()
                .for_each(|term| self.near.add(&term.key, node, by));
        }

        for term in rules.anti.iter().filter(|term| term.selects(other, namespaces)) {
            self.avoided.add(&term.key, node, by);
        }

        if let Some(theirs) = &placed.rules {
            let avoid = |term: &AffinityTerm| self.avoiding.add(&term.key, node, by);

            if let Err(TooManyTerms(keys)) =
                theirs
                    .anti
                    .selecting((&incoming.pod, &incoming.marks), namespaces, avoid)
            {
                // A term that is not compared counts as one that selects the pod.
                let keys = node.metadata.labels.keys().filter(|key| keys.contains(*key));
                keys.for_each(|key| self.avoiding.add(key, node, by));
            }
        }

        TopologySpread::shift_all(&mut self.spread, incoming, (other, node), by);
    }

    /// Whether no rule can reject a node.
    pub(crate) fn is_empty(&self, incoming: &IncomingPod) -> bool {
        incoming.rules.affinity.is_empty()
            && self.avoided.is_empty()
            && self.avoiding.is_empty()
            && self.spread.is_empty()
    }

    /// Returns the first reason against a node.
    pub(crate) fn reject(&self, incoming: &IncomingPod, node: &Node) -> Option<NodeRejection> {
        for spread in &self.spread {
            let Some(domain) = spread.domain(node) else {
                let reason = "node(s) didn't match pod topology spread constraints (missing required label)";

                return Some(NodeRejection::new(
                    SchedulerPlugin::PodTopologySpread,
                    reason,
                    true,
                ));
            };

            if spread.skew(domain) > spread.constraint.max_skew {
                let reason = "node(s) didn't match pod topology spread constraints";

                return Some(NodeRejection::new(
                    SchedulerPlugin::PodTopologySpread,
                    reason,
                    false,
                ));
            }
        }

        let is_first = self.may_be_first && self.near.is_empty();
        let mut terms = incoming.rules.affinity.iter();

        let (reason, unresolvable) = if !incoming.profile.filters.has(SchedulerPlugin::InterPodAffinity) {
            return None;
        } else if !terms.all(|term| {
            self.near
                .get(&term.key, node)
                .is_some_and(|pods| pods > 0 || is_first)
        }) {
            ("node(s) didn't match pod affinity rules", true)
        } else if self.avoided.sum(node) > 0 {
            ("node(s) didn't match pod anti-affinity rules", false)
        } else if self.avoiding.sum(node) > 0 {
            ("node(s) didn't satisfy existing pods anti-affinity rules", false)
        } else {
            return None;
        };

        Some(NodeRejection::new(
            SchedulerPlugin::InterPodAffinity,
            reason,
            unresolvable,
        ))
    }
}
