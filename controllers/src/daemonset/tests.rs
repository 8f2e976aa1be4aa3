//! Plans for a few nodes.

use std::sync::Arc;

use jiff::Timestamp;
use json_tree::{Value, json};

use super::placement::{self, GENERATION, HASH};
use super::plan::{DaemonSetPlan, DaemonSetView, plan};
use crate::views::{DaemonSet, Node, Pod};

const NOW: i64 = 1000;

fn time(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

/// A set from words: `surge=N`, `max=N` for the number of unavailable nodes, `ondelete`, `ready=SECONDS`.
fn set(words: &str) -> DaemonSet {
    let mut spec =
        json!({ "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "maxUnavailable": 1 } } });

    for word in words.split_whitespace() {
        let (name, value) = word.split_once('=').unwrap_or((word, "0"));
        let number: i32 = value.parse().expect("a number");
        let rolling = &mut spec["updateStrategy"]["rollingUpdate"];

        match name {
            "surge" => *rolling = json!({ "maxSurge": number, "maxUnavailable": 0 }),
            "max" => rolling["maxUnavailable"] = number.into(),
            "ondelete" => spec["updateStrategy"] = json!({ "type": "OnDelete" }),
            "ready" => spec["minReadySeconds"] = number.into(),
            other => panic!("unknown word {other}"),
        }
    }

    json_tree::from_value(
        json!({ "metadata": { "name": "agent", "uid": "set", "generation": 7 }, "spec": spec }),
    )
    .expect("a set")
}

/// A node from its name and the effect of a taint, as in `a:NoSchedule`.
fn node(word: &str) -> Arc<Node> {
    let (name, effect) = word.split_once(':').unwrap_or((word, ""));

    let taints = if effect.is_empty() {
        json!([])
    } else {
        json!([{ "key": "only", "effect": effect }])
    };

    let node = json!({ "metadata": { "name": name }, "spec": { "taints": taints } });
    Arc::new(json_tree::from_value(node).expect("a node"))
}

/// A pod from its name, whose first letter is that of the node, and marks: `!` ready, `'` with the current template, `?` not
/// scheduled yet, `~` being deleted, `.` succeeded. A pod whose name ends with `x` has failed.
fn pod(at: usize, word: &str) -> Pod {
    let name: String = word.chars().take_while(char::is_ascii_alphanumeric).collect();
    let has = |mark: char| word[name.len()..].contains(mark);

    let phase = match () {
        () if name.ends_with('x') => "Failed",
        () if has('.') => "Succeeded",
        () => "Running",
    };

    let status = if has('!') { "True" } else { "False" };
    let created = time(i64::try_from(at).expect("small"));

    let mut metadata = json!({
        "name": name,
        "uid": name,
        "creationTimestamp": created.to_string(),
        "labels": { HASH: if has('\'') { "new" } else { "old" } },
    });

    if has('~') {
        metadata["deletionTimestamp"] = time(NOW).to_string().into();
    }

    let spec = if has('?') {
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

/// `SET | NODES | PODS`. Failed pods on the node `w` are not replaced yet.
fn planned(given: &str) -> DaemonSetPlan {
    let parts: Vec<&str> = given.split('|').collect();
    let set = set(parts[0]);
    let nodes: Vec<Arc<Node>> = parts[1].split_whitespace().map(node).collect();

    let pods: Vec<Pod> = parts[2]
        .split_whitespace()
        .enumerate()
        .map(|(at, word)| pod(at, word))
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

/// The expected actions: `+a` creates a pod on the node `a`, `-a` deletes the pod `a`.
fn check(given: &str, expect: &str) {
    let plan = planned(given);
    let created = plan.create.iter().map(|node| format!("+{node}"));
    let deleted = plan.delete.iter().map(|(pod, _)| format!("-{pod}"));

    assert_eq!(
        created.chain(deleted).collect::<Vec<_>>().join(" "),
        expect,
        "{given}"
    );
}

#[test]
fn each_suitable_node_has_one_pod() {
    check("| a b c:NoSchedule d:NoExecute |", "+a +b");
    check("| a b | a'! b'?", "");
    check("| a b | a'!~ b'!", "");
    check("| a | a'! a2'!", "-a2");
    check("| a:NoSchedule b:NoExecute | a'! b'!", "-b");

    // The scheduler never places a pod whose node does not exist.
    check("| a | a'! b'? c'!", "-b");
}

#[test]
fn ended_pods_are_replaced_after_a_pause() {
    check("| a | a.", "-a");
    check("| a | ax", "-ax");
    check("| w | wx'", "");
    assert_eq!(planned("| w | wx'").wake_at, Some(time(NOW + 5)));
    let ended = planned("| a b | ax b.").ended;

    let shown: Vec<_> = ended
        .iter()
        .map(|ended| (ended.pod.as_str(), ended.has_failed))
        .collect();

    assert_eq!(shown, [("ax", true), ("b", false)]);
}

#[test]
fn an_update_keeps_enough_nodes_available() {
    check("| a b c | a! b! c!", "-a");
    check("max=2 | a b c | a! b! c!", "-a -b");
    check("| a b c | a'! b! c!", "-b");
    check("| a b c | a' b! c!", "");
    check("| a b c | a b! c!", "-a");
    check("ready=60 | a b | a'! b!", "-b");
    check("max=0 | a b | a! b!", "-a");
    check("ondelete | a b | a! b!", "");
    check("| a b | a!~ b!", "");
}

#[test]
fn a_surge_adds_a_pod_before_the_old_one_is_deleted() {
    check("surge=1 | a b | a! b!", "+a");
    check("surge=1 | a b | a! a2' b!", "");
    check("surge=1 | a b | a! a2'! b!", "-a");
    check("surge=1 | a b | a a2' b!", "-a");
    check("surge=1 | a b | a b!", "+a +b");
    check("surge=1 | a | a!~", "+a");
    check("surge=1 | a | a! a2' a3'", "-a3");
}

#[test]
fn the_status_counts_nodes() {
    let status = planned("| a b c d:NoSchedule e | a'! b! c d'!").status;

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
    check("surge=1 | a:NoSchedule b | a! b'", "");
    check("surge=1 | a:NoSchedule b | a! b'!", "-a");
    check("surge=1 | a:NoSchedule b | a b'", "-a");
}
