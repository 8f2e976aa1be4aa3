//! Scheduling decisions for small clusters.

mod devices;
mod faults;
mod limits;
mod profiles;
mod relocation;
mod rules;
mod scores;
mod sharing;
mod volumes;

use std::sync::Arc;

use json_tree::{Value, json};

use super::attempt::SchedulingAttempt;
use super::cycle::{ScheduleResult, schedule};
use super::equivalence::EquivalenceCache;
use super::plugin::SchedulerPlugin;
use super::preempt::PreemptionResult;
use super::profile::SchedulerProfile;
use super::snapshot::SchedulerSnapshot;
use super::view::{Node, Pod};

fn node(name: &str, change: Value) -> Arc<Node> {
    let mut node = json!({
        "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name, "zone": &name[..1] } },
        "spec": {},
        "status": { "allocatable": { "cpu": "4", "memory": "8Gi", "pods": "3" } },
    });

    merge(&mut node, change);
    Arc::new(json_tree::from_value(node).unwrap())
}

fn pod(name: &str, spec: Value) -> Arc<Pod> {
    let mut pod = json!({
        "metadata": { "name": name, "namespace": "a", "uid": name, "labels": { "app": name[..1].to_owned() } },
        "spec": { "containers": [{ "image": "web" }] },
    });

    merge(&mut pod["spec"], spec);
    Arc::new(json_tree::from_value(pod).unwrap())
}

fn merge(into: &mut Value, change: Value) {
    match (into, change) {
        (Value::Object(into), Value::Object(change)) => {
            for (name, value) in change {
                merge(into.entry(name).or_insert(Value::Null), value);
            }
        }
        (into, change) => *into = change,
    }
}

fn cpu(amount: &str) -> Value {
    json!({ "containers": [{ "image": "web", "resources": { "requests": { "cpu": amount } } }] })
}

/// Schedules `pod` on `nodes`, with the pods in `placed` already assigned. The result is the name of a node,
/// or the message why there is none.
fn check(nodes: &[Arc<Node>], placed: &[(Arc<Pod>, &str)], pod: &Pod, expect: &str) {
    let mut snapshot = SchedulerSnapshot::default();

    for node in nodes {
        snapshot.put_node(Arc::clone(node));
    }

    for (pod, node) in placed {
        snapshot.place(Arc::clone(pod), node);
    }

    assert_eq!(result(pod, &snapshot), expect);
}

/// The name of a node, the victims of an eviction, or the message why there is none.
fn result(pod: &Pod, snapshot: &SchedulerSnapshot) -> String {
    result_with(&mut EquivalenceCache::default(), &Arc::default(), pod, snapshot)
}

fn result_with(
    equivalence_cache: &mut EquivalenceCache,
    profile: &Arc<SchedulerProfile>,
    pod: &Pod,
    snapshot: &SchedulerSnapshot,
) -> String {
    match schedule(
        pod,
        equivalence_cache.class(&Arc::new(pod.clone()), profile, snapshot),
        snapshot,
        None,
        0,
    ) {
        ScheduleResult::Node(assignment) => assignment.node,
        ScheduleResult::Wait => "waits".to_owned(),
        ScheduleResult::Unschedulable {
            preemption: PreemptionResult::Evict(victims),
            ..
        } => {
            let names: Vec<&str> = victims
                .pods
                .iter()
                .map(|pod| pod.metadata.name.as_str())
                .collect();

            format!("{}: -{}", victims.node, names.join(" -"))
        }
        ScheduleResult::Unschedulable { message, .. } | ScheduleResult::Failed(message) => message,
    }
}

/// The weighted scores of all nodes, by their names.
fn scores_with(
    equivalence_cache: &mut EquivalenceCache,
    profile: &Arc<SchedulerProfile>,
    pod: &Arc<Pod>,
    snapshot: &SchedulerSnapshot,
) -> Vec<i64> {
    let nodes: Vec<_> = snapshot.nodes().collect();

    SchedulingAttempt::new(pod, equivalence_cache.class(pod, profile, snapshot), snapshot)
        .unwrap()
        .score(&nodes)
}

/// A profile in which one plugin scores.
fn only(plugin: SchedulerPlugin) -> SchedulerProfile {
    SchedulerProfile {
        weights: [(plugin, 1)].into(),
        ..SchedulerProfile::default()
    }
}

