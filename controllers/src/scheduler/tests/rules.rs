//! The less common cases of taints, ports, topology spread and preemption.

use super::*;

/// Whether a node accepts a pod with `spec` beside a pod with `other`.
fn fits(change: Value, other: Value, spec: Value) -> bool {
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(node("a1", change));
    snapshot.place(pod("x", other), "a1");
    result(&pod("w", spec), &snapshot) == "a1"
}

#[test]
fn a_toleration_must_match_the_taint_or_the_cordon() {
    let tainted = json!({ "spec": { "taints": [{ "key": "k", "value": "v", "effect": "NoExecute" }] } });
    let cordoned = json!({ "spec": { "unschedulable": true } });

    for (node, toleration, expected) in [
        (&tainted, json!({ "key": "k", "value": "v" }), true),
        (&tainted, json!({ "key": "k", "value": "w" }), false),
        (
            &tainted,
            json!({ "key": "k", "value": "v", "effect": "NoSchedule" }),
            false,
        ),
        (&tainted, json!({ "operator": "Exists" }), true),
        (&cordoned, json!({ "key": "k", "operator": "Exists" }), false),
        (
            &cordoned,
            json!({ "key": "node.kubernetes.io/unschedulable", "operator": "Exists" }),
            true,
        ),
    ] {
        assert_eq!(
            fits(node.clone(), json!({}), json!({ "tolerations": [toleration] })),
            expected,
            "{toleration}"
        );
    }
}

#[test]
fn a_sidecar_keeps_its_host_port_and_an_init_container_does_not() {
    let container = |policy: &str| json!({ "restartPolicy": policy, "ports": [{ "hostPort": 80 }] });

    for (policy, expected) in [("Always", false), ("", true)] {
        let other = json!({ "initContainers": [container(policy)] });

        assert_eq!(
            fits(json!({}), other, json!({ "containers": [container("")] })),
            expected
        );
    }
}

#[test]
fn an_overbooked_resource_rejects_only_the_pods_that_request_it() {
    assert!(fits(json!({}), cpu("9"), cpu("0")));
    assert!(!fits(json!({}), cpu("9"), cpu("1m")));
}

/// The node a1 has a pod of the application, and b1 is tainted.
#[test]
fn the_policies_and_the_selector_decide_what_a_spread_counts() {
    let plain = json!({});
    let in_a = json!({ "zone": "a" });

    for (change, selector, other, expected) in [
        (json!({}), &plain, json!({}), false),
        (json!({ "nodeTaintsPolicy": "Honor" }), &plain, json!({}), true),
        (json!({}), &in_a, json!({}), true),
        (json!({ "nodeAffinityPolicy": "Ignore" }), &in_a, json!({}), false),
        (json!({ "minDomains": 2 }), &in_a, json!({}), false),
        (
            json!({ "labelSelector": { "matchLabels": { "app": "x" } } }),
            &plain,
            json!({}),
            true,
        ),
        (json!({ "labelSelector": {} }), &plain, json!({}), true),
        (json!({}), &plain, json!({ "namespace": "far" }), true),
        (
            json!({}),
            &plain,
            json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" }),
            true,
        ),
    ] {
        let mut snapshot = SchedulerSnapshot::default();
        snapshot.put_node(node("a1", json!({})));

        snapshot.put_node(node(
            "b1",
            json!({ "spec": { "taints": [{ "key": "k", "effect": "NoSchedule" }] } }),
        ));

        let mut metadata = json!({ "uid": "w1", "namespace": "a", "labels": { "app": "w" } });
        merge(&mut metadata, other);

        snapshot.place(
            json_tree::from_value(json!({ "metadata": metadata })).unwrap(),
            "a1",
        );

        let mut constraint =
            json!({ "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule" });

        merge(&mut constraint, change);

        if constraint.get("labelSelector").is_none() {
            constraint["labelSelector"] = json!({ "matchLabels": { "app": "w" } });
        }

        let spec = json!({ "nodeSelector": selector, "topologySpreadConstraints": [constraint] });

        assert_eq!(
            result(&pod("w2", spec.clone()), &snapshot) == "a1",
            expected,
            "{spec} {metadata}"
        );
    }
}

#[test]
fn of_equal_victims_the_one_that_started_last_or_not_at_all_is_evicted() {
    let started = |name: &str, cores: i64, second: Option<i64>| {
        let mut pod = Pod::clone(&ranked(name, 0, cores));
        pod.status.start_time = second.map(|second| jiff::Timestamp::from_second(second).unwrap());
        Arc::new(pod)
    };

    let nodes = [node("a1", json!({})), node("b1", json!({}))];

    for later in [Some(2), None] {
        let apart = [(started("x", 4, Some(1)), "a1"), (started("y", 4, later), "b1")];
        check(&nodes, &apart, &ranked("w", 9, 2), "b1: -y");
        let together = [(started("x", 2, later), "a1"), (started("y", 2, Some(1)), "a1")];
        check(&nodes[..1], &together, &ranked("w", 9, 2), "a1: -x");
    }
}

