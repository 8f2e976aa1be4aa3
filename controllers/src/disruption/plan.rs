//! Computes how many pods of a budget are healthy, how many must be, and how many may be evicted.

use std::collections::BTreeMap;

use controller_runtime::{LabelSelector, ObjectMetadata, ObjectView};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::views::Pod;
use crate::views::workload::{IntOrPercent, whole_seconds};

/// Time after which an allowed eviction no longer counts if the pod was not deleted.
const EVICTION_AGE_MAX: SignedDuration = SignedDuration::from_mins(2);

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PodDisruptionBudget {
    pub(super) metadata: ObjectMetadata,
    pub(super) spec: DisruptionBudgetSpec,
    pub(super) status: DisruptionBudgetStatus,
}

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DisruptionBudgetSpec {
    pub(super) min_available: Option<IntOrPercent>,
    pub(super) max_unavailable: Option<IntOrPercent>,
    pub(super) selector: Option<LabelSelector>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DisruptionBudgetStatus {
    #[serde(skip_serializing_if = "zero")]
    pub(super) observed_generation: i64,
    /// Pods whose eviction was allowed, with the time of that.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) disrupted_pods: BTreeMap<String, Timestamp>,
    pub(super) disruptions_allowed: i32,
    pub(super) current_healthy: i32,
    pub(super) desired_healthy: i32,
    pub(super) expected_pods: i32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) conditions: Vec<DisruptionBudgetCondition>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct DisruptionBudgetCondition {
    pub(super) r#type: String,
    pub(super) status: String,
    #[serde(skip_serializing_if = "zero")]
    pub(super) observed_generation: i64,
    #[serde(skip_serializing_if = "Option::is_none", with = "whole_seconds")]
    pub(super) last_transition_time: Option<Timestamp>,
    pub(super) reason: String,
    pub(super) message: String,
}

fn zero(number: &i64) -> bool {
    *number == 0
}

impl ObjectView for PodDisruptionBudget {
    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        Some(&self.spec.selector.as_ref()?.match_labels)
    }

    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl PodDisruptionBudget {
    pub(super) fn selects(&self, pod: &Pod) -> bool {
        self.spec
            .selector
            .as_ref()
            .is_some_and(|selector| selector.matches(pod.labels()))
    }

    pub(super) fn selector(&self) -> Option<&LabelSelector> {
        self.spec.selector.as_ref()
    }

    /// Whether the budget depends on the number of replicas in the pods' workloads.
    pub(super) fn needs_scale(&self) -> bool {
        self.spec.max_unavailable.is_some()
            || matches!(self.spec.min_available, Some(IntOrPercent::Percent(_)))
    }
}

/// The input of a plan.
pub(super) struct DisruptionBudgetView<'a> {
    pub(super) budget: &'a PodDisruptionBudget,
    /// The pods that the budget selects.
    pub(super) pods: Vec<&'a Pod>,
    /// The sum of the replicas of the pods' workloads.
    pub(super) scale: i32,
    pub(super) now: Timestamp,
}

/// Returns the current status, and the time at which the next allowed eviction expires.
pub(super) fn plan(view: &DisruptionBudgetView<'_>) -> (DisruptionBudgetStatus, Option<Timestamp>) {
    let budget = view.budget;
    let evictions = pending_evictions(view);

    let healthy = view
        .pods
        .iter()
        .filter(|pod| pod.ready() && !pod.metadata.deleting() && !evictions.contains_key(&pod.metadata.name))
        .count();

    let current = i32::try_from(healthy).unwrap_or(i32::MAX);
    let (expected, desired) = expectation(view);

    let allowed = if expected > 0 {
        (current - desired).max(0)
    } else {
        0
    };

    let wake_at = evictions
        .values()
        .min()
        .and_then(|at| at.checked_add(EVICTION_AGE_MAX).ok());

    let (state, reason) = if allowed > 0 {
        ("True", "SufficientPods")
    } else {
        ("False", "InsufficientPods")
    };

    let status = DisruptionBudgetStatus {
        observed_generation: budget.metadata.generation,
        disrupted_pods: evictions,
        disruptions_allowed: allowed,
        current_healthy: current,
        desired_healthy: desired,
        expected_pods: expected,
        conditions: conditions(budget, budget.metadata.generation, [state, reason, ""], view.now),
    };

    (status, wake_at)
}

/// The status of a budget whose expected pods cannot be counted. It allows no eviction and keeps its other numbers.
pub(super) fn failed(budget: &PodDisruptionBudget, why: &str, now: Timestamp) -> DisruptionBudgetStatus {
    let conditions = conditions(
        budget,
        budget.status.observed_generation,
        ["False", "SyncFailed", why],
        now,
    );

    DisruptionBudgetStatus {
        disruptions_allowed: 0,
        conditions,
        ..budget.status.clone()
    }
}

/// The allowed evictions that have not expired and whose pods are not being deleted yet.
fn pending_evictions(view: &DisruptionBudgetView<'_>) -> BTreeMap<String, Timestamp> {
    let is_pending = |name: &str, at: &Timestamp| {
        let exists = view
            .pods
            .iter()
            .any(|pod| pod.metadata.name == name && !pod.metadata.deleting());

        exists
            && at
                .checked_add(EVICTION_AGE_MAX)
                .is_ok_and(|until| until > view.now)
    };

    let evictions = &view.budget.status.disrupted_pods;

    evictions
        .iter()
        .filter(|(name, at)| is_pending(name, at))
        .map(|(name, at)| (name.clone(), *at))
        .collect()
}

