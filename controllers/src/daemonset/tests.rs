//! Plans for a few nodes.

use std::sync::Arc;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::placement::{self, GENERATION, HASH};
use super::plan::{DaemonSetPlan, DaemonSetView, plan};
use crate::described::{self, Described};
use crate::views::{DaemonSet, Node, Pod};

const NOW: i64 = 1000;

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

/// A set from its settings. Without any, it has a rolling update with `maxUnavailable=1`.
fn set(words: &str) -> DaemonSet {
    let mut spec =
        json!({ "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 1 } } });

    for word in words.split_whitespace() {
        let (name, value) = word.split_once('=').unwrap_or((word, "0"));
        let number: i32 = value.parse().expect("a number");
        let rolling = &mut spec["updateStrategy"]["rollingUpdate"];

        match name {
            "maxSurge" => *rolling = json!({ "maxSurge": number, "maxUnavailable": 0 }),
            "maxUnavailable" => rolling["maxUnavailable"] = number.into(),
            "OnDelete" => spec["updateStrategy"] = json!({ "type": "OnDelete" }),
            "minReadySeconds" => spec["minReadySeconds"] = number.into(),
            other => panic!("unknown word {other}"),
        }
    }

    json_tree::from_value(
        json!({ "metadata": { "name": "agent", "uid": "set", "generation": 7 }, "spec": spec }),
    )
    .expect("a set")
}

fn node(text: &str) -> Arc<Node> {
    let node = Described::new(text, &["taint"]);

    let taints = match node.value("taint") {
        Some(effect) => json!([{ "key": "only", "effect": effect }]),
        None => json!([]),
    };

    let node = json!({ "metadata": { "name": node.name }, "spec": { "taints": taints } });
    Arc::new(json_tree::from_value(node).expect("a node"))
}

/// The first letter of a pod's name is the name of its node. An `updated` pod has the current template.
fn pod(at: usize, text: &str) -> Pod {
    let pod = Described::new(
        text,
        &[
            "ready",
            "updated",
            "unscheduled",
            "deleting",
            "succeeded",
            "failed",
        ],
    );
    let name = pod.name;

    let phase = if pod.is("failed") {
        "Failed"
    } else if pod.is("succeeded") {
        "Succeeded"
    } else {
        "Running"
    };

    let status = if pod.is("ready") { "True" } else { "False" };
    let created = time(i64::try_from(at).expect("small"));

    let mut metadata = json!({
        "name": name,
        "uid": name,
        "creationTimestamp": created.to_string(),
        "labels": { HASH: if pod.is("updated") { "new" } else { "old" } },
    });

    if pod.is("deleting") {
        metadata["deletionTimestamp"] = time(NOW).to_string().into();
    }

    let spec = if pod.is("unscheduled") {
        let field = json!({ "key": "metadata.name", "operator": "In", "values": [&name[..1]] });
        let terms = json!({ "nodeSelectorTerms": [{ "matchFields": [field] }] });
        json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
    } else {
        json!({ "nodeName": &name[..1] })
    };

    let ready =
        json!({ "type": "Ready", "status": status, "lastTransitionTime": time(NOW - 10).to_string() });

    let status = json!({ "phase": phase, "conditions": [ready] });
    json_tree::from_value(json!({ "metadata": metadata, "spec": spec, "status": status })).expect("a pod")
}

/// Failed pods on the node `w` are not replaced yet.
fn planned(settings: &str, nodes: &str, pods: &str) -> DaemonSetPlan {
    let set = set(settings);
    let nodes: Vec<Arc<Node>> = described::each(nodes).map(node).collect();
    let pods: Vec<Pod> = described::each(pods)
        .enumerate()
        .map(|(at, text)| pod(at, text))
        .collect();

    plan(&DaemonSetView {
        set: &set,
        nodes: &nodes,
        pods: pods.iter().collect(),
        hash: "new",
        collisions: 0,
        retry_at: &|node| (node == "w").then(|| time(NOW + 5)),
        now: time(NOW),
    })
}

fn check(settings: &str, nodes: &str, pods: &str, expect: &str) {
    let plan = planned(settings, nodes, pods);
    let created = plan.create.iter().map(|node| format!("create on {node}"));
    let deleted = plan.delete.iter().map(|(pod, _)| format!("delete {pod}"));

    assert_eq!(
        created.chain(deleted).collect::<Vec<_>>().join(", "),
        expect,
        "{settings}; nodes: {nodes}; pods: {pods}"
    );
}

#[test]
fn each_suitable_node_has_one_pod() {
    check(
        "",
        "a, b, c taint=NoSchedule, d taint=NoExecute",
        "",
        "create on a, create on b",
    );
    check("", "a, b", "a updated ready, b updated unscheduled", "");
    check("", "a, b", "a updated ready deleting, b updated ready", "");
    check("", "a", "a updated ready, a2 updated ready", "delete a2");
    check(
        "",
        "a taint=NoSchedule, b taint=NoExecute",
        "a updated ready, b updated ready",
        "delete b",
    );

    // The scheduler never places a pod whose node does not exist.
    check(
        "",
        "a",
        "a updated ready, b updated unscheduled, c updated ready",
        "delete b",
    );
}

#[test]
fn ended_pods_are_replaced_after_a_pause() {
    check("", "a", "a succeeded", "delete a");
    check("", "a", "ax failed", "delete ax");
    check("", "w", "wx failed updated", "");
    assert_eq!(planned("", "w", "wx failed updated").wake_at, Some(time(NOW + 5)));
    let ended = planned("", "a, b", "ax failed, b succeeded").ended;

    let shown: Vec<_> = ended
        .iter()
        .map(|ended| (ended.pod.as_str(), ended.has_failed))
        .collect();

    assert_eq!(shown, [("ax", true), ("b", false)]);
}

#[test]
fn an_update_keeps_enough_nodes_available() {
    check("", "a, b, c", "a ready, b ready, c ready", "delete a");
    check(
        "maxUnavailable=2",
        "a, b, c",
        "a ready, b ready, c ready",
        "delete a, delete b",
    );
    check("", "a, b, c", "a updated ready, b ready, c ready", "delete b");
    check("", "a, b, c", "a updated, b ready, c ready", "");
    check("", "a, b, c", "a, b ready, c ready", "delete a");
    check(
        "minReadySeconds=60",
        "a, b",
        "a updated ready, b ready",
        "delete b",
    );
    check("maxUnavailable=0", "a, b", "a ready, b ready", "delete a");
    check("OnDelete", "a, b", "a ready, b ready", "");
    check("", "a, b", "a ready deleting, b ready", "");
}

#[test]
fn a_surge_adds_a_pod_before_the_old_one_is_deleted() {
    check("maxSurge=1", "a, b", "a ready, b ready", "create on a");
    check("maxSurge=1", "a, b", "a ready, a2 updated, b ready", "");
    check(
        "maxSurge=1",
        "a, b",
        "a ready, a2 updated ready, b ready",
        "delete a",
    );
    check("maxSurge=1", "a, b", "a, a2 updated, b ready", "delete a");
    check("maxSurge=1", "a, b", "a, b ready", "create on a, create on b");
    check("maxSurge=1", "a", "a ready deleting", "create on a");
    check("maxSurge=1", "a", "a ready, a2 updated, a3 updated", "delete a3");
}

#[test]
fn the_status_counts_nodes() {
    let status = planned(
        "",
        "a, b, c, d taint=NoSchedule, e",
        "a updated ready, b ready, c, d updated ready",
    )
    .status;

    assert_eq!(
        (status.desired_number_scheduled, status.current_number_scheduled),
        (4, 3)
    );

    assert_eq!(
        (
            status.number_ready,
            status.number_available,
            status.number_unavailable
        ),
        (2, 2, 2)
    );

    assert_eq!(
        (status.updated_number_scheduled, status.number_misscheduled),
        (1, 1)
    );

    assert_eq!(status.observed_generation, 7);
}

#[test]
fn placement_follows_selectors_and_tolerations() {
    let check = |template: Value, node: Value, runs: bool, stays: bool| {
        let template = json_tree::from_value(template.clone()).expect("a template");
        let node: Node = json_tree::from_value(node.clone()).expect("a node");

        assert_eq!(
            placement::fit(&template, &node),
            placement::NodeFit { runs, stays },
            "{template:?} {node:?}"
        );
    };

    let labelled = json!({ "metadata": { "name": "a", "labels": { "disk": "ssd" } } });

    check(
        json!({ "nodeSelector": { "disk": "ssd" } }),
        labelled.clone(),
        true,
        true,
    );

    check(
        json!({ "nodeSelector": { "disk": "hdd" } }),
        labelled.clone(),
        false,
        false,
    );

    check(json!({ "nodeName": "b" }), labelled.clone(), false, false);

    let affinity = |operator: &str| {
        let terms = json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": "disk", "operator": operator }] }] });
        json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } })
    };

    check(affinity("Exists"), labelled.clone(), true, true);
    check(affinity("DoesNotExist"), labelled, false, false);
    let tainted = |key: &str, effect: &str| json!({ "metadata": { "name": "a" }, "spec": { "taints": [{ "key": key, "effect": effect }] } });

    check(
        json!({}),
        tainted("node.kubernetes.io/unreachable", "NoExecute"),
        true,
        true,
    );

    check(
        json!({}),
        tainted("node.kubernetes.io/unschedulable", "NoSchedule"),
        true,
        true,
    );

    let network = tainted("node.kubernetes.io/network-unavailable", "NoSchedule");
    check(json!({}), network.clone(), false, true);
    check(json!({ "hostNetwork": true }), network, true, true);
    let tolerations = json!({ "tolerations": [{ "operator": "Exists" }] });
    check(tolerations, tainted("only", "NoExecute"), true, true);
}

