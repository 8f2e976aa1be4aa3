//! What claims, volumes and disks say against the nodes a1 and b1.

use api_objects::datasets::{self, LOCK, SPACE};
use api_objects::directories::{HOSTNAME, PROVISIONER};
use api_objects::provisioning::{self, SELECTED_NODE};
use controller_runtime::ObjectKey;

use super::*;
use crate::scheduler::storage::StorageObject;

fn object(mut tree: Value, change: Value) -> Arc<StorageObject> {
    merge(&mut tree, change);
    Arc::new(json_tree::from_value(tree).unwrap())
}

/// Two nodes, and the class `s` of the driver `d`, which binds late.
fn cluster(class: Value) -> SchedulerSnapshot {
    let mut snapshot = SchedulerSnapshot::default();

    for name in ["a1", "b1"] {
        let labels = json!({ "topology.kubernetes.io/zone": &name[..1] });
        snapshot.put_node(node(name, json!({ "metadata": { "labels": labels } })));
    }

    let late = json!({ "metadata": { "name": "s" }, "provisioner": "d", "volumeBindingMode": "WaitForFirstConsumer" });

    snapshot
        .storage
        .classes
        .insert(ObjectKey::new("", "s"), object(late, class));

    snapshot
}

fn add_volume(snapshot: &mut SchedulerSnapshot, name: &str, change: Value) {
    let volume = json!({
        "metadata": { "name": name },
        "spec": { "storageClassName": "s", "capacity": { "storage": "1Gi" }, "csi": { "driver": "d", "volumeHandle": name } },
        "status": { "phase": "Available" },
    });

    snapshot
        .storage
        .volumes
        .insert(ObjectKey::new("", name), object(volume, change));
}

fn add_claim(snapshot: &mut SchedulerSnapshot, name: &str, change: Value) {
    let claim = json!({
        "metadata": { "name": name, "namespace": "a", "uid": name },
        "spec": { "storageClassName": "s", "resources": { "requests": { "storage": "1Gi" } } },
    });

    snapshot
        .storage
        .claims
        .insert(ObjectKey::new("a", name), object(claim, change));
}

fn bound_to(volume: &str) -> Value {
    json!({ "metadata": { "annotations": { "pv.kubernetes.io/bind-completed": "yes" } }, "spec": { "volumeName": volume } })
}

fn using(name: &str, claims: &[&str]) -> Arc<Pod> {
    let volumes: Vec<Value> = claims
        .iter()
        .map(|claim| json!({ "persistentVolumeClaim": { "claimName": claim } }))
        .collect();

    pod(name, json!({ "volumes": volumes }))
}