#[test]
fn resources_must_suffice() {
    let plain = || json!({});

    check(
        &[],
        &[],
        &pod("w", plain()),
        "no nodes available to schedule pods",
    );

    check(&[node("a1", plain())], &[], &pod("w", cpu("3")), "a1");

    check(
        &[node("a1", plain())],
        &[(pod("x", cpu("2")), "a1")],
        &pod("w", cpu("3")),
        "0/1 nodes are available: 1 Insufficient cpu. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.",
    );

    check(
        &[
            node("a1", plain()),
            node("a2", json!({ "spec": { "unschedulable": true } })),
        ],
        &[],
        &pod("w", cpu("5")),
        "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) were unschedulable. no new claims to deallocate, preemption: 0/2 nodes are available: 2 Preemption is not helpful for scheduling.",
    );

    let three: Vec<(Arc<Pod>, &str)> = ["x", "y", "z"].map(|name| (pod(name, json!({})), "a1")).into();

    check(
        &[node("a1", plain())],
        &three,
        &pod("w", json!({ "preemptionPolicy": "Never" })),
        "0/1 nodes are available: 1 Too many pods. no new claims to deallocate, preemption: not eligible due to preemptionPolicy=Never.",
    );

    check(
        &[node("a1", plain()), node("a2", plain())],
        &[(pod("x", cpu("2")), "a1")],
        &pod("w", cpu("1")),
        "a2",
    );
}

#[test]
fn taints_selectors_and_ports() {
    let tainted = node(
        "a1",
        json!({ "spec": { "taints": [{ "key": "k", "value": "v", "effect": "NoSchedule" }] } }),
    );

    let tolerant = json!({ "tolerations": [{ "key": "k", "operator": "Exists" }] });

    check(
        &[Arc::clone(&tainted)],
        &[],
        &pod("w", json!({})),
        "0/1 nodes are available: 1 node(s) had untolerated taint(s). no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.",
    );

    check(&[tainted], &[], &pod("w", tolerant), "a1");

    let avoided = node(
        "a1",
        json!({ "spec": { "taints": [{ "key": "k", "effect": "PreferNoSchedule" }] } }),
    );

    check(&[avoided, node("a2", json!({}))], &[], &pod("w", json!({})), "a2");
    let zone = |zone: &str| json!({ "nodeSelector": { "zone": zone } });

    check(
        &[node("a1", json!({})), node("b1", json!({}))],
        &[],
        &pod("w", zone("b")),
        "b1",
    );

    check(
        &[node("a1", json!({}))],
        &[],
        &pod("w", zone("c")),
        "0/1 nodes are available: 1 node(s) didn't match Pod's node affinity/selector. no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.",
    );

    let port = |ip: &str| json!({ "containers": [{ "image": "web", "ports": [{ "hostPort": 80, "hostIP": ip, "protocol": "TCP" }] }] });

    check(
        &[node("a1", json!({}))],
        &[(pod("x", port("")), "a1")],
        &pod("w", port("10.0.0.1")),
        "0/1 nodes are available: 1 node(s) didn't have free ports for the requested pod ports. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.",
    );

    check(
        &[node("a1", json!({}))],
        &[(pod("x", port("10.0.0.2")), "a1")],
        &pod("w", port("10.0.0.1")),
        "a1",
    );
}

#[test]
fn node_affinity() {
    let required = |terms: Value| json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": terms } } } });

    let named = required(
        json!([{ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["a2"] }] }]),
    );

    check(
        &[node("a1", json!({})), node("a2", json!({}))],
        &[],
        &pod("w", named.clone()),
        "a2",
    );

    check(
        &[node("a1", json!({}))],
        &[],
        &pod("w", named),
        "0/1 nodes are available: 1 node(s) didn't satisfy plugin(s) [NodeAffinity]. no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.",
    );

    let preferred = json!({ "affinity": { "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [
        { "weight": 10, "preference": { "matchExpressions": [{ "key": "zone", "operator": "In", "values": ["b"] }] } },
    ] } } });

    check(
        &[node("a1", json!({})), node("b1", json!({}))],
        &[],
        &pod("w", preferred),
        "b1",
    );
}

