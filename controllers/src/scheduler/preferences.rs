//! Scores that depend on other pods: preferred affinity and soft topology spread.
//!
//! Upstream: `pkg/scheduler/framework/plugins/interpodaffinity`, `pkg/scheduler/framework/plugins/podtopologyspread`.

use super::domains::NONE;
use super::filter::IncomingPod;
use super::node_state::{NodeState, PlacedPod};
use super::profile::HOSTNAME;
use super::rules::{AffinityTerm, DomainCounts};
use super::snapshot::SchedulerSnapshot;
use super::spread::TopologySpread;
use super::view::Node;

const MAX: i64 = 100;

/// The preferences between one pod and the others, with the counts of a snapshot.
pub(crate) struct AffinityScoreState {
    points: DomainCounts,
    spread: Vec<TopologySpread>,
}

impl AffinityScoreState {
    pub(crate) fn of(incoming: &IncomingPod, snapshot: &SchedulerSnapshot) -> AffinityScoreState {
        let mut all = AffinityScoreState {
            points: DomainCounts::default(),
            spread: Vec::new(),
        };

        let count = |other| all.shift(incoming, snapshot, other, 1);

        snapshot
            .related(
                &incoming.pod,
                incoming.affordable(incoming.rules.preferred.iter(), snapshot),
            )
            .for_each(count);

        AffinityScoreState {
            spread: TopologySpread::all(incoming, snapshot, false),
            ..all
        }
    }

    /// Counts a pod of a node `by` times more.
    pub(crate) fn shift(
        &mut self,
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        (placed, node): (&PlacedPod, &Node),
        by: i64,
    ) {
        let own = &incoming.rules.preferred;

        if !incoming.meter.spend(own.steps + incoming.marks.steps()) {
            return;
        }

        TopologySpread::shift_all(&mut self.spread, incoming, (&placed.pod, node), by);

        for term in own
            .iter()
            .filter(|term| term.selects(&placed.pod, snapshot.namespaces()))
        {
            self.points.add(&term.key, node, by * term.weight);
        }

        let is_ignored = own.is_empty() && incoming.profile.ignores_preferences_of_others;

        let Some(theirs) = placed.rules.as_ref().filter(|_| !is_ignored) else {
            return;
        };

        let required = (&theirs.affinity, Some(incoming.profile.hard_affinity_weight));

        for (terms, weight) in [required, (&theirs.preferred, None)] {
            let add = |term: &AffinityTerm| {
                self.points
                    .add(&term.key, node, by * weight.unwrap_or(term.weight))
            };

            // These terms restrict no other pod, so too many of them only lose their effect on the scores.
            let _ = terms.selecting((&incoming.pod, &incoming.marks), snapshot.namespaces(), add);
        }
    }

    /// Whether the pod and any other pod prefer or avoid each other.
    pub(crate) fn has_neighbors(&self) -> bool {
        !self.points.is_empty()
    }

    /// Higher the more the pod and the pods near a node prefer each other, between 0 and 100. Empty if no pod does.
    pub(crate) fn neighbors(&self, nodes: &[(&Node, &NodeState)]) -> Vec<i64> {
        if !self.has_neighbors() {
            return Vec::new();
        }

        let sums: Vec<i64> = nodes.iter().map(|(node, _)| self.points.sum(node)).collect();
        let least = sums.iter().min().copied().unwrap_or(0);
        let most = sums.iter().max().copied().unwrap_or(0);

        sums.into_iter()
            .map(|sum| {
                if most == least {
                    0
                } else {
                    (sum - least) * MAX / (most - least)
                }
            })
            .collect()
    }

    /// Higher the fewer matching pods are near a node, between 0 and 100. Empty without constraints.
    #[expect(
        clippy::cast_precision_loss,
        clippy::cast_possible_truncation,
        reason = "counts of pods and nodes are small"
    )]
    pub(crate) fn spread(
        &self,
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        nodes: &[(&Node, &NodeState)],
    ) -> Vec<i64> {
        if self.spread.is_empty() {
            return Vec::new();
        }

        // Nodes without the labels of explicit constraints get the lowest score, and are no domains.
        let is_lenient =
            incoming.pod.spec.topology_spread_constraints.is_empty() && incoming.profile.is_system_spread;

        let is_scored = |node: &Node| is_lenient || self.spread.iter().all(|one| one.domain(node).is_some());

        let mut costs: Vec<Option<f64>> = nodes
            .iter()
            .map(|(node, _)| is_scored(node).then_some(0.0))
            .collect();

        for spread in &self.spread {
            let domains = spread.counts_near(snapshot, nodes);
            let scored = domains.iter().zip(&costs).filter(|(_, cost)| cost.is_some());

            let distinct = if spread.constraint.topology_key == HOSTNAME {
                scored.count()
            } else {
                let mut seen = vec![false; domains.iter().map(|(number, _)| number + 1).max().unwrap_or(0)];

                scored
                    .filter(|((number, _), _)| !std::mem::replace(&mut seen[*number], true))
                    .count()
            };

            // Few domains differ more in their counts than many, so that they weigh less.
            let weight = ((distinct + 2) as f64).ln();
            let cost = |count: i64| count as f64 * weight + (spread.constraint.max_skew - 1) as f64;

            for (sum, (number, count)) in costs.iter_mut().zip(domains) {
                *sum = sum.map(|sum| sum + if number == NONE { 0.0 } else { cost(count) });
            }
        }

        let sums: Vec<Option<i64>> = costs.into_iter().map(|cost| Some(cost?.round() as i64)).collect();
        let known = || sums.iter().flatten().copied();
        let least = known().min().unwrap_or(0);
        let most = known().max().unwrap_or(0);

        let score = |sum: i64| {
            if most == 0 {
                MAX
            } else {
                MAX * (most + least - sum) / most
            }
        };

        sums.into_iter().map(|sum| sum.map_or(0, score)).collect()
    }
}
