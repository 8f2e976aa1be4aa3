//! Decides the conditions and taints of a node from its reports, or from their absence.
//!
//! Upstream: `pkg/controller/nodelifecycle`.

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use values::time;

use crate::views::Node;
use crate::views::node::Taint;

/// Time without a report after which the state of a node is unknown that has never reported it.
const STARTUP_GRACE: SignedDuration = SignedDuration::from_secs(60);
/// A zone is disrupted if at least this share of its nodes is not ready.
const DISRUPTED_PERCENT: usize = 55;
/// No pods are evicted in a disrupted zone with at most this number of nodes.
const SMALL_ZONE: usize = 50;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// A node with this label does not count when the health of the cluster is judged.
const EXCLUDED: &str = "node.kubernetes.io/exclude-disruption";

/// The state of one node.
pub(crate) struct View<'a> {
    pub(crate) node: &'a Node,
    /// The time of the last report by this process's clock, because the node's clock may be wrong.
    pub(crate) reported: Timestamp,
    /// Time without a report after which the node's state is unknown.
    pub(crate) grace: SignedDuration,
    /// Whether pods may be evicted if the node is not ready.
    pub(crate) may_evict: bool,
    pub(crate) now: Timestamp,
}

/// The status of the condition `Ready`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    NotReady,
    Unknown,
}

/// How fast the nodes of a zone that are not ready get the taint that evicts their pods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pace {
    Normal,
    /// Most nodes of a large zone are not ready.
    Slow,
    /// Most nodes of a small zone are not ready. No further node gets the taint.
    Stopped,
    /// No node is ready. More likely this process cannot receive their reports than that all of them failed at once, so
    /// the taints are removed.
    Cancelled,
}

/// The changes to write.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Plan {
    /// The conditions that change.
    pub(crate) conditions: Vec<Value>,
    /// All taints of the node, if any of them changes.
    pub(crate) taints: Option<Vec<Taint>>,
    pub(crate) readiness: Readiness,
    pub(crate) wake_at: Option<Timestamp>,
}

/// Decides the conditions and taints of one node.
pub(crate) fn plan(view: &View<'_>) -> Plan {
    let node = view.node;
    let grace = if node.condition("Ready").is_some() { view.grace } else { STARTUP_GRACE };
    let deadline = view.reported + grace;
    let is_silent = view.now >= deadline;
    let readiness = if is_silent { Readiness::Unknown } else { readiness(node) };
    Plan {
        conditions: if is_silent { unknown_conditions(view) } else { Vec::new() },
        taints: taints(view, readiness),
        readiness,
        wake_at: (!is_silent).then_some(deadline),
    }
}

/// The readiness that the node last reported.
pub(crate) fn readiness(node: &Node) -> Readiness {
    match node.condition("Ready").map(|condition| condition.status.as_str()) {
        Some("True") => Readiness::Ready,
        Some("False") => Readiness::NotReady,
        _ => Readiness::Unknown,
    }
}