#[test]
fn pod_affinity_and_topology_spread() {
    let rule = |kind: &str, app: &str, key: &str| {
        json!({ "affinity": { kind: { "requiredDuringSchedulingIgnoredDuringExecution": [
            { "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": key },
        ] } } })
    };

    let nodes = [
        node("a1", json!({})),
        node("a2", json!({})),
        node("b1", json!({})),
    ];

    let x = || (pod("x", json!({})), "b1");
    check(&nodes, &[x()], &pod("w", rule("podAffinity", "x", "zone")), "b1");

    // A pod that matches its own affinity may be the first one.
    check(
        &nodes[..1],
        &[],
        &pod("w", rule("podAffinity", "w", "zone")),
        "a1",
    );

    check(
        &nodes[..1],
        &[],
        &pod("w", rule("podAffinity", "x", "zone")),
        "0/1 nodes are available: 1 node(s) didn't match pod affinity rules. no new claims to deallocate, preemption: 0/1 nodes are available: 1 Preemption is not helpful for scheduling.",
    );

    check(
        &nodes[2..],
        &[x()],
        &pod("w", rule("podAntiAffinity", "x", "zone")),
        "0/1 nodes are available: 1 node(s) didn't match pod anti-affinity rules. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.",
    );

    check(
        &nodes[2..],
        &[(pod("x", rule("podAntiAffinity", "w", "zone")), "b1")],
        &pod("w", json!({})),
        "0/1 nodes are available: 1 node(s) didn't satisfy existing pods anti-affinity rules. no new claims to deallocate, preemption: 0/1 nodes are available: 1 No preemption victims found for incoming pod.",
    );

    let spread = json!({ "topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": { "matchLabels": { "app": "w" } },
    }] });

    check(
        &nodes,
        &[(pod("w1", json!({})), "a1")],
        &pod("w2", spread.clone()),
        "b1",
    );

    check(
        &[
            node("a1", json!({})),
            node("b1", json!({ "status": { "allocatable": { "cpu": "0" } } })),
        ],
        &[(pod("w1", json!({})), "a1")],
        &pod("w2", {
            let mut spec = spread;
            merge(&mut spec, cpu("1"));
            spec
        }),
        "0/2 nodes are available: 1 Insufficient cpu, 1 node(s) didn't match pod topology spread constraints. no new claims to deallocate, preemption: 0/2 nodes are available: 1 No preemption victims found for incoming pod, 1 Preemption is not helpful for scheduling.",
    );
}

/// A pod with a priority that requests a number of cores.
fn ranked(name: &str, priority: i32, cores: i64) -> Arc<Pod> {
    let mut spec = cpu(&cores.to_string());
    merge(&mut spec, json!({ "priority": priority }));
    pod(name, spec)
}

#[test]
fn the_fewest_and_least_important_pods_make_room() {
    let nodes = [node("a1", json!({})), node("b1", json!({}))];

    let placed = [
        (ranked("x", 5, 2), "a1"),
        (ranked("y", 1, 2), "a1"),
        (ranked("z", 5, 4), "b1"),
    ];

    check(&nodes, &placed, &ranked("w", 9, 2), "a1: -y");
    check(&nodes, &placed, &ranked("w", 9, 4), "b1: -z");
    check(&nodes, &placed, &ranked("w", 3, 2), "a1: -y");

    check(
        &nodes,
        &placed,
        &ranked("w", 3, 4),
        "0/2 nodes are available: 2 Insufficient cpu. no new claims to deallocate, preemption: 0/2 nodes are available: 1 Insufficient cpu, 1 No preemption victims found for incoming pod.",
    );
}

#[test]
fn disruption_budgets_are_respected_if_possible() {
    let mut snapshot = SchedulerSnapshot::default();

    for name in ["a1", "b1"] {
        snapshot.put_node(node(name, json!({})));
    }

    snapshot.place(ranked("x", 0, 4), "a1");
    snapshot.place(ranked("y", 1, 4), "b1");

    let budget = json!({
        "metadata": { "name": "x", "namespace": "a" },
        "spec": { "selector": { "matchLabels": { "app": "x" } } },
        "status": { "disruptionsAllowed": 0 },
    });

    snapshot.set_budget(
        controller_runtime::ObjectKey::new("a", "x"),
        Some(json_tree::from_value(budget).unwrap()),
    );

    assert_eq!(result(&ranked("w", 9, 1), &snapshot), "b1: -y");
    snapshot.remove_node("b1");
    assert_eq!(result(&ranked("w", 9, 1), &snapshot), "a1: -x");
}

#[test]
fn room_is_kept_for_a_nominated_pod() {
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(node("a1", json!({})));
    let waiting = ranked("w", 9, 4);
    snapshot.nominate(&waiting, "a1");
    assert_eq!(result(&waiting, &snapshot), "a1");

    assert!(
        result(&ranked("x", 5, 1), &snapshot).starts_with("0/1 nodes are available: 1 Insufficient cpu.")
    );

    assert_eq!(result(&ranked("x", 10, 1), &snapshot), "a1");
    snapshot.nominate(&waiting, "");
    assert_eq!(result(&ranked("x", 5, 1), &snapshot), "a1");
}