#[test]
fn a_pod_is_bound_to_its_node() {
    let mut set = set("");

    set.metadata
        .annotations
        .insert("deprecated.daemonset.template.generation".into(), "3".into());

    let own = json!({ "key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 5 });

    let tree = json!({ "spec": { "template": {
        "metadata": { "labels": { "app": "agent" } },
        "spec": { "tolerations": [own], "affinity": { "podAffinity": {} } },
    } } });

    let pod = placement::pod(&set, &tree, "abc", "a");

    assert_eq!(
        pod["metadata"]["labels"],
        json!({ "app": "agent", HASH: "abc", GENERATION: "3" })
    );

    let tolerations = pod["spec"]["tolerations"].as_array().expect("a list");
    assert_eq!(tolerations.len(), 6);

    assert!(
        tolerations
            .iter()
            .all(|toleration| toleration.get("tolerationSeconds").is_none())
    );

    assert!(pod["spec"]["affinity"].get("podAffinity").is_some());
    let view: Pod = json_tree::from_value(pod).expect("a pod");
    assert_eq!(view.spec.affinity.single_node(), Some("a"));
}

#[test]
fn with_a_surge_old_pods_leave_unsuitable_nodes_when_others_are_available() {
    check("maxSurge=1", "a taint=NoSchedule, b", "a ready, b updated", "");
    check(
        "maxSurge=1",
        "a taint=NoSchedule, b",
        "a ready, b updated ready",
        "delete a",
    );
    check("maxSurge=1", "a taint=NoSchedule, b", "a, b updated", "delete a");
}