/// The expected number of pods, and how many of them must be healthy.
fn expectation(view: &DisruptionBudgetView<'_>) -> (i32, i32) {
    let spec = &view.budget.spec;
    let pods = i32::try_from(view.pods.len()).unwrap_or(i32::MAX);

    match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => (view.scale, (view.scale - share(most, view.scale)).max(0)),
        (None, Some(least @ IntOrPercent::Percent(_))) => (view.scale, share(least, view.scale)),
        (None, Some(IntOrPercent::Int(least))) => (pods, *least),
        (None, None) => (0, 0),
    }
}

/// A number, or a percentage of `whole` rounded up.
fn share(amount: &IntOrPercent, whole: i32) -> i32 {
    match amount {
        IntOrPercent::Int(number) => *number,
        IntOrPercent::Percent(text) => {
            let percent: i64 = text.trim_end_matches('%').parse().unwrap_or(0);
            i32::try_from((i64::from(whole) * percent + 99) / 100).unwrap_or(i32::MAX)
        }
    }
}

fn conditions(
    budget: &PodDisruptionBudget,
    observed_generation: i64,
    [status, reason, message]: [&str; 3],
    now: Timestamp,
) -> Vec<DisruptionBudgetCondition> {
    const TYPE: &str = "DisruptionAllowed";
    let mut conditions = budget.status.conditions.clone();
    let before = conditions.iter().find(|condition| condition.r#type == TYPE);
    let since = before.filter(|condition| condition.status == status);

    let condition = DisruptionBudgetCondition {
        r#type: TYPE.to_owned(),
        status: status.to_owned(),
        observed_generation,
        last_transition_time: since.map_or(Some(now), |condition| condition.last_transition_time),
        reason: reason.to_owned(),
        message: message.to_owned(),
    };

    match conditions.iter_mut().find(|condition| condition.r#type == TYPE) {
        Some(present) => *present = condition,
        None => conditions.push(condition),
    }

    conditions
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;
    use crate::described::{self, Described};

    /// The numbers are the allowed disruptions, and the current, desired and expected pods.
    fn check(spec: Value, scale: i32, pods: &str, evictions: Value, expected: [i32; 4]) {
        let pods: Vec<Pod> = described::each(pods)
            .map(|text| {
                let pod = Described::new(text, &["ready", "deleting"]);
                let ready = if pod.is("ready") { "True" } else { "False" };
                let deleted = pod.is("deleting").then_some("2026-01-01T00:00:00Z");

                json_tree::from_value(json!({
                    "metadata": {"name": pod.name, "deletionTimestamp": deleted},
                    "status": {"conditions": [{"type": "Ready", "status": ready}]}}))
                .expect("a pod")
            })
            .collect();

        let budget: PodDisruptionBudget =
            json_tree::from_value(json!({"spec": spec, "status": {"disruptedPods": evictions}}))
                .expect("a budget");

        let now = "2026-01-01T00:01:00Z".parse().expect("a time");

        let (status, _) = plan(&DisruptionBudgetView {
            budget: &budget,
            pods: pods.iter().collect(),
            scale,
            now,
        });

        let numbers = [
            status.disruptions_allowed,
            status.current_healthy,
            status.desired_healthy,
            status.expected_pods,
        ];

        assert_eq!(numbers, expected);
    }

    #[test]
    fn healthy_pods_beyond_the_desired_number_may_be_evicted() {
        check(
            json!({"minAvailable": 2}),
            0,
            "a ready, b ready, c",
            json!({}),
            [0, 2, 2, 3],
        );
        check(
            json!({"minAvailable": 1}),
            0,
            "a ready, b ready, c",
            json!({}),
            [1, 2, 1, 3],
        );
        check(
            json!({"minAvailable": 1}),
            0,
            "a ready deleting, b ready, c",
            json!({}),
            [0, 1, 1, 3],
        );

        check(
            json!({"maxUnavailable": 1}),
            3,
            "a ready, b ready, c ready",
            json!({}),
            [1, 3, 2, 3],
        );

        check(
            json!({"maxUnavailable": "30%"}),
            4,
            "a ready, b ready, c ready, d ready",
            json!({}),
            [2, 4, 2, 4],
        );

        check(
            json!({"minAvailable": "50%"}),
            3,
            "a ready, b ready, c ready",
            json!({}),
            [1, 3, 2, 3],
        );

        check(
            json!({"maxUnavailable": 1}),
            0,
            "a ready",
            json!({}),
            [0, 1, 0, 0],
        );
        check(json!({}), 0, "a ready", json!({}), [0, 1, 0, 0]);
    }

    #[test]
    fn an_allowed_eviction_counts_until_the_deletion_or_its_expiry() {
        let one = || json!({"minAvailable": 1});

        check(
            one(),
            0,
            "a ready, b ready",
            json!({"a": "2026-01-01T00:00:30Z"}),
            [0, 1, 1, 2],
        );

        check(
            one(),
            0,
            "a ready, b ready",
            json!({"a": "2025-12-31T23:00:00Z"}),
            [1, 2, 1, 2],
        );

        check(
            one(),
            0,
            "a ready deleting, b ready",
            json!({"a": "2026-01-01T00:00:30Z"}),
            [0, 1, 1, 2],
        );
    }
}