#[test]
fn preferences_for_pods_and_domains() {
    let nodes = [
        node("a1", json!({})),
        node("a2", json!({})),
        node("b1", json!({})),
    ];

    let rule = |kind: &str| {
        json!({ "affinity": { kind: { "preferredDuringSchedulingIgnoredDuringExecution": [
            { "weight": 50, "podAffinityTerm": {
                "labelSelector": { "matchLabels": { "app": "x" } }, "topologyKey": "zone",
            } },
        ] } } })
    };

    let x = || [(pod("x", json!({})), "b1")];
    check(&nodes, &x(), &pod("w", rule("podAffinity")), "b1");
    check(&nodes, &x(), &pod("w", rule("podAntiAffinity")), "a1");

    let soft = json!({ "topologySpreadConstraints": [{
        "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": { "matchLabels": { "app": "w" } },
    }] });

    let placed = [(pod("w1", json!({})), "a1"), (pod("w2", json!({})), "a2")];
    check(&nodes, &placed, &pod("w3", soft), "b1");
}

#[test]
fn affinity_selects_namespaces_by_their_labels() {
    let mut snapshot = SchedulerSnapshot::default();

    for name in ["a1", "b1"] {
        snapshot.put_node(node(name, json!({})));
    }

    let mut other = Pod::clone(&pod("x", json!({})));
    other.metadata.namespace = "far".to_owned();
    snapshot.place(Arc::new(other), "b1");

    let rule = json!({ "affinity": { "podAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": [{
        "labelSelector": { "matchLabels": { "app": "x" } },
        "namespaceSelector": { "matchLabels": { "team": "t" } },
        "topologyKey": "zone",
    }] } } });

    let waiting = pod("w", rule);
    assert!(result(&waiting, &snapshot).contains("2 node(s) didn't match pod affinity rules"));
    snapshot.set_namespace("far", Some([("team".to_owned(), "t".to_owned())].into()));
    assert_eq!(result(&waiting, &snapshot), "b1");
}

#[test]
fn claims_choose_the_node_of_their_volume() {
    let mut snapshot = SchedulerSnapshot::default();

    for name in ["a1", "b1"] {
        snapshot.put_node(node(
            name,
            json!({ "status": { "allocatable": { "ephemeral-storage": "10Gi" } } }),
        ));
    }

    let waiting = pod(
        "w",
        json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "c" } }] }),
    );

    assert_eq!(
        result(&waiting, &snapshot),
        "0/2 nodes are available: persistentvolumeclaim \"c\" not found. not found"
    );

    let key = |name: &str| controller_runtime::ObjectKey::new("", name);
    let object = |tree: Value| Arc::new(json_tree::from_value(tree).unwrap());

    let claim = |size: &str| {
        object(json!({
            "metadata": { "name": "c", "namespace": "a", "uid": "u" },
            "spec": {
                "storageClassName": "s", "accessModes": ["ReadWriteOnce"],
                "resources": { "requests": { "storage": size } },
            },
        }))
    };

    let storage = &mut snapshot.storage;

    storage
        .claims
        .insert(controller_runtime::ObjectKey::new("a", "c"), claim("1Gi"));

    let class = |provisioner: &str| {
        object(json!({
            "metadata": { "name": "s" },
            "provisioner": provisioner,
            "volumeBindingMode": "WaitForFirstConsumer",
        }))
    };

    storage
        .classes
        .insert(key("s"), class("kubernetes.io/no-provisioner"));

    let in_b = json!({ "key": "zone", "operator": "In", "values": ["b"] });

    let volume = object(json!({
        "metadata": { "name": "v" },
        "spec": {
            "storageClassName": "s", "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "2Gi" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [in_b] }] } },
        },
        "status": { "phase": "Available" },
    }));

    storage.volumes.insert(key("v"), volume);
    assert_eq!(result(&waiting, &snapshot), "b1");
    snapshot.storage.volumes.clear();

    assert!(
        result(&waiting, &snapshot).contains("2 node(s) didn't find available persistent volumes to bind")
    );

    snapshot
        .storage
        .classes
        .insert(key("s"), class(api_objects::directories::PROVISIONER));

    assert_eq!(result(&waiting, &snapshot), "a1");

    snapshot
        .storage
        .claims
        .insert(controller_runtime::ObjectKey::new("a", "c"), claim("11Gi"));

    assert!(result(&waiting, &snapshot).contains("2 node(s) did not have enough free storage"));
}

/// The sum of the containers overflowed, so that the pod fitted everywhere and freed the room of others.
#[test]
fn huge_requests_do_not_overflow() {
    let container = json!({ "image": "web", "resources": { "requests": { "memory": "5E", "cpu": "5E" } } });
    let huge = pod("h", json!({ "containers": [container, container] }));
    let nodes = [node("a1", json!({}))];
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(Arc::clone(&nodes[0]));
    assert!(result(&huge, &snapshot).contains("1 Insufficient cpu, 1 Insufficient memory"));
    snapshot.place(huge, "a1");
    assert!(result(&pod("w", cpu("1")), &snapshot).contains("1 Insufficient cpu"));
}
