//! Chooses the node on which evicting pods of a lower priority makes room for a pod, and the fewest and least
//! important pods that must go. Disruption budgets are broken only if there is no other way.
//!
//! Upstream: `pkg/scheduler/framework/plugins/defaultpreemption`, `pkg/scheduler/framework/preemption`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::attempt::SchedulingAttempt;
use super::meter;
use super::node_state::{NodeState, PlacedPod};
use super::plugin::{NodeRejection, RejectionReasons, available};
use super::snapshot::SchedulerSnapshot;
use super::victims::PreemptionVictims;
use super::view::{Node, Pod, PodDisruptionBudget};
use crate::views::pod::PreemptionPolicy;

/// Condition reason of an evicted pod.
pub(crate) const REASON: &str = "PreemptionByScheduler";
pub(crate) const NOT_HELPFUL: &str = "Preemption is not helpful for scheduling";
/// The steps to compare one pod with the disruption budgets of its namespace: 1,000 budgets with one label. Every preemption
/// pays them for each pod that it considers, so they cannot count against the pod that waits.
const BUDGET_STEPS_MAX: usize = 2000;

/// A node with the reason against it.
pub(crate) type RejectedNode<'a> = (&'a Node, &'a NodeState, NodeRejection);

/// The result for a pod that no node accepts.
#[derive(Debug, Clone)]
pub(crate) enum PreemptionResult {
    /// These pods of a node must go. The waiting pod is nominated for the node.
    Evict(Arc<PreemptionVictims>),
    /// No eviction helps, for this reason. The pod is nominated for no node.
    NotHelpful(String),
    /// The pod may not evict others now, for this reason. Its nomination stays.
    NotEligible(String),
}

/// The evictions to choose from, or the reason why there is none. `random` selects the first of the nodes to examine.
pub(crate) fn candidates(
    attempt: &mut SchedulingAttempt<'_>,
    rejected: &[RejectedNode<'_>],
    random: usize,
) -> Result<Vec<Arc<PreemptionVictims>>, PreemptionResult> {
    if let Some(reason) = ineligible(attempt, rejected) {
        return Err(PreemptionResult::NotEligible(reason.to_owned()));
    }

    let helpful: Vec<_> = rejected
        .iter()
        .filter(|(_, _, rejection)| !rejection.unresolvable)
        .collect();

    let profile = &attempt.class.incoming.profile;
    let enough = (helpful.len() * profile.candidates_percent / 100).max(profile.candidates_min);
    let (before, after) = helpful.split_at(random % helpful.len().max(1));
    let mut candidates = Vec::new();
    let mut reasons = Vec::new();

    for (node, state, _) in after.iter().chain(before) {
        match shared_victims(attempt, node, state) {
            Ok(victims) => candidates.push(victims),
            Err(why) => reasons.push(why),
        }

        if candidates.len() >= enough && candidates.iter().any(|victims| victims.violations == 0) {
            break;
        }
    }

    if candidates.is_empty() {
        let reasons: Vec<&RejectionReasons> = reasons.iter().collect();

        return Err(PreemptionResult::NotHelpful(available(
            attempt.snapshot.count(),
            &reasons,
            NOT_HELPFUL,
        )));
    }

    Ok(candidates)
}

/// The reason why the pod may not evict others.
fn ineligible(
    attempt: &SchedulingAttempt<'_>,
    rejected: &[(&Node, &NodeState, NodeRejection)],
) -> Option<&'static str> {
    let pod = attempt.pod;

    if pod.spec.preemption_policy == PreemptionPolicy::Never {
        return Some("not eligible due to preemptionPolicy=Never.");
    }

    let nominated = &pod.status.nominated_node_name;

    let (_, state, rejection) = rejected
        .iter()
        .find(|(node, _, _)| node.metadata.name == *nominated)?;

    let leaving = |placed: &PlacedPod| {
        let condition = placed.pod.condition("DisruptionTarget");

        placed.pod.spec.priority < pod.spec.priority
            && placed.pod.metadata.deleting()
            && condition.is_some_and(|condition| condition.status == "True" && condition.reason == REASON)
    };

    (!rejection.unresolvable && state.pods.values().any(leaving))
        .then_some("not eligible due to a terminating pod on the nominated node.")
}