#[test]
fn a_pod_evicts_no_others_while_its_victim_ends() {
    let mut snapshot = SchedulerSnapshot::default();

    ["a1", "b1"]
        .into_iter()
        .for_each(|name| snapshot.put_node(node(name, json!({}))));

    let mut victim = Pod::clone(&ranked("x", 0, 4));
    victim.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH);

    let condition =
        json!([{ "type": "DisruptionTarget", "status": "True", "reason": "PreemptionByScheduler" }]);

    victim.status.conditions = json_tree::from_value(condition).unwrap();
    snapshot.place(Arc::new(victim), "a1");
    snapshot.place(ranked("y", 0, 4), "b1");
    let mut waiting = Pod::clone(&ranked("w", 9, 4));
    waiting.status.nominated_node_name = "a1".to_owned();

    assert!(
        result(&waiting, &snapshot).ends_with("not eligible due to a terminating pod on the nominated node.")
    );

    snapshot.put_node(node("a1", json!({ "spec": { "unschedulable": true } })));
    assert_eq!(result(&waiting, &snapshot), "b1: -y");
}

#[test]
fn a_node_that_declares_features_must_declare_those_of_the_pod() {
    let restarting =
        json!({ "initContainers": [{ "restartPolicyRules": [{ "action": "RestartAllContainers" }] }] });

    for (declared, spec, expected) in [
        (json!(["Other"]), &restarting, false),
        (
            json!(["Other", "RestartAllContainersOnContainerExits"]),
            &restarting,
            true,
        ),
        (json!([]), &restarting, true),
        (json!(["Other"]), &json!({}), true),
    ] {
        let node = json!({ "status": { "declaredFeatures": declared } });
        assert_eq!(fits(node, json!({}), spec.clone()), expected, "{declared} {spec}");
    }
}

#[test]
fn the_nominated_node_is_taken_although_another_is_emptier() {
    let mut waiting = Pod::clone(&ranked("w", 0, 1));
    waiting.status.nominated_node_name = "b1".to_owned();
    let nodes = [node("a1", json!({})), node("b1", json!({}))];
    check(&nodes, &[(ranked("x", 0, 3), "b1")], &waiting, "b1");
    check(&nodes, &[(ranked("x", 0, 4), "b1")], &waiting, "a1");
}

#[test]
fn the_pods_of_a_deleted_node_count_when_it_returns() {
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(node("a1", json!({})));
    snapshot.place(ranked("x", 0, 4), "a1");
    snapshot.remove_node("a1");
    snapshot.put_node(node("a1", json!({})));
    assert!(result(&ranked("w", 0, 1), &snapshot).contains("1 Insufficient cpu"));
}

/// The node has the pods x and y.
#[test]
fn one_pod_must_match_all_terms_of_an_affinity() {
    for (terms, expected) in [
        ([("x", "zone"), ("x", "kubernetes.io/hostname")], true),
        ([("x", "zone"), ("y", "zone")], false),
        ([("x", "zone"), ("x", "rack")], false),
        ([("w", "zone"), ("w", "rack")], false),
    ] {
        let mut snapshot = SchedulerSnapshot::default();
        snapshot.put_node(node("a1", json!({})));

        for name in ["x", "y"] {
            snapshot.place(pod(name, json!({})), "a1");
        }

        let terms = terms.map(
            |(app, key)| json!({ "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": key }),
        );

        let spec = json!({ "affinity": { "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } });

        assert_eq!(
            result(&pod("w", spec.clone()), &snapshot) == "a1",
            expected,
            "{spec}"
        );
    }
}

#[test]
fn a_budget_protects_neither_all_pods_nor_a_disrupted_one() {
    let of_x = json!({ "matchLabels": { "app": "x" } });
    let all_but_y = json!({ "matchExpressions": [{ "key": "app", "operator": "NotIn", "values": ["y"] }] });

    for (selector, disrupted, other, expected) in [
        (&of_x, json!({}), "a", "b1: -y"),
        (&all_but_y, json!({ "x": "2026-01-01T00:00:00Z" }), "a", "a1: -x"),
        (&json!({}), json!({}), "far", "a1: -x"),
    ] {
        let mut snapshot = SchedulerSnapshot::default();

        ["a1", "b1"]
            .into_iter()
            .for_each(|name| snapshot.put_node(node(name, json!({}))));

        let mut important = Pod::clone(&ranked("y", 1, 4));
        important.metadata.namespace = other.to_owned();
        snapshot.place(ranked("x", 0, 4), "a1");
        snapshot.place(Arc::new(important), "b1");
        let status = json!({ "disruptionsAllowed": 0, "disruptedPods": disrupted });

        let budget =
            json!({ "metadata": { "namespace": "a" }, "spec": { "selector": selector }, "status": status });

        snapshot.set_budget(
            controller_runtime::ObjectKey::new("a", "x"),
            Some(json_tree::from_value(budget).unwrap()),
        );

        assert_eq!(result(&ranked("w", 9, 1), &snapshot), expected, "{selector}");
    }
}
