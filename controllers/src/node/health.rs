//! Decides the conditions and taints of a node from its reports, or from their absence.
//!
//! Upstream: `pkg/controller/nodelifecycle`.

use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use values::time;

use crate::views::Node;
use crate::views::node::Taint;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";

/// The state of one node.
pub(crate) struct NodeHealthView<'a> {
    pub(crate) node: &'a Node,
    /// The time of the last report by this process's clock, because the node's clock may be wrong.
    pub(crate) reported: Timestamp,
    /// Time without a report after which the node's state is unknown.
    pub(crate) grace: SignedDuration,
    /// The same for a node that has never reported its state.
    pub(crate) startup_grace: SignedDuration,
    /// Whether pods may be evicted if the node is not ready.
    pub(crate) may_evict: bool,
    pub(crate) now: Timestamp,
}

/// The status of the condition `Ready`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadyStatus {
    Ready,
    NotReady,
    Unknown,
}

/// The changes to write.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct NodeHealthPlan {
    /// The conditions that change.
    pub(crate) conditions: Vec<Value>,
    /// All taints of the node, if any of them changes.
    pub(crate) taints: Option<Vec<Taint>>,
    pub(crate) readiness: ReadyStatus,
    pub(crate) wake_at: Option<Timestamp>,
}

/// Decides the conditions and taints of one node.
pub(crate) fn plan(view: &NodeHealthView<'_>) -> NodeHealthPlan {
    let node = view.node;

    let grace = if node.condition("Ready").is_some() {
        view.grace
    } else {
        view.startup_grace
    };

    let deadline = view.reported + grace;
    let is_silent = view.now >= deadline;

    let readiness = if is_silent {
        ReadyStatus::Unknown
    } else {
        readiness(node)
    };

    NodeHealthPlan {
        conditions: if is_silent {
            unknown_conditions(view)
        } else {
            Vec::new()
        },
        taints: taints(view, readiness),
        readiness,
        wake_at: (!is_silent).then_some(deadline),
    }
}

/// The readiness that the node last reported.
pub(crate) fn readiness(node: &Node) -> ReadyStatus {
    match node.condition("Ready").map(|condition| condition.status.as_str()) {
        Some("True") => ReadyStatus::Ready,
        Some("False") => ReadyStatus::NotReady,
        _ => ReadyStatus::Unknown,
    }
}

fn unknown_conditions(view: &NodeHealthView<'_>) -> Vec<Value> {
    let mut changed = Vec::new();

    for kind in ["Ready", "MemoryPressure", "DiskPressure", "PIDPressure"] {
        let (reason, message) = match view.node.condition(kind) {
            Some(condition) if condition.status == "Unknown" => continue,
            Some(_) => ("NodeStatusUnknown", "Kubelet stopped posting node status."),
            None => ("NodeStatusNeverUpdated", "Kubelet never posted node status."),
        };

        let now = time::format(view.now);

        let mut condition = json!({
            "type": kind,
            "status": "Unknown",
            "reason": reason,
            "message": message,
            "lastTransitionTime": now,
        });

        if view.node.condition(kind).is_none() {
            let created = view.node.metadata.creation_timestamp.unwrap_or(view.now);
            condition["lastHeartbeatTime"] = time::format(created).into();
        }

        changed.push(condition);
    }

    changed
}

fn taints(view: &NodeHealthView<'_>, readiness: ReadyStatus) -> Option<Vec<Taint>> {
    let wanted = wanted(view, readiness);

    let mut taints: Vec<Taint> = view
        .node
        .spec
        .taints
        .iter()
        .filter(|taint| !is_managed(taint) || wanted.iter().any(|wanted| wanted.is_same(taint)))
        .cloned()
        .collect();

    for taint in wanted {
        if !taints.iter().any(|present| present.is_same(&taint)) {
            taints.push(taint);
        }
    }

    (taints != view.node.spec.taints).then_some(taints)
}

/// Whether this controller manages the taint.
fn is_managed(taint: &Taint) -> bool {
    let keys = [
        NOT_READY,
        UNREACHABLE,
        "node.kubernetes.io/memory-pressure",
        "node.kubernetes.io/disk-pressure",
        "node.kubernetes.io/pid-pressure",
        "node.kubernetes.io/network-unavailable",
        "node.kubernetes.io/unschedulable",
    ];

    match taint.effect.as_str() {
        "NoSchedule" => keys.contains(&taint.key.as_str()),
        "NoExecute" => taint.key == NOT_READY || taint.key == UNREACHABLE,
        _ => false,
    }
}

