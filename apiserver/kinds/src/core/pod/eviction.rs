//! The `eviction` subresource: decides whether the disruption budgets allow the eviction of a pod.
//!
//! The caller looks up the budgets, updates the budget and the pod, and retries on conflicts.
//!
//! Upstream: `pkg/registry/core/pod/storage`.

use jiff::Timestamp;
use json_tree::{Value, json};
use schema::selectors::labels::ParsedLabelSelector;

use super::conditions::{self, PodCondition};
use crate::meta::print_time;
use crate::tree::{at, int_at, list_at, list_at_mut, map_at, set, str_at};

/// Maximum number of evictions that a budget's controller has not processed yet.
const DISRUPTED_PODS_MAX: usize = 2000;

/// The decision about an eviction.
#[derive(Debug, Clone, PartialEq)]
#[allow(
    missing_docs,
    reason = "the other fields are explained by their names and types"
)]
pub enum EvictionDecision {
    /// Delete the pod without updating a budget.
    Delete {
        /// Whether the pod may only be deleted if it has not changed since, because it may become ready or
        /// start.
        at_this_revision: bool,
    },
    /// Store this budget at its revision, then delete the pod.
    Charge(Box<Value>),
    /// Return a 429 response. `retry_after_seconds` is only set while the budget's controller has not
    /// processed the current spec.
    TooManyRequests {
        /// Message of the Status cause `DisruptionBudget`.
        cause: String,
        retry_after_seconds: Option<u32>,
    },
    /// Return a 403 response for a budget.
    Forbidden { budget: String, text: &'static str },
    /// Return a 500 response, because more than one budget selects the pod.
    SeveralBudgets,
}

/// Whether a pod can be evicted regardless of the budgets, because it has finished, has not started, or is
/// being deleted.
pub(crate) fn ignores_budgets(pod: &Value) -> bool {
    matches!(str_at(pod, "status.phase"), "Succeeded" | "Failed" | "Pending")
        || at(pod, "metadata.deletionTimestamp").is_some()
}

/// Whether a budget selects a pod in its namespace. An empty selector selects all pods, a missing one none.
pub fn selects(budget: &Value, pod: &Value) -> bool {
    ParsedLabelSelector::from_tree(at(budget, "spec.selector"))
        .is_ok_and(|selector| selector.matches_object(pod))
}

/// Decides whether `pod` can be evicted. `budgets` are the budgets that select it.
pub fn decide(pod: &Value, budgets: &[Value], now: Timestamp) -> EvictionDecision {
    if ignores_budgets(pod) {
        let may_still_start =
            str_at(pod, "status.phase") == "Pending" && at(pod, "metadata.deletionTimestamp").is_none();

        return EvictionDecision::Delete {
            at_this_revision: may_still_start,
        };
    }

    let budget = match budgets {
        [] => {
            return EvictionDecision::Delete {
                at_this_revision: false,
            };
        }
        [budget] => budget,
        _ => return EvictionDecision::SeveralBudgets,
    };

    if !conditions::is_true(pod, "Ready") {
        let healthy = int_at(budget, "status.currentHealthy").unwrap_or(0);
        let desired = int_at(budget, "status.desiredHealthy").unwrap_or(0);
        let always = str_at(budget, "spec.unhealthyPodEvictionPolicy") == "AlwaysAllow";

        if always || (healthy >= desired && desired > 0) {
            return EvictionDecision::Delete {
                at_this_revision: true,
            };
        }
    }

    charge(pod, budget, now)
}

fn charge(pod: &Value, budget: &Value, now: Timestamp) -> EvictionDecision {
    let name = str_at(budget, "metadata.name");
    let allowed = int_at(budget, "status.disruptionsAllowed").unwrap_or(0);
    let observed = int_at(budget, "status.observedGeneration").unwrap_or(0);

    if observed < int_at(budget, "metadata.generation").unwrap_or(0) {
        let cause = format!("The disruption budget {name} is still being processed by the server.");

        return EvictionDecision::TooManyRequests {
            cause,
            retry_after_seconds: Some(10),
        };
    }

    let forbidden = |text| EvictionDecision::Forbidden {
        budget: name.to_owned(),
        text,
    };

    if allowed < 0 {
        return forbidden("pdb disruptions allowed is negative");
    }

    if map_at(budget, "status.disruptedPods").map_or(0, json_tree::Map::len) > DISRUPTED_PODS_MAX {
        return forbidden("DisruptedPods map too big - too many evictions not confirmed by PDB controller");
    }

    if allowed == 0 {
        return EvictionDecision::TooManyRequests {
            cause: refusal(budget),
            retry_after_seconds: None,
        };
    }

    EvictionDecision::Charge(Box::new(charged(pod, budget, allowed - 1, now)))
}

fn refusal(budget: &Value) -> String {
    let name = str_at(budget, "metadata.name");
    let healthy = int_at(budget, "status.currentHealthy").unwrap_or(0);
    let desired = int_at(budget, "status.desiredHealthy").unwrap_or(0);

    let condition = list_at(budget, "status.conditions").iter().find(|condition| {
        str_at(condition, "type") == "DisruptionAllowed"
            && str_at(condition, "status") == "False"
            && !str_at(condition, "message").is_empty()
    });

    let (reason, message) = condition.map_or(("", ""), |c| (str_at(c, "reason"), str_at(c, "message")));

    if reason == "SyncFailed" {
        return format!(
            "The disruption budget {name} does not allow evicting pods currently because it failed sync: {message}"
        );
    }

    if healthy <= desired {
        return format!(
            "The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"
        );
    }

    match condition {
        Some(_) => format!(
            "The disruption budget {name} does not allow evicting pods currently ({reason}): {message}"
        ),
        None => format!("The disruption budget {name} does not allow evicting pods currently"),
    }
}

/// The budget with `left` disruptions allowed, and the pod in the list of disrupted pods.
fn charged(pod: &Value, budget: &Value, left: i64, now: Timestamp) -> Value {
    let mut budget = budget.clone();
    set(&mut budget, "status.disruptionsAllowed", left);

    if left == 0 {
        let observed = int_at(&budget, "status.observedGeneration").unwrap_or(0);

        for condition in list_at_mut(&mut budget, "status.conditions") {
            if str_at(condition, "type") == "DisruptionAllowed" && str_at(condition, "status") != "False" {
                set(condition, "status", "False");
                set(condition, "reason", "InsufficientPods");
                set(condition, "lastTransitionTime", print_time(now));
                set(condition, "observedGeneration", observed);
            }
        }
    }

    let mut disrupted = map_at(&budget, "status.disruptedPods")
        .cloned()
        .unwrap_or_default();

    disrupted.insert(str_at(pod, "metadata.name").to_owned(), json!(print_time(now)));
    set(&mut budget, "status.disruptedPods", disrupted);
    budget
}

/// Sets the condition that the pod is being evicted.
pub fn mark(pod: &mut Value, now: Timestamp) {
    let condition = PodCondition {
        ty: "DisruptionTarget",
        status: "True",
        reason: "EvictionByEvictionAPI",
        message: "Eviction API: evicting",
    };

    conditions::update(pod, condition, &json!(print_time(now)));
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2026-01-01T00:00:00Z";

    /// The status of a PodDisruptionBudget, and its policy for unhealthy pods.
    struct TestBudget {
        allowed: i64,
        healthy: i64,
        desired: i64,
        /// Whether its controller has processed the spec.
        is_observed: bool,
        unhealthy_policy: &'static str,
    }

    /// A budget with one healthy pod to spare.
    const ONE_TO_SPARE: TestBudget = TestBudget {
        allowed: 1,
        healthy: 2,
        desired: 1,
        is_observed: true,
        unhealthy_policy: "IfHealthyBudget",
    };

    /// Decides about a pod with this phase and readiness.
    fn check(phase: &str, ready: &str, budgets: &[TestBudget], expected: &str) {
        let pod = json!({"metadata": {"name": "p"},
            "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});

        let budgets: Vec<Value> = budgets.iter().map(budget).collect();

        let text = match decide(&pod, &budgets, NOW.parse().expect("a time")) {
            EvictionDecision::Delete {
                at_this_revision: false,
            } => "delete".to_owned(),
            EvictionDecision::Delete {
                at_this_revision: true,
            } => "delete if unchanged".to_owned(),
            EvictionDecision::Charge(budget) => {
                let left = int_at(&budget, "status.disruptionsAllowed").unwrap_or(0);
                assert_eq!(at(&budget, "status.disruptedPods.p"), Some(&json!(NOW)));
                format!("charge, {left} left")
            }
            EvictionDecision::TooManyRequests {
                cause,
                retry_after_seconds,
            } => {
                format!("{retry_after_seconds:?} {cause}")
            }
            EvictionDecision::Forbidden { text, .. } => text.to_owned(),
            EvictionDecision::SeveralBudgets => "several".to_owned(),
        };

        assert_eq!(text, expected);
    }

    fn budget(budget: &TestBudget) -> Value {
        let observed_generation = if budget.is_observed { 2 } else { 1 };

        json!({
            "metadata": {"name": "b", "generation": 2},
            "spec": {"unhealthyPodEvictionPolicy": budget.unhealthy_policy},
            "status": {
                "observedGeneration": observed_generation,
                "disruptionsAllowed": budget.allowed,
                "currentHealthy": budget.healthy,
                "desiredHealthy": budget.desired,
            },
        })
    }

    #[test]
    fn budgets_limit_evictions_of_running_pods() {
        check("Running", "True", &[], "delete");
        check("Running", "True", &[ONE_TO_SPARE], "charge, 0 left");

        check(
            "Running",
            "True",
            &[TestBudget {
                allowed: 0,
                healthy: 2,
                desired: 2,
                ..ONE_TO_SPARE
            }],
            "None The disruption budget b needs 2 healthy pods and has 2 currently",
        );

        check(
            "Running",
            "True",
            &[TestBudget {
                is_observed: false,
                ..ONE_TO_SPARE
            }],
            "Some(10) The disruption budget b is still being processed by the server.",
        );

        check("Running", "True", &[ONE_TO_SPARE, ONE_TO_SPARE], "several");

        check(
            "Running",
            "True",
            &[TestBudget {
                allowed: -1,
                healthy: 2,
                desired: 1,
                ..ONE_TO_SPARE
            }],
            "pdb disruptions allowed is negative",
        );
    }

    #[test]
    fn pods_that_are_not_ready_can_be_evicted() {
        check(
            "Succeeded",
            "False",
            &[TestBudget {
                allowed: 0,
                healthy: 1,
                desired: 1,
                ..ONE_TO_SPARE
            }],
            "delete",
        );
        check(
            "Pending",
            "False",
            &[TestBudget {
                allowed: 0,
                healthy: 1,
                desired: 1,
                ..ONE_TO_SPARE
            }],
            "delete if unchanged",
        );
        check(
            "Running",
            "False",
            &[TestBudget {
                allowed: 0,
                healthy: 1,
                desired: 1,
                ..ONE_TO_SPARE
            }],
            "delete if unchanged",
        );

        check(
            "Running",
            "False",
            &[TestBudget {
                allowed: 0,
                healthy: 0,
                desired: 1,
                ..ONE_TO_SPARE
            }],
            "None The disruption budget b needs 1 healthy pods and has 0 currently",
        );

        check(
            "Running",
            "False",
            &[TestBudget {
                allowed: 0,
                healthy: 0,
                desired: 1,
                unhealthy_policy: "AlwaysAllow",
                ..ONE_TO_SPARE
            }],
            "delete if unchanged",
        );
    }

    #[test]
    fn a_budget_without_selector_selects_no_pod() {
        let pod = json!({"metadata": {"labels": {"a": "b"}}});
        let selects = |selector: Value| selects(&json!({"spec": {"selector": selector}}), &pod);
        assert!(selects(json!({})));
        assert!(selects(json!({"matchLabels": {"a": "b"}})));
        assert!(!selects(json!({"matchLabels": {"a": "c"}})));
        assert!(!selects(Value::Null));
    }
}
