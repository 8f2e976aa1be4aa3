//! Pods with ResourceClaims, on the node a1 with two devices and b1 with four.

use controller_runtime::ObjectKey;
use json_tree::from_value;

use super::*;

fn cluster() -> SchedulerSnapshot {
    let mut snapshot = SchedulerSnapshot::default();
    let class = json!({ "metadata": { "name": "c" }, "spec": { "extendedResourceName": "x.io/gpu" } });

    snapshot
        .devices
        .classes
        .insert(ObjectKey::new("", "c"), from_value(class).unwrap());

    for (name, count) in [("a1", 2), ("b1", 4)] {
        snapshot.put_node(node(name, json!({})));
        let devices: Vec<Value> = (0..count).map(|at| json!({ "name": format!("d{at}") })).collect();

        add_pool(
            &mut snapshot,
            name,
            json!({ "nodeName": name, "devices": devices }),
        );
    }

    snapshot
}

fn add_pool(snapshot: &mut SchedulerSnapshot, name: &str, change: Value) {
    let mut spec = json!({ "driver": "x.io", "pool": { "name": name } });
    merge(&mut spec, change);

    snapshot
        .devices
        .set_slice(name, from_value(json!({ "spec": spec })).unwrap());
}

fn set_claim(snapshot: &mut SchedulerSnapshot, mut claim: Value) {
    merge(
        &mut claim,
        json!({ "metadata": { "name": "c", "namespace": "a" } }),
    );

    snapshot
        .devices
        .set_claim(ObjectKey::new("a", "c"), from_value(claim).unwrap());
}

fn requesting(requests: Value) -> Value {
    json!({ "spec": { "devices": { "requests": requests } } })
}

fn user() -> Arc<Pod> {
    pod(
        "w",
        json!({ "resourceClaims": [{ "name": "one", "resourceClaimName": "c" }] }),
    )
}

fn decide(pod: &Arc<Pod>, snapshot: &SchedulerSnapshot) -> ScheduleResult {
    schedule(
        pod,
        EquivalenceCache::default().class(pod, &Arc::default(), snapshot),
        snapshot,
        None,
        0,
    )
}

/// The pool of the first device that the claim gets.
fn pool(snapshot: &SchedulerSnapshot) -> Value {
    let ScheduleResult::Node(assignment) = decide(&user(), snapshot) else {
        return Value::Null;
    };

    assignment.devices[0].allocation["devices"]["results"][0]["pool"].clone()
}

#[test]
fn a_claim_that_is_deleted_or_was_generated_for_another_pod_is_not_used() {
    let mut waiting = Pod::clone(&pod(
        "w",
        json!({ "resourceClaims": [{ "name": "one", "resourceClaimTemplateName": "t" }] }),
    ));

    waiting.status.resource_claim_statuses =
        from_value(json!([{ "name": "one", "resourceClaimName": "c" }])).unwrap();

    for (owner, deleted, expected) in [
        ("w", Value::Null, "a1"),
        ("x", Value::Null, "waits"),
        ("w", json!("2026-01-01T00:00:00Z"), "waits"),
    ] {
        let mut snapshot = cluster();

        let owner =
            json!({ "apiVersion": "v1", "kind": "Pod", "name": "w", "uid": owner, "controller": true });

        set_claim(
            &mut snapshot,
            json!({ "metadata": { "ownerReferences": [owner], "deletionTimestamp": deleted } }),
        );

        assert_eq!(result(&waiting, &snapshot), expected);
    }
}

#[test]
fn an_unused_claim_gives_up_devices_that_no_node_can_reach() {
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["gone"] }] });
    let allocation = json!({ "nodeSelector": { "nodeSelectorTerms": [term] } });

    for (users, expected) in [
        (json!([]), true),
        (json!([{ "uid": "w" }]), true),
        (json!([{ "uid": "x" }]), false),
    ] {
        let mut snapshot = cluster();

        set_claim(
            &mut snapshot,
            json!({ "status": { "allocation": allocation, "reservedFor": users } }),
        );

        let ScheduleResult::Unschedulable { misplaced, .. } = decide(&user(), &snapshot) else {
            panic!("{users}")
        };

        assert_eq!(misplaced.is_some(), expected, "{users}");
    }
}

#[test]
fn only_alternatives_give_points_and_earlier_ones_give_more() {
    let option = |name: &str, count: i64| json!({ "name": name, "deviceClassName": "c", "count": count });

    let requests = json!([
        { "name": "r", "exactly": { "deviceClassName": "c" } },
        { "name": "s", "firstAvailable": [option("three", 3), option("one", 1)] },
    ]);

    let mut snapshot = cluster();
    let profile = Arc::new(only(SchedulerPlugin::DynamicResources));
    set_claim(&mut snapshot, requesting(requests));

    assert_eq!(
        scores_with(&mut EquivalenceCache::default(), &profile, &user(), &snapshot),
        [87, 100]
    );
}

#[test]
fn the_free_devices_of_an_extended_resource_count_for_the_score() {
    let profile = Arc::new(SchedulerProfile {
        scored: vec![("x.io/gpu".to_owned(), 1)],
        ..only(SchedulerPlugin::NodeResourcesFit)
    });

    let waiting = pod(
        "w",
        json!({ "containers": [{ "resources": { "requests": { "x.io/gpu": "1" } } }] }),
    );

    let mut snapshot = cluster();
    let mut equivalence_cache = EquivalenceCache::default();
    assert_eq!(
        scores_with(&mut equivalence_cache, &profile, &waiting, &snapshot),
        [50, 75]
    );
    let results = ["d0", "d1"].map(|device| json!({ "driver": "x.io", "pool": "b1", "device": device }));

    set_claim(
        &mut snapshot,
        json!({ "status": { "allocation": { "devices": { "results": results } } } }),
    );

    assert_eq!(
        scores_with(&mut equivalence_cache, &profile, &waiting, &snapshot),
        [50, 25]
    );
}

#[test]
fn a_pool_with_binding_conditions_is_used_last() {
    let mut snapshot = cluster();

    set_claim(
        &mut snapshot,
        requesting(json!([{ "name": "r", "exactly": { "deviceClassName": "c" } }])),
    );

    for (device, expected) in [
        (json!({ "name": "d" }), "0"),
        (json!({ "name": "d", "bindingConditions": ["Attached"] }), "a1"),
    ] {
        add_pool(
            &mut snapshot,
            "0",
            json!({ "allNodes": true, "devices": [device] }),
        );

        assert_eq!(pool(&snapshot), expected);
    }
}

#[test]
fn a_request_for_all_devices_waits_for_the_incomplete_pools_of_its_node() {
    let options = json!([
        { "name": "all", "deviceClassName": "c", "allocationMode": "All" },
        { "name": "one", "deviceClassName": "c" },
    ]);

    for (zones, expected) in [
        (["c", "d"], json!("a1")),
        (["a", "c"], json!("b1")),
        (["a", "b"], Value::Null),
    ] {
        let mut snapshot = cluster();

        set_claim(
            &mut snapshot,
            requesting(json!([{ "name": "r", "firstAvailable": options }])),
        );

        let term = json!({ "matchExpressions": [{ "key": "zone", "operator": "In", "values": zones }] });
        let nodes = json!({ "nodeSelectorTerms": [term] });
        let half = json!({ "pool": { "resourceSliceCount": 2 }, "nodeSelector": nodes, "devices": [{ "name": "d" }] });
        add_pool(&mut snapshot, "half", half);
        assert_eq!(pool(&snapshot), expected, "{zones:?}");
    }
}