/// A volume that only the node b1 can use.
fn on_b1() -> Value {
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": ["b1"] }] });
    json!({ "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } } })
}

#[track_caller]
fn expect(snapshot: &SchedulerSnapshot, pod: &Pod, expected: &str) {
    let result = result(pod, snapshot);
    assert!(result.contains(expected), "{result}");
}

#[test]
fn a_bound_volume_allows_the_nodes_of_its_affinity_and_its_zones() {
    let labeled = |key: &str, zones: &str| json!({ "metadata": { "labels": { key: zones } } });

    for (volume, expected) in [
        (on_b1(), "b1"),
        (labeled("topology.kubernetes.io/zone", "c__b"), "b1"),
        (labeled("failure-domain.beta.kubernetes.io/zone", "b"), "b1"),
        (
            labeled("topology.kubernetes.io/region", "r"),
            "2 node(s) had no available volume zone",
        ),
    ] {
        let mut snapshot = cluster(json!({}));
        add_volume(&mut snapshot, "v", volume);
        add_claim(&mut snapshot, "c", bound_to("v"));
        expect(&snapshot, &using("w", &["c"]), expected);
    }
}

#[test]
fn a_claim_that_is_lost_deleted_or_of_another_pod_allows_no_node() {
    let mut snapshot = cluster(json!({}));

    for (claim, expected) in [
        (
            bound_to("gone"),
            "2 node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)",
        ),
        (
            json!({ "status": { "phase": "Lost" } }),
            "bound to non-existent persistentvolume",
        ),
        (
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
            "is being deleted",
        ),
        (json!({ "spec": { "volumeName": "v" } }), "unbound immediate"),
    ] {
        add_claim(&mut snapshot, "c", claim);
        expect(&snapshot, &using("w", &["c"]), expected);
    }

    let ephemeral = pod("w", json!({ "volumes": [{ "name": "v", "ephemeral": {} }] }));
    expect(&snapshot, &ephemeral, "waiting for ephemeral volume controller");
    add_claim(&mut snapshot, "w-v", json!({}));
    expect(&snapshot, &ephemeral, "was not created for pod");
}

#[test]
fn each_claim_gets_one_volume_and_each_volume_one_claim() {
    let mut snapshot = cluster(json!({ "provisioner": "kubernetes.io/no-provisioner" }));

    ["c", "d"]
        .into_iter()
        .for_each(|name| add_claim(&mut snapshot, name, json!({})));

    add_volume(&mut snapshot, "free", json!({}));
    expect(&snapshot, &using("w", &["c", "c"]), "a1");

    expect(
        &snapshot,
        &using("w", &["c", "d"]),
        "2 node(s) didn't find available persistent volumes",
    );

    let mut promised = on_b1();
    promised["spec"]["claimRef"] = json!({ "namespace": "a", "name": "c" });
    add_volume(&mut snapshot, "promised", promised);
    expect(&snapshot, &using("w", &["c"]), "b1");
}

#[test]
fn a_new_volume_needs_an_allowed_topology_and_capacity() {
    let in_b = json!([{ "matchLabelExpressions": [{ "key": "zone", "values": ["b"] }] }]);
    let mut snapshot = cluster(json!({ "allowedTopologies": in_b }));

    ["c", "d"]
        .into_iter()
        .for_each(|name| add_claim(&mut snapshot, name, json!({})));

    let both = using("w", &["c", "d"]);
    expect(&snapshot, &both, "b1");
    add_volume(&mut snapshot, "free", json!({}));
    let key = ObjectKey::new("", "d");

    snapshot.storage.drivers.insert(
        key.clone(),
        object(json!({ "spec": { "storageCapacity": true } }), json!({})),
    );

    for (capacity, expected) in [
        (
            json!({ "capacity": "1Mi" }),
            "1 node(s) did not have enough free storage",
        ),
        (
            json!({ "capacity": "9Gi", "maximumVolumeSize": "1Mi" }),
            "1 node(s) did not have enough free storage",
        ),
        (
            json!({ "capacity": "9Gi", "nodeTopology": null }),
            "1 node(s) did not have enough free storage",
        ),
        (json!({ "capacity": "9Gi" }), "b1"),
    ] {
        let everywhere = json!({ "storageClassName": "s", "nodeTopology": {} });

        snapshot
            .storage
            .capacities
            .insert(key.clone(), object(everywhere, capacity));

        expect(&snapshot, &both, expected);
    }
}

#[test]
fn only_further_volumes_count_against_the_limit_of_a_driver() {
    let mut snapshot = cluster(json!({}));
    snapshot.remove_node("b1");
    let drivers = json!({ "spec": { "drivers": [{ "name": "d", "allocatable": { "count": 1 } }] } });

    snapshot
        .storage
        .set_limits("a1".to_owned(), Some(&object(drivers, json!({}))));

    for name in ["c", "d"] {
        add_volume(&mut snapshot, name, json!({ "status": { "phase": "Bound" } }));
        add_claim(&mut snapshot, name, bound_to(name));
    }

    add_claim(&mut snapshot, "new", json!({}));
    snapshot.place(using("x", &["c", "d"]), "a1");
    expect(&snapshot, &using("w", &["c"]), "a1");

    expect(
        &snapshot,
        &using("w", &["new"]),
        "1 node(s) exceed max volume count",
    );
}

#[test]
fn the_user_of_an_exclusive_claim_is_evicted_for_a_more_important_pod() {
    let mut snapshot = cluster(json!({}));
    let mut claim = bound_to("v");
    claim["spec"]["accessModes"] = json!(["ReadWriteOncePod"]);
    add_volume(&mut snapshot, "v", json!({}));
    add_claim(&mut snapshot, "c", claim);
    snapshot.place(using("x", &["c"]), "b1");
    let mut important = Pod::clone(&using("w", &["c"]));
    important.spec.priority = 9;
    expect(&snapshot, &important, "b1: -x");
}

#[test]
fn only_readers_share_a_disk_on_a_node() {
    let iscsi = |lun: i32, reads: bool| json!({ "iscsi": { "iqn": "q", "lun": lun, "readOnly": reads } });
    let rbd = |monitor: &str| json!({ "rbd": { "image": "i", "pool": "p", "monitors": [monitor, "m"] } });
    let ebs = json!({ "awsElasticBlockStore": { "volumeID": "q", "readOnly": true } });
    let gce = |name: &str| json!({ "gcePersistentDisk": { "pdName": name } });

    for (first, second, conflicts) in [
        (iscsi(0, false), iscsi(0, true), true),
        (iscsi(0, true), iscsi(0, true), false),
        (iscsi(0, false), iscsi(1, false), false),
        (iscsi(0, false), gce("q"), false),
        (gce("q"), gce("q"), true),
        (gce("q"), gce("r"), false),
        (rbd("a"), rbd("b"), true),
        (ebs.clone(), ebs, true),
    ] {
        let mut snapshot = cluster(json!({}));
        snapshot.remove_node("b1");
        snapshot.place(pod("x", json!({ "volumes": [first] })), "a1");

        let expected = if conflicts {
            "1 node(s) had no available disk"
        } else {
            "a1"
        };

        expect(&snapshot, &pod("w", json!({ "volumes": [second] })), expected);
    }
}

#[test]
fn a_node_without_zone_labels_accepts_the_volumes_of_every_zone() {
    let mut snapshot = cluster(json!({}));
    snapshot.put_node(node("c1", json!({})));

    add_volume(
        &mut snapshot,
        "v",
        json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": "z" } } }),
    );

    add_claim(&mut snapshot, "c", bound_to("v"));
    assert_eq!(result(&using("w", &["c"]), &snapshot), "c1");
}

/// Both claims would take the smaller volume.
#[test]
fn the_smallest_claim_chooses_first_and_its_volume_is_kept_from_other_pods() {
    let mut snapshot = cluster(json!({ "provisioner": "kubernetes.io/no-provisioner" }));

    add_claim(
        &mut snapshot,
        "large",
        json!({ "spec": { "resources": { "requests": { "storage": "2Gi" } } } }),
    );

    ["small", "other"]
        .into_iter()
        .for_each(|name| add_claim(&mut snapshot, name, json!({})));

    for (name, size) in [("two", "2Gi"), ("three", "3Gi")] {
        add_volume(
            &mut snapshot,
            name,
            json!({ "spec": { "capacity": { "storage": size } } }),
        );
    }

    let both = using("w", &["large", "small"]);

    let decision = schedule(
        &both,
        EquivalenceCache::default().class(&both, &Arc::default(), &snapshot),
        &snapshot,
        None,
        0,
    );

    let ScheduleResult::Node(assignment) = decision else {
        panic!("{decision:?}")
    };

    let pairs = assignment.volumes.iter().map(|one| {
        (
            one.claim.metadata.name.as_str(),
            one.volume.as_ref().unwrap().metadata.name.as_str(),
        )
    });

    assert_eq!(pairs.collect::<Vec<_>>(), [("small", "two"), ("large", "three")]);
    snapshot.storage.reserve(&assignment.volumes);

    expect(
        &snapshot,
        &using("x", &["other"]),
        "2 node(s) didn't find available persistent volumes",
    );

    snapshot.storage.release(&assignment.volumes);
    expect(&snapshot, &using("x", &["other"]), "a1");
}

#[test]
fn a_claim_whose_volume_is_not_known_counts_for_the_driver_of_its_class() {
    let mut snapshot = cluster(json!({}));
    snapshot.remove_node("b1");
    let drivers = json!({ "spec": { "drivers": [{ "name": "d", "allocatable": { "count": 1 } }] } });

    snapshot
        .storage
        .set_limits("a1".to_owned(), Some(&object(drivers, json!({}))));

    add_claim(&mut snapshot, "c", bound_to("unknown"));
    add_claim(&mut snapshot, "new", json!({}));
    expect(&snapshot, &using("w", &["new"]), "a1");
    snapshot.place(using("x", &["c"]), "a1");

    expect(
        &snapshot,
        &using("w", &["new"]),
        "1 node(s) exceed max volume count",
    );
}

/// A node with room for this many gibibytes of built-in volumes.
fn with_space(name: &str, gibibytes: u64, spec: Value) -> Arc<Node> {
    let space = json!({ "bytes": gibibytes << 30, "hasImages": true }).to_string();

    node(
        name,
        json!({ "metadata": { "labels": { HOSTNAME: name }, "annotations": { SPACE: space } }, "spec": spec }),
    )
}

/// The nodes have room for 3Gi and 1Gi, and a1 has the volume pvc-old of the claim `old`, which takes 1Gi.
fn built_in() -> SchedulerSnapshot {
    let mut snapshot = cluster(json!({ "provisioner": PROVISIONER }));

    [("a1", 3), ("b1", 1)]
        .into_iter()
        .for_each(|(name, room)| snapshot.put_node(with_space(name, room, json!({}))));

    add_claim(&mut snapshot, "old", bound_to("pvc-old"));
    provide(&mut snapshot, "old", "a1", json!({}));
    snapshot
}

fn provide(snapshot: &mut SchedulerSnapshot, claim: &str, host: &str, change: Value) {
    let claim = &snapshot.storage.claims[&ObjectKey::new("a", claim)].tree;

    let volume = object(
        provisioning::volume(claim, &json!({}), host, Some(datasets::FIRST)),
        change,
    );

    snapshot.storage.volumes.insert(volume.metadata.key(), volume);
}

#[test]
fn the_room_of_a_node_counts_each_volume_once_from_the_choice_of_the_node() {
    let mut snapshot = built_in();
    let large = json!({ "spec": { "resources": { "requests": { "storage": "2Gi" } } } });

    ["c", "d"]
        .into_iter()
        .for_each(|name| add_claim(&mut snapshot, name, large.clone()));

    let first = using("w", &["c"]);
    let second = using("x", &["d"]);

    let check = |snapshot: &SchedulerSnapshot| {
        assert_eq!(result(&first, snapshot), "a1");
        expect(snapshot, &second, "2 node(s) did not have enough free storage");

        expect(
            snapshot,
            &second,
            "The new volumes need 2Gi, and the most room is 1Gi, on b1",
        );
    };

    let decision = schedule(
        &first,
        EquivalenceCache::default().class(&first, &Arc::default(), &snapshot),
        &snapshot,
        None,
        0,
    );

    let ScheduleResult::Node(assignment) = decision else {
        panic!("{decision:?}")
    };

    snapshot.storage.reserve(&assignment.volumes);
    check(&snapshot);
    snapshot.storage.release(&assignment.volumes);
    assert_eq!(result(&second, &snapshot), "a1");
    let mut selected = large;
    selected["metadata"] = json!({ "annotations": { SELECTED_NODE: "a1" } });
    add_claim(&mut snapshot, "c", selected);
    check(&snapshot);
    provide(&mut snapshot, "c", "a1", json!({}));
    check(&snapshot);
}

#[test]
fn a_pod_waits_for_a_locked_volume_and_follows_it() {
    let mut snapshot = built_in();
    let pod = using("w", &["old"]);
    snapshot.put_node(with_space("a1", 3, json!({ "unschedulable": true })));

    expect(
        &snapshot,
        &pod,
        "1 node(s) didn't match PersistentVolume's node affinity, 1 node(s) were unschedulable.",
    );

    expect(
        &snapshot,
        &pod,
        "cordoned node a1; uncordon it, or run: kontiki volume move --from-node a1",
    );

    provide(
        &mut snapshot,
        "old",
        "b1",
        json!({ "metadata": { "annotations": { LOCK: "ab12" } } }),
    );

    expect(
        &snapshot,
        &pod,
        "The operation ab12 has locked the volume of the claim old",
    );

    provide(&mut snapshot, "old", "b1", json!({}));
    assert_eq!(result(&pod, &snapshot), "b1");
}

#[test]
fn the_search_for_hundreds_of_volumes_has_a_limit() {
    let mut snapshot = cluster(json!({}));
    let names: Vec<_> = (0..3000).map(|number| number.to_string()).collect();

    names
        .iter()
        .for_each(|name| add_claim(&mut snapshot, name, json!({})));

    names[..500]
        .iter()
        .for_each(|name| add_volume(&mut snapshot, name, json!({})));

    // The first exceeds the limit before the volumes are searched, the second on a node.
    for (count, is_refused) in [(3000, true), (450, true), (30, false)] {
        let claims: Vec<_> = names[..count].iter().map(String::as_str).collect();
        let result = result(&using("w", &claims), &snapshot);

        assert_eq!(
            result.starts_with("the pod needs more than"),
            is_refused,
            "{count}: {result}"
        );

        assert_eq!(snapshot.node(&result).is_none(), is_refused, "{count}: {result}");
    }
}

#[test]
fn a_driver_can_keep_its_pods_from_nodes_on_which_it_has_not_registered() {
    let mut snapshot = cluster(json!({}));
    add_claim(&mut snapshot, "c", json!({}));
    let pod = using("w", &["c"]);

    for (is_required, expected) in [
        (false, "a1"),
        (true, "2 d CSI driver is not installed on the node"),
    ] {
        let driver = json!({ "spec": { "preventPodSchedulingIfMissing": is_required } });

        snapshot
            .storage
            .drivers
            .insert(ObjectKey::new("", "d"), object(driver, json!({})));

        expect(&snapshot, &pod, expected);
    }

    for (node, driver) in [("a1", "other"), ("b1", "d")] {
        let drivers = object(json!({ "spec": { "drivers": [{ "name": driver }] } }), json!({}));
        snapshot.storage.set_limits(node.to_owned(), Some(&drivers));
    }

    assert_eq!(result(&pod, &snapshot), "b1");
}

/// The node of a pod with the claim `c`, without the gate StorageCapacityScoring and with it.
fn without_and_with_scores(snapshot: &SchedulerSnapshot) -> [String; 2] {
    let pod = using("w", &["c"]);

    [kinds::FeatureGates::default(), kinds::FeatureGates::ALL].map(|gates| {
        let profile = &crate::scheduler::SchedulerConfig::default()
            .with_gates(gates)
            .profiles[0];

        match schedule(
            &pod,
            EquivalenceCache::default().class(&pod, profile, snapshot),
            snapshot,
            None,
            0,
        ) {
            ScheduleResult::Node(assignment) => assignment.node,
            other => panic!("{other:?}"),
        }
    })
}

#[test]
fn the_node_with_the_most_free_storage_is_preferred_with_the_gate() {
    let mut snapshot = cluster(json!({}));
    add_claim(&mut snapshot, "c", json!({}));
    let driver = object(json!({ "spec": { "storageCapacity": true } }), json!({}));
    snapshot.storage.drivers.insert(ObjectKey::new("", "d"), driver);

    for (zone, free) in [("a", "2Gi"), ("b", "9Gi")] {
        let capacity = json!({ "storageClassName": "s", "capacity": free, "nodeTopology": { "matchLabels": { "zone": zone } } });

        snapshot
            .storage
            .capacities
            .insert(ObjectKey::new("", zone), object(capacity, json!({})));
    }

    assert_eq!(without_and_with_scores(&snapshot), ["a1", "b1"]);

    // An existing volume counts by its size, instead of the pool of its node.
    let mut exact = on_b1();
    exact["spec"]["capacity"] = json!({ "storage": "1Gi" });
    add_volume(&mut snapshot, "exact", exact);
    assert_eq!(without_and_with_scores(&snapshot), ["a1", "a1"]);

    let mut snapshot = built_in();
    add_claim(&mut snapshot, "c", json!({}));
    snapshot.put_node(with_space("b1", 30, json!({})));
    assert_eq!(without_and_with_scores(&snapshot), ["a1", "b1"]);
}