fn wanted(view: &NodeHealthView<'_>, readiness: ReadyStatus) -> Vec<Taint> {
    let taint = |key: &str, effect: &str| Taint {
        key: key.to_owned(),
        value: String::new(),
        effect: effect.to_owned(),
        time_added: Some(time::format(view.now)),
    };

    let mut wanted = Vec::new();

    let key = match readiness {
        ReadyStatus::Ready => None,
        ReadyStatus::NotReady => Some(NOT_READY),
        ReadyStatus::Unknown => Some(UNREACHABLE),
    };

    if let Some(key) = key {
        wanted.push(taint(key, "NoSchedule"));

        if view.may_evict {
            wanted.push(taint(key, "NoExecute"));
        }
    }

    let pressures = [
        ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
        ("DiskPressure", "node.kubernetes.io/disk-pressure"),
        ("PIDPressure", "node.kubernetes.io/pid-pressure"),
        ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
    ];

    for (kind, key) in pressures {
        if view
            .node
            .condition(kind)
            .is_some_and(|condition| condition.status == "True")
        {
            wanted.push(taint(key, "NoSchedule"));
        }
    }

    if view.node.spec.unschedulable {
        wanted.push(taint("node.kubernetes.io/unschedulable", "NoSchedule"));
    }

    wanted
}

/// Whether one of the taints is of this controller and evicts pods.
pub(crate) fn is_evicting(taints: &[Taint]) -> bool {
    taints
        .iter()
        .any(|taint| taint.effect == "NoExecute" && is_managed(taint))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(ready: &str, taints: Value) -> Node {
        let conditions = if ready.is_empty() {
            json!([])
        } else {
            json!([{ "type": "Ready", "status": ready }])
        };

        json_tree::from_value(json!({ "metadata": { "name": "n" }, "spec": { "taints": taints }, "status": { "conditions": conditions } }))
            .unwrap()
    }

    /// Plans a node whose last report says `ready` and is `silent` seconds old. The result has only the
    /// conditions that change.
    fn check(ready: &str, silent: i64, may_evict: bool, before: &[&str], expect: &str) {
        let taint = |text: &&str| {
            let (key, effect) = text.split_once(':').unwrap();
            json!({ "key": format!("node.kubernetes.io/{key}"), "effect": effect })
        };

        let node = node(ready, before.iter().map(taint).collect());
        let now = Timestamp::from_second(1000).unwrap();

        let view = NodeHealthView {
            node: &node,
            reported: Timestamp::from_second(1000 - silent).unwrap(),
            grace: SignedDuration::from_secs(50),
            startup_grace: SignedDuration::from_secs(60),
            may_evict,
            now,
        };

        let plan = plan(&view);

        let conditions: Vec<&str> = plan
            .conditions
            .iter()
            .map(|c| c["type"].as_str().unwrap())
            .collect();

        let taints = plan.taints.map_or("unchanged".to_owned(), |taints| {
            let words = taints
                .iter()
                .map(|t| format!("{}:{}", t.key.trim_start_matches("node.kubernetes.io/"), t.effect));

            words.collect::<Vec<String>>().join(" ")
        });

        assert_eq!(
            format!("conditions [{}], taints [{taints}]", conditions.join(" ")),
            expect
        );
    }

    #[test]
    fn missing_and_bad_reports_lead_to_conditions_and_taints() {
        check("True", 10, true, &[], "conditions [], taints [unchanged]");

        check(
            "True",
            50,
            true,
            &[],
            "conditions [Ready MemoryPressure DiskPressure PIDPressure], taints [unreachable:NoSchedule unreachable:NoExecute]",
        );

        check(
            "True",
            50,
            false,
            &[],
            "conditions [Ready MemoryPressure DiskPressure PIDPressure], taints [unreachable:NoSchedule]",
        );

        check(
            "",
            55,
            true,
            &[],
            "conditions [], taints [unreachable:NoSchedule unreachable:NoExecute]",
        );

        check(
            "",
            60,
            true,
            &["unreachable:NoSchedule", "unreachable:NoExecute"],
            "conditions [Ready MemoryPressure DiskPressure PIDPressure], taints [unchanged]",
        );

        check(
            "False",
            10,
            true,
            &["unreachable:NoExecute"],
            "conditions [], taints [not-ready:NoSchedule not-ready:NoExecute]",
        );

        check(
            "True",
            10,
            true,
            &["unreachable:NoExecute", "not-ready:NoSchedule", "other:NoExecute"],
            "conditions [], taints [other:NoExecute]",
        );
    }
}