fn unknown_conditions(view: &View<'_>) -> Vec<Value> {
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

fn taints(view: &View<'_>, readiness: Readiness) -> Option<Vec<Taint>> {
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

fn wanted(view: &View<'_>, readiness: Readiness) -> Vec<Taint> {
    let taint = |key: &str, effect: &str| Taint {
        key: key.to_owned(),
        value: String::new(),
        effect: effect.to_owned(),
        time_added: Some(time::format(view.now)),
    };
    let mut wanted = Vec::new();
    let key = match readiness {
        Readiness::Ready => None,
        Readiness::NotReady => Some(NOT_READY),
        Readiness::Unknown => Some(UNREACHABLE),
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
        if view.node.condition(kind).is_some_and(|condition| condition.status == "True") {
            wanted.push(taint(key, "NoSchedule"));
        }
    }
    if view.node.spec.unschedulable {
        wanted.push(taint("node.kubernetes.io/unschedulable", "NoSchedule"));
    }
    wanted
}

/// Whether the node has a taint of this controller that evicts its pods.
pub(crate) fn is_evicting(node: &Node) -> bool {
    node.spec.taints.iter().any(|taint| taint.effect == "NoExecute" && is_managed(taint))
}

/// The pace in the zone of a node, given how many nodes are not ready.
pub(crate) fn pace<'a>(node: &Node, all: impl Iterator<Item = &'a Node>) -> Pace {
    let zone_of_node = zone(node);
    let (mut is_any_up, mut is_any_down, mut total, mut down) = (false, false, 0, 0);
    for (zone, is_up) in all.filter_map(standing) {
        is_any_up |= is_up;
        is_any_down |= !is_up;
        if zone == zone_of_node {
            total += 1;
            down += usize::from(!is_up);
        }
    }
    let is_disrupted = down > 2 && down < total && down * 100 >= total * DISRUPTED_PERCENT;
    match () {
        () if is_any_down && !is_any_up => Pace::Cancelled,
        () if !is_disrupted => Pace::Normal,
        () if total > SMALL_ZONE => Pace::Slow,
        () => Pace::Stopped,
    }
}

/// All that [`pace`] reads of a node: its zone, and whether it is ready. `None` if the node does not count.
pub(crate) fn standing(node: &Node) -> Option<((&str, &str), bool)> {
    (!node.metadata.labels.contains_key(EXCLUDED)).then(|| (zone(node), node.is_ready()))
}

/// The region and the zone of a node. The old names of the labels have precedence, as upstream.
pub(crate) fn zone(node: &Node) -> (&str, &str) {
    let labels = &node.metadata.labels;
    let label = |old: &str, new: &str| labels.get(old).or_else(|| labels.get(new)).map_or("", String::as_str);
    (
        label("failure-domain.beta.kubernetes.io/region", "topology.kubernetes.io/region"),
        label("failure-domain.beta.kubernetes.io/zone", "topology.kubernetes.io/zone"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(ready: &str, taints: Value) -> Node {
        let conditions =
            if ready.is_empty() { json!([]) } else { json!([{ "type": "Ready", "status": ready }]) };
        serde_json::from_value(json!({ "metadata": { "name": "n" }, "spec": { "taints": taints }, "status": { "conditions": conditions } }))
            .unwrap()
    }

    /// Plans a node whose last report says `ready` and is `silent` seconds old. The result is `CONDITIONS |
    /// TAINTS`, where the conditions are those that change.
    fn check(ready: &str, silent: i64, may_evict: bool, before: &[&str], expect: &str) {
        let taint = |text: &&str| {
            let (key, effect) = text.split_once(':').unwrap();
            json!({ "key": format!("node.kubernetes.io/{key}"), "effect": effect })
        };
        let node = node(ready, before.iter().map(taint).collect());
        let now = Timestamp::from_second(1000).unwrap();
        let view = View {
            node: &node,
            reported: Timestamp::from_second(1000 - silent).unwrap(),
            grace: SignedDuration::from_secs(50),
            may_evict,
            now,
        };
        let plan = plan(&view);
        let conditions: Vec<&str> = plan.conditions.iter().map(|c| c["type"].as_str().unwrap()).collect();
        let taints = plan.taints.map_or("same".to_owned(), |taints| {
            let words = taints
                .iter()
                .map(|t| format!("{}:{}", t.key.trim_start_matches("node.kubernetes.io/"), t.effect));
            words.collect::<Vec<String>>().join(" ")
        });
        assert_eq!(format!("{} | {taints}", conditions.join(" ")), expect);
    }

    #[test]
    fn missing_and_bad_reports_lead_to_conditions_and_taints() {
        check("True", 10, true, &[], " | same");
        check(
            "True",
            50,
            true,
            &[],
            "Ready MemoryPressure DiskPressure PIDPressure | unreachable:NoSchedule unreachable:NoExecute",
        );
        check(
            "True",
            50,
            false,
            &[],
            "Ready MemoryPressure DiskPressure PIDPressure | unreachable:NoSchedule",
        );
        check("", 55, true, &[], " | unreachable:NoSchedule unreachable:NoExecute");
        check(
            "",
            60,
            true,
            &["unreachable:NoSchedule", "unreachable:NoExecute"],
            "Ready MemoryPressure DiskPressure PIDPressure | same",
        );
        check("False", 10, true, &["unreachable:NoExecute"], " | not-ready:NoSchedule not-ready:NoExecute");
        check(
            "True",
            10,
            true,
            &["unreachable:NoExecute", "not-ready:NoSchedule", "other:NoExecute"],
            " | other:NoExecute",
        );
    }

    #[test]
    fn the_pace_of_evictions_depends_on_the_other_nodes() {
        // Each group is a number of nodes, their readiness and a label. The node in question is of the first group.
        let check = |groups: &[(usize, &str, &str)], expect: Pace| {
            let mut all = Vec::new();
            for (count, ready, label) in groups {
                let mut node = node(ready, json!([]));
                node.metadata.labels.insert((*label).to_owned(), "a".to_owned());
                all.extend(std::iter::repeat_n(node, *count));
            }
            assert_eq!(pace(&all[0], all.iter()), expect, "{groups:?}");
        };
        check(&[(1, "Unknown", "")], Pace::Cancelled);
        check(&[(1, "Unknown", ""), (1, "True", "")], Pace::Normal);
        check(&[(2, "False", ""), (1, "True", "")], Pace::Normal);
        check(&[(3, "Unknown", ""), (2, "True", "")], Pace::Stopped);
        check(&[(60, "Unknown", ""), (40, "True", "")], Pace::Slow);
        for zone in ["topology.kubernetes.io/zone", "failure-domain.beta.kubernetes.io/zone"] {
            check(&[(3, "Unknown", zone), (1, "True", "")], Pace::Normal);
            check(&[(3, "Unknown", zone), (1, "True", zone), (9, "True", "")], Pace::Stopped);
        }
        check(&[(2, "Unknown", ""), (1, "True", EXCLUDED)], Pace::Cancelled);
        check(&[(1, "Unknown", ""), (3, "Unknown", EXCLUDED), (1, "True", "")], Pace::Normal);
        check(&[(1, "Unknown", EXCLUDED)], Pace::Normal);
    }
}