/// Like [`victims`], with the result of an earlier pod of the class if only the node decides it.
fn shared_victims(
    attempt: &mut SchedulingAttempt<'_>,
    node: &Node,
    state: &NodeState,
) -> Result<Arc<PreemptionVictims>, RejectionReasons> {
    if !attempt.is_local || !attempt.shares(state) || attempt.snapshot.has_budgets() {
        return victims(attempt, node, state);
    }

    let known = attempt
        .class
        .rows
        .of(state.slot)
        .victims
        .take()
        .unwrap_or_else(|| victims(attempt, node, state));

    attempt.class.rows.of(state.slot).victims.insert(known).clone()
}

/// The pods that must go from a node, or the reasons why no eviction helps.
fn victims(
    attempt: &mut SchedulingAttempt<'_>,
    node: &Node,
    state: &NodeState,
) -> Result<Arc<PreemptionVictims>, RejectionReasons> {
    let priority = attempt.pod.spec.priority;

    let mut lower: Vec<&PlacedPod> = state
        .pods
        .values()
        .filter(|placed| placed.pod.spec.priority < priority)
        .collect();

    if lower.is_empty() {
        return Err(RejectionReasons::Fixed(
            "No preemption victims found for incoming pod",
        ));
    }

    let mut left = state.clone();

    for placed in &lower {
        attempt.without(placed, node, &mut left);
    }

    if let Some(rejection) = attempt.reject_changed(node, &left) {
        for placed in &lower {
            attempt.with(placed, node, &mut left);
        }

        return Err(rejection.reasons);
    }

    lower.sort_by_key(|placed| importance(&placed.pod));
    let (violating, allowed) = by_budget(&lower, attempt.snapshot);
    let mut victims = Vec::new();
    let mut violations = 0;
    let ordered = violating.into_iter().map(|placed| (placed, true));

    for (placed, violates) in ordered.chain(allowed.into_iter().map(|placed| (placed, false))) {
        attempt.with(placed, node, &mut left);

        if attempt.reject_changed(node, &left).is_some() {
            attempt.without(placed, node, &mut left);
            victims.push(placed);
            violations += usize::from(violates);
        }
    }

    for placed in &victims {
        attempt.with(placed, node, &mut left);
    }

    victims.sort_by_key(|placed| importance(&placed.pod));

    let pods = victims
        .into_iter()
        .map(|placed| Arc::clone(&placed.pod))
        .collect();

    Ok(Arc::new(PreemptionVictims {
        node: node.metadata.name.clone(),
        pods,
        violations,
    }))
}

/// The most important pod is the smallest. Of equal priorities, it is the one that has run the longest.
fn importance(pod: &Pod) -> (Reverse<i32>, bool, Option<Timestamp>) {
    (
        Reverse(pod.spec.priority),
        pod.status.start_time.is_none(),
        pod.status.start_time,
    )
}

/// Separates the pods whose eviction a disruption budget does not allow.
fn by_budget<'a>(
    pods: &[&'a PlacedPod],
    snapshot: &SchedulerSnapshot,
) -> (Vec<&'a PlacedPod>, Vec<&'a PlacedPod>) {
    let mut namespaces = BTreeMap::new();

    pods.iter().copied().partition(|placed| {
        let pod = &placed.pod.metadata;

        let budgets = namespaces
            .entry(pod.namespace.clone())
            .or_insert_with_key(|namespace| budgets_in(snapshot, namespace));

        // The namespace could have this with a single budget too.
        let Some(budgets) = budgets else { return true };
        let mut violates = false;

        for (budget, allowed) in budgets {
            let selector = budget
                .spec
                .selector
                .as_ref()
                .filter(|selector| !selector.is_empty());

            if !pod.labels.is_empty()
                && selector.is_some_and(|selector| selector.matches(&pod.labels))
                && !budget.status.disrupted_pods.contains_key(&pod.name)
            {
                *allowed -= 1;
                violates |= *allowed < 0;
            }
        }

        violates
    })
}

/// The budgets of a namespace with the disruptions that each allows. `None` if they take too many steps.
fn budgets_in<'a>(
    snapshot: &'a SchedulerSnapshot,
    namespace: &str,
) -> Option<Vec<(&'a PodDisruptionBudget, i64)>> {
    let mut steps = 0;

    let counted = snapshot.budgets_in(namespace).map(|budget| {
        steps += 1 + meter::of_selector(budget.spec.selector.as_ref());
        (steps <= BUDGET_STEPS_MAX).then_some((budget, budget.status.disruptions_allowed))
    });

    counted.collect()
}
