//! Decisions about the cluster of `fixtures`. The model test covers the steps of an attempt.

mod sizes;
mod undo;

use std::time::Duration;

use api_objects::datasets::{Dataset, LOCK, RECOVER, SPACE};
use api_objects::provisioning::{RECOVERS, SELECTED_NODE};
use api_objects::tree::set;
use api_objects::volume_backups::STATUS;
use command::failure::{Failure, FailureCode};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use volume_data::volume_commands::CommandProgress;

use super::attempt::{AttemptAction, TransferStatus};
use super::nodes::OUT_OF_SERVICE;
use super::{admission, attempt, automatic, cleanup, volumes};
use crate::context::{MemberServer, SchedulerFilters};
use crate::operations::fixtures::{self, SHOP};
use crate::operations::objects::{
    CLAIMS, CLASSES, CONFIG_MAPS, InMemoryObjects, NODES, ObjectLookup, PODS, VOLUMES, WriteEffect,
};
use crate::operations::record::{
    ClusterRestore, DataOrigin, OperationKind, OperationPhase, OperationRecord, OperationRequest,
    StoredOperation,
};
use crate::operations::restored::{self, RestoredClusterMarker, VolumeRestore};

const NOW: Timestamp = Timestamp::constant(100, 0);

/// The pod `set` runs on `m` with the claims `a` and `b`. Each change is `RESOURCE/NAME` with fields to merge, or null.
fn cluster(changes: &Value) -> InMemoryObjects {
    fn merge(object: &mut Value, change: &Value) {
        match change.as_object() {
            Some(fields) => fields
                .iter()
                .for_each(|(key, value)| merge(&mut object[key.as_str()], value)),
            None => *object = change.clone(),
        }
    }

    let mut objects = fixtures::cluster();
    let mut pod = fixtures::pod("set", &["a", "b"]);
    set(&mut pod, "spec.nodeName", "m");
    objects.insert(PODS, pod);
    objects.insert(CLAIMS, fixtures::claim("new"));

    for (path, change) in changes.as_object().into_iter().flatten() {
        let (resource, name) = path.split_once('/').unwrap();

        let key = objects
            .0
            .keys()
            .find(|key| key.resource.starts_with(resource) && *key.name == *name)
            .unwrap()
            .clone();

        match change.is_null() {
            true => drop(objects.0.remove(&key)),
            false => merge(objects.0.get_mut(&key).unwrap(), change),
        }
    }

    objects
}

/// A request for the claim `a`, unless it names others. The only server offers a backup of `a` and of `new`.
fn operation(id: &str, mut request: Value) -> StoredOperation {
    request["namespace"] = SHOP.into();
    api_objects::tree::set_default(&mut request, "claims", json!([{"name": "a"}]));
    let snapshots = json!({"a": ["s", NOW], "new": ["s", NOW]});

    api_objects::tree::set_default(
        &mut request,
        "offers",
        json!({"1": {"destination": "s3://b", "snapshots": snapshots}}),
    );

    StoredOperation::of(
        json_tree::from_value::<OperationRecord>(request)
            .unwrap()
            .config_map(id),
    )
    .unwrap()
}

fn admit(
    objects: &InMemoryObjects,
    request: &Value,
    operations: &[StoredOperation],
) -> Option<OperationRecord> {
    let servers = &[MemberServer {
        id: "1".to_owned(),
        is_live: true,
        ..MemberServer::default()
    }];

    let now = NOW;
    let own = "1";
    let unchanged = Duration::ZERO;

    // The scheduler rejects the nodes that are marked so, and those to which another pod is on its way.
    let filters: &SchedulerFilters<'_> = &|_, arriving| {
        let marked = objects
            .list(NODES, "", "")
            .into_iter()
            .filter(|node| node["rejected"] == true);

        let names = marked.map(|node| node["metadata"]["name"].as_str().unwrap().to_owned());

        names
            .chain(arriving.values().cloned())
            .map(|name| (name, "no CPU".to_owned()))
            .collect()
    };

    let inputs = admission::AdmissionInputs {
        now,
        own,
        servers,
        operations,
        dataset_id: "c",
        unchanged,
        filters,
        host_answers: &|address| Some(address.ip().to_string() == "192.0.2.1"),
    };

    admission::next(objects, &operation("x", request.clone()), &inputs)
}

/// Checks a part of the result: the phase, the node to which each claim goes, the skipped claims, and the message.
#[track_caller]
fn check(request: &Value, changes: Value, expected: &str) {
    let record = admit(&cluster(&changes), request, &[]).expect("a decision");

    let copies = record
        .claims
        .iter()
        .filter_map(|claim| Some(format!(" {} to {}", claim.name, claim.to.as_ref()?.node)));

    let found = format!(
        "{:?}{} skipping {:?} {}",
        record.phase,
        copies.collect::<Vec<_>>().join(" and"),
        record.skipped(),
        record.message
    );

    assert!(found.contains(expected), "{found}");
}

fn ready(status: &str) -> Value {
    json!({"status": {"conditions": [{"type": "Ready", "status": status}]}})
}

fn room(gibibytes: u64) -> Value {
    json!({"metadata": {"annotations": {SPACE: json!({"bytes": gibibytes << 30, "hasImages": true}).to_string()}}})
}

#[test]
fn a_move_takes_all_volumes_of_a_pod_to_a_node_where_it_can_run() {
    let request = &json!({"kind": "move"});
    let taint = json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": "NoSchedule"}]}});
    let tolerant = json!({"spec": {"tolerations": [{"key": "k", "operator": "Exists"}]}});
    let pinned = json!({"metadata": {"managedFields": [{"fieldsV1": {"f:spec": {"f:nodeName": {}}}}]}});
    let mirror = json!({"metadata": {"annotations": {"kubernetes.io/config.mirror": "x"}}});
    check(request, json!({}), "Copying a to n and b to n");

    check(
        request,
        json!({"pods/set": {"status": {"phase": "Succeeded"}}}),
        "Copying a to n skipping []",
    );

    check(
        request,
        json!({"nodes/n": taint, "pods/set": tolerant}),
        "Copying a to n and b to n",
    );

    for (changes, reason) in [
        (json!({"nodes/n": null}), "the cluster has no other node"),
        (json!({"nodes/n": ready("Unknown")}), "n: it is not Ready"),
        (
            json!({"nodes/n": {"spec": {"unschedulable": true}}}),
            "n: it is cordoned",
        ),
        (
            json!({"nodes/n": room(1)}),
            "it has room for 1024Mi, not for 2048Mi",
        ),
        (
            json!({"nodes/n": {"metadata": {"annotations": null}}}),
            "its agent is too old",
        ),
        (json!({"nodes/n": taint}), "does not tolerate its taint k"),
        (
            json!({"pods/set": {"spec": {"nodeSelector": {"disk": "fast"}}}}),
            "selector or affinity of the pod set",
        ),
        (json!({"pods/set": pinned}), "the pod set has the nodeName m"),
        (json!({"pods/set": mirror}), "it is a static pod"),
        (json!({"nodes/m": ready("Unknown")}), "the node m is not Ready"),
        (
            json!({"persistentvolumeclaims/a": {"metadata": {"ownerReferences": [{"kind": "Pod"}]}}}),
            "ephemeral",
        ),
        (json!({"persistentvolumeclaims/a": null}), "no such claim: shop/a"),
        (
            json!({"persistentvolumes/pvc-a": {"spec": {"local": null}}}),
            "has no built-in volume",
        ),
        (
            json!({"persistentvolumes/pvc-a": {"spec": {"claimRef": {"uid": "other"}}}}),
            "no longer belongs",
        ),
    ] {
        check(request, changes.clone(), "Failed skipping []");
        check(request, changes, reason);
    }
}

#[test]
fn the_scheduler_can_refuse_only_a_move_without_a_chosen_node() {
    let rejected = json!({"nodes/n": {"rejected": true}});

    check(
        &json!({"kind": "move"}),
        rejected.clone(),
        "Failed skipping [] no node can take shop/a, shop/b: n: no CPU",
    );

    let forced = admit(&cluster(&rejected), &json!({"kind": "move", "to": "n"}), &[]).unwrap();

    assert_eq!(
        forced.warnings,
        ["the pods may stay Pending on the node n: no CPU"]
    );

    let lost = json!({"nodes/n": {"rejected": true}, "nodes/m": ready("Unknown")});
    check(&json!({"kind": "recover", "lost": "m"}), lost, "Copying a to n");

    let mut objects = cluster(&json!({}));
    objects.insert(NODES, fixtures::node("o"));
    objects.insert(PODS, fixtures::pod("peer", &["z"]));

    for (taken, free) in [("n", "o"), ("o", "n")] {
        let claims = json!([{"name": "z", "to": {"node": taken, "host": taken}}]);
        let other = operation("y", json!({"kind": "move", "phase": "copying", "claims": claims}));
        let record = admit(&objects, &json!({"kind": "move"}), &[other]).unwrap();
        assert_eq!(record.claims[0].to.as_ref().unwrap().node, free);
    }
}

#[test]
fn a_move_to_the_own_node_converts_only_old_directories_that_fit() {
    let request = json!({"kind": "move", "to": "m"});
    let mut objects = cluster(&json!({}));
    check(&request, json!({}), "Done skipping []");
    let mut old = objects.get(VOLUMES, "", "pvc-b").unwrap();
    Dataset::parse("pvc-b").unwrap().assign(&mut old, "m");
    objects.insert(VOLUMES, old);
    let record = admit(&objects, &request, &[]).unwrap();

    assert_eq!(
        record.claims.iter().map(|claim| &*claim.name).collect::<Vec<_>>(),
        ["b"]
    );

    let operation = StoredOperation::of(record.config_map("x")).unwrap();

    let is_refused = |total| {
        let transfer_status = &TransferStatus {
            progress: vec![CommandProgress { bytes: 0, total }],
            ..TransferStatus::default()
        };

        let inputs = attempt::AttemptInputs {
            now: NOW,
            transfer_status,
            since_write: Duration::ZERO,
            locked: None,
            is_store_full: false,
        };

        matches!(
            attempt::next(&objects, &operation, &inputs),
            AttemptAction::End(_)
        )
    };

    assert_eq!([is_refused(1 << 29), is_refused(3 << 29)], [false, true]);
}

#[test]
fn one_operation_at_a_time_has_a_volume() {
    let objects = cluster(&json!({}));
    let request = json!({"kind": "move"});

    let other = |phase: &str, volume: &str| {
        operation(
            "y",
            json!({"kind": "restore", "phase": phase, "claims": [{"name": "z", "volume": volume}]}),
        )
    };

    let next = |others: &[StoredOperation]| {
        admit(&objects, &request, others).map(|record| (record.phase, record.message))
    };

    assert_eq!(
        next(&[other("starting", "pvc-b")]),
        Some((OperationPhase::Pending, "waiting for the operation y".to_owned()))
    );

    assert_eq!(
        next(&[other("done", "pvc-b"), other("copying", "pvc-z")]),
        Some((OperationPhase::Copying, String::new()))
    );

    assert_eq!(
        next(&[other("copying", "pvc-y"), other("copying", "pvc-z")]),
        None,
        "no turn is free"
    );

    let slow = [other("stopping", "pvc-y"), other("stopping", "pvc-z")];

    assert_eq!(
        next(&slow),
        Some((OperationPhase::Copying, String::new())),
        "pods that do not end hold up no others"
    );

    let moves = vec![operation("y", json!({"kind": "move", "phase": "stopping"})); 16];

    assert_eq!(
        [OperationKind::Move, OperationKind::Restore].map(|kind| admission::has_turn(kind, &moves)),
        [false, true]
    );
}

#[test]
fn a_restore_stays_on_its_node_and_a_recovery_needs_a_silent_one() {
    let both = json!([{"name": "a"}, {"name": "b"}]);
    let restore = &json!({"kind": "restore", "claims": both});
    let recover = &json!({"kind": "recover", "lost": "m"});
    check(restore, json!({}), "Copying a to m skipping [\"b\"]");
    check(restore, json!({"nodes/m": null}), "Copying a to n");
    check(
        restore,
        json!({"persistentvolumes/pvc-a": null}),
        "Copying a to m",
    );
    check(restore, json!({"nodes/m": room(2)}), "it has room for 0Mi");

    check(
        restore,
        json!({"nodes/m": ready("Unknown")}),
        "the node m is not Ready",
    );

    check(
        &json!({"kind": "restore", "claims": [{"name": "new", "source": "pvc-a"}]}),
        json!({}),
        "Copying new to m",
    );

    check(recover, json!({}), "the node m is Ready");

    check(
        recover,
        json!({"nodes/m": ready("False")}),
        "the node m is not lost",
    );

    check(recover, json!({"nodes/m": ready("Unknown")}), "Copying a to n");
    check(
        &json!({"kind": "recover", "lost": "n"}),
        json!({}),
        "Done skipping []",
    );
    let failure = json!({"code": "Unavailable", "what": "the bucket does not answer"});

    check(
        &json!({"kind": "restore", "offers": {"1": {"failure": failure}}}),
        json!({}),
        "Failed skipping [] the bucket",
    );
}

#[test]
fn a_restored_cluster_drops_its_operations_and_waits_for_its_nodes() {
    let mut objects = cluster(&json!({}));
    let mut old = operation("old", json!({"kind": "move"})).record.config_map("old");
    set(&mut old, "metadata.resourceVersion", "5");
    objects.insert(CONFIG_MAPS, old);

    let volumes = Some(VolumeRestore {
        at: NOW,
        named: None,
        destination: "/b".into(),
        wait: SignedDuration::from_secs(1),
        password: None,
    });

    let restored = RestoredClusterMarker { revision: 5, volumes };

    for write in restored.plan(&objects, NOW).0 {
        match write.change {
            WriteEffect::Put(object) => objects.insert(CONFIG_MAPS, object),
            _ => drop(objects.0.remove(&write.key)),
        }
    }

    objects
        .0
        .values_mut()
        .filter(|one| one["kind"] == "ConfigMap")
        .for_each(|one| set(one, "metadata.resourceVersion", "6"));

    let all = StoredOperation::all(&objects);

    assert_eq!(
        all.iter()
            .map(|one| (&*one.id, one.record.claims.len()))
            .collect::<Vec<_>>(),
        [("cluster5-1", 2)]
    );

    assert!(
        restored.plan(&objects, NOW).0.is_empty(),
        "a second start repeats nothing"
    );

    let next = |objects: &InMemoryObjects, until: i64| {
        let cluster = ClusterRestore {
            revision: 5,
            wait_until: Timestamp::constant(until, 0),
        };

        let record = admit(objects, &json!({"kind": "restore", "cluster": cluster}), &[]).unwrap();

        (
            record.claims[0].to.clone().map_or(record.message, |to| to.node),
            restored::dead_pods(objects, cluster).len(),
        )
    };

    let lease = |name: &str| json!({"metadata": {"namespace": "kube-node-lease", "name": name, "resourceVersion": "6"}});
    assert!(next(&objects, 101).0.starts_with("waiting for the node m"));
    assert!(next(&objects, 100).0.starts_with("no node can take"));
    objects.insert("leases.coordination.k8s.io", lease("n"));
    assert_eq!(next(&objects, 100), ("n".to_owned(), 1));
    objects.insert("leases.coordination.k8s.io", lease("m"));
    assert_eq!(next(&objects, 101), ("m".to_owned(), 0));
}

#[test]
fn only_a_user_recovers_from_an_older_backup_than_the_recorded_one() {
    for (second, is_automatic, phase, part) in [
        (100, true, OperationPhase::Copying, ""),
        (
            101,
            true,
            OperationPhase::Failed,
            "kontiki volume recover --from-node m",
        ),
        (101, false, OperationPhase::Copying, "has a newer backup"),
        (99, false, OperationPhase::Copying, "no other cluster"),
    ] {
        let time = Timestamp::constant(second, 0);
        let last = json!({"time": time, "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 1, "bytes": 1});
        let saved = json!({"metadata": {"annotations": {STATUS: json!({ "last": last }).to_string()}}});
        let objects = cluster(&json!({"nodes/m": ready("Unknown"), "persistentvolumes/pvc-a": saved}));
        let request = json!({"kind": "recover", "lost": "m", "isAutomatic": is_automatic});
        let record = admit(&objects, &request, &[]).unwrap();
        let said = record.message + &record.warnings.concat();

        assert!(
            record.phase == phase && said.contains(part) && said.is_empty() == part.is_empty(),
            "{said}"
        );
    }
}

#[test]
fn a_repeated_restore_takes_no_later_backup() {
    let objects = cluster(&json!({}));

    let begun = StoredOperation::of(
        admit(&objects, &json!({"kind": "restore"}), &[])
            .unwrap()
            .config_map("x"),
    )
    .unwrap();

    let abort =
        attempt::AbortReason::Retry(Failure::new(FailureCode::Unavailable, "the node does not answer"));

    let write = attempt::roll_back(&objects, &begun, abort, Timestamp::MAX)
        .pop()
        .unwrap();

    let WriteEffect::Put(object) = write.change else {
        panic!("the record is not written")
    };

    let record = StoredOperation::of(object).unwrap().record;

    assert_eq!(
        (record.phase, record.request.moment().at),
        (OperationPhase::Pending, Some(NOW))
    );
}

/// A restore of the claim `a` to second 100, when its volume had the dataset `old` on a host.
fn restore_of_old(host: &str) -> Value {
    let claims = json!([{"name": "a", "source": "pvc-a", "then": {"named": {"host": host, "copy": "old"}}}]);
    json!({"kind": "restore", "at": NOW, "offers": {}, "claims": claims})
}

fn keeping(text: &str) -> Value {
    json!({"metadata": {"annotations": {api_objects::kept::DATASETS: text}}})
}

#[test]
fn data_that_another_node_keeps_is_copied_to_the_node_of_the_volume() {
    let record = admit(
        &cluster(&json!({"nodes/n": keeping("pvc-a_old=100000")})),
        &restore_of_old("n"),
        &[],
    )
    .unwrap();

    assert!(
        matches!(&record.claims[0].origin, DataOrigin::Kept { kept, .. } if kept.node == "n"),
        "{record:?}"
    );

    assert_eq!(
        record.claims[0]
            .target()
            .map(|(node, target)| (node, target.place.directory())),
        Some(("m", "pvc-a_c".into()))
    );

    let of_stranger = cluster(&json!({"nodes/m": keeping("pvc-a_old=100000")}));

    assert!(
        admit(&of_stranger, &restore_of_old("n"), &[]).is_none(),
        "the volume never had that copy on m"
    );
}

#[test]
fn data_that_has_not_changed_since_the_moment_stays_in_use() {
    for (changed, phase) in [
        (95, OperationPhase::Done),
        (101, OperationPhase::Copying),
        (85, OperationPhase::Copying),
    ] {
        let [saved, changed] = [90, changed].map(|second| Timestamp::constant(second, 0));
        let mut request = restore_of_old("m");
        request["claims"][0]["then"]["named"]["copy"] = "first".into();
        request["offers"] = json!({"1": {"snapshots": {"a": ["s", saved]}, "changed": {"a": changed}}});

        assert_eq!(
            admit(&cluster(&json!({})), &request, &[]).unwrap().phase,
            phase,
            "{changed}"
        );
    }
}

#[test]
fn a_kept_copy_needs_no_backup_and_is_never_discarded() {
    let request = restore_of_old("m");
    let listed = |text: &str| json!({"nodes/m": keeping(text)});

    for text in ["", "pvc-b_old=100000", "pvc-a_old=100001"] {
        assert!(
            admit(&cluster(&listed(text)), &request, &[]).is_none(),
            "with {text:?}, it waits for the backups"
        );
    }

    let record = admit(&cluster(&listed("pvc-a_old=100000")), &request, &[]).unwrap();
    assert_eq!(
        record.claims[0].to.as_ref().unwrap().dataset_id.as_deref(),
        Some("old")
    );
    assert!(record.claims[0].target().is_none());

    // The dataset expires during the attempt.
    let transfer_status = &TransferStatus {
        stage: attempt::TransferStage::Filled,
        ..TransferStatus::default()
    };

    let inputs = attempt::AttemptInputs {
        now: NOW,
        transfer_status,
        since_write: Duration::ZERO,
        locked: None,
        is_store_full: false,
    };

    let step = attempt::next(
        &cluster(&listed("")),
        &StoredOperation::of(record.config_map("x")).unwrap(),
        &inputs,
    );

    let AttemptAction::End(mut writes) = step else {
        panic!("{step:?}")
    };

    let WriteEffect::Put(object) = writes.remove(0).change else {
        panic!("the record is not written")
    };

    let ended = StoredOperation::of(object).unwrap().record;

    assert_eq!(
        (ended.phase, ended.leftovers),
        (OperationPhase::Failed, Vec::new())
    );
}

#[test]
fn claims_without_pods_follow_the_others_of_their_namespace() {
    let mut objects = cluster(&json!({"pods/set": null}));
    objects.insert(NODES, fixtures::node("o"));

    for host in ["n", "o"] {
        let claim = json!({"name": "b", "bytes": 1, "from": {"node": "m", "host": "m"}, "to": {"node": host, "host": host}});

        let other = operation(
            "y",
            json!({"kind": "move", "phase": "copying", "claims": [claim]}),
        );

        let record = admit(&objects, &json!({"kind": "move"}), &[other]).unwrap();
        assert_eq!(record.claims[0].to.as_ref().unwrap().host, host);
    }
}

#[test]
fn no_volume_gets_a_name_that_a_tenant_has_chosen() {
    let spec =
        json!({"volumeName": "pvc-gone", "dataSource": {"kind": "PersistentVolumeClaim", "name": "a"}});

    let changes = json!({"persistentvolumeclaims/new": {"spec": spec}});

    check(
        &json!({"kind": "clone", "claims": [{"name": "new"}]}),
        changes.clone(),
        "Done skipping []",
    );

    let restore = |source: &str| json!({"kind": "restore", "claims": [{"name": "new", "source": source}]});

    check(
        &restore("pvc-a"),
        changes.clone(),
        "names the volume pvc-gone, which does not exist",
    );

    check(&restore("pvc-gone"), changes, "Copying new to ");
}

#[test]
fn each_volume_of_a_node_is_either_moved_or_named() {
    let released = |policy: &str| json!({"spec": {"persistentVolumeReclaimPolicy": policy}, "status": {"phase": "Released"}});

    for (claim, volume, expected) in [
        (json!({}), json!({}), None),
        (
            json!({"metadata": {"ownerReferences": [{"kind": "Pod"}]}}),
            json!({}),
            Some(false),
        ),
        (Value::Null, released("Delete"), Some(false)),
        (Value::Null, released("Retain"), Some(true)),
        (Value::Null, json!({"spec": {"claimRef": null}}), Some(true)),
        (json!({"spec": {"volumeName": null}}), json!({}), Some(true)),
        (
            json!({}),
            json!({"spec": {"local": {"path": "/mnt/disk"}}}),
            Some(true),
        ),
    ] {
        let objects = cluster(&json!({"persistentvolumeclaims/a": claim, "persistentvolumes/pvc-a": volume}));
        let left = volumes::left_on(&objects, "m");

        assert_eq!(
            left.first().map(|one| one.is_lasting),
            expected,
            "{claim} {volume}"
        );

        assert_eq!(
            left.len() + volumes::claims_on(&objects, Some("m"))[SHOP].len(),
            2
        );
    }
}

#[test]
fn a_recovery_leaves_only_a_claim_that_is_known_to_have_a_replica() {
    for (version, host_of_b, stays) in [
        ("postgresql.cnpg.io/v1", "n", 1),
        ("postgresql.cnpg.io/v1", "m", 0),
        ("example.com/v1", "n", 0),
        ("apps/v1", "n", 0),
    ] {
        let owner =
            json!({"apiVersion": version, "kind": "Cluster", "name": "db", "uid": "db", "controller": true});

        let owned = json!({"metadata": {"ownerReferences": [owner]}});

        let mut objects =
            cluster(&json!({"persistentvolumeclaims/a": owned, "persistentvolumeclaims/b": owned}));

        let b =
            api_objects::provisioning::volume(&fixtures::claim("b"), &json!({}), host_of_b, Some("first"));

        objects.insert(VOLUMES, b);
        let mut claims = volumes::claims_on(&objects, Some("m"));

        assert_eq!(
            volumes::leave_replicas(&objects, "m", &mut claims).len(),
            stays,
            "{version} {host_of_b}"
        );

        assert_eq!(claims.is_empty(), stays == 1);
    }
}

#[test]
fn a_tenant_clones_only_its_own_claims_and_one_at_a_time() {
    let step = |source: Value, storage: &str, others: &[StoredOperation]| {
        let spec = json!({"dataSourceRef": source, "resources": {"requests": {"storage": storage}}});
        let claim = json!({"metadata": {"annotations": {SELECTED_NODE: "n"}}, "spec": spec});
        let objects = cluster(&json!({"persistentvolumeclaims/new": claim}));

        let admitted = admit(
            &objects,
            &json!({"kind": "clone", "claims": [{"name": "new", "source": "pvc-b"}]}),
            &[],
        )
        .unwrap();

        let step = automatic::clone(&objects, &objects.get(CLAIMS, SHOP, "new").unwrap(), others);

        let source = if admitted.phase == OperationPhase::Copying {
            admitted.claims[0].source.as_str()
        } else {
            "refused"
        };

        format!("{source} {step:?}")
    };

    let of = |namespace: &str| json!({"kind": "PersistentVolumeClaim", "namespace": namespace, "name": "a"});
    let other = |phase: &str| operation("y", json!({"kind": "clone", "phase": phase}));

    for (found, expected) in [
        (step(of(""), "1Gi", &[other("done")]), "pvc-a Request"),
        (step(of("bank"), "1Gi", &[]), "refused Nothing"),
        (step(of(""), "1Mi", &[]), "refused Warn"),
        (step(of(""), "1Gi", &[other("copying")]), "pvc-a Note"),
        (step(of(""), "1Gi", &vec![other("done"); 20]), "pvc-a Note"),
    ] {
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn a_node_whose_host_answers_is_not_lost() {
    let recover = &json!({"kind": "recover", "lost": "m"});

    let at = |status: &str, address: &str| {
        let mut node = ready(status);
        node["status"]["addresses"] = json!([{"type": "InternalIP", "address": address}]);
        node
    };

    let answering = at("Unknown", "192.0.2.1");
    let mut tainted = answering.clone();
    tainted["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE}]});

    check(recover, json!({"nodes/m": answering}), "the node m is not lost");
    check(
        recover,
        json!({"nodes/m": at("Unknown", "192.0.2.2")}),
        "Copying a to n",
    );
    check(recover, json!({"nodes/m": tainted}), "Copying a to n");

    let replaced = json!({"nodes/m": answering, "nodes/n": at("True", "192.0.2.1")});
    check(recover, replaced, "Copying a to n");
}

#[test]
fn a_recovery_is_automatic_only_with_the_taint_the_parameter_and_all_backups() {
    let last = json!({"time": NOW, "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 1, "bytes": 1});
    let saved = json!({"metadata": {"annotations": {STATUS: json!({ "last": last }).to_string()}}});
    let mut node = ready("Unknown");
    node["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE}]});
    let class = format!("{CLASSES}/local");
    let all = json!({"nodes/m": node, "persistentvolumes/pvc-a": saved, "persistentvolumes/pvc-b": saved});

    for (path, change, expected) in [
        ("nodes/n", json!({}), "Request"),
        ("nodes/m", ready("Unknown"), "[]"),
        ("nodes/m", json!({"spec": node["spec"]}), "[]"),
        ("persistentvolumes/pvc-b", json!({}), "the claim b has no backup"),
        (&class, json!({}), "Nothing"),
        (
            &class,
            json!({"metadata": {"annotations": {RECOVERS: "true"}}}),
            "Request",
        ),
        (
            &class,
            json!({"metadata": {"annotations": {RECOVERS: "false"}}, "parameters": {RECOVER: "true"}}),
            "Nothing",
        ),
    ] {
        let mut changes = all.clone();
        changes[class.as_str()] = json!({"parameters": {RECOVER: "true"}});
        changes[path] = change;
        let found = format!("{:?}", automatic::recover(&cluster(&changes), "m", &[]));

        assert!(
            found.contains(expected) && found.contains("Request") == (expected == "Request"),
            "{path}: {found}"
        );
    }
}

#[test]
fn a_lock_lasts_only_while_its_operation_stops_pods() {
    let mut objects =
        cluster(&json!({"persistentvolumes/pvc-a": {"metadata": {"annotations": {LOCK: "x"}}}}));

    assert!(cleanup::release(&objects, "pvc-a").is_some());

    for (phase, is_released) in [
        ("stopping", false),
        ("failed", true),
        ("of a later version", false),
    ] {
        let mut object = OperationRecord::new(OperationRequest::Clone, SHOP, []).config_map("x");

        object["data"]["record"] = json!({"kind": "move", "namespace": SHOP, "claims": [], "phase": phase})
            .to_string()
            .into();

        objects.insert(CONFIG_MAPS, object);

        assert_eq!(
            cleanup::release(&objects, "pvc-a").is_some(),
            is_released,
            "{phase}"
        );
    }
}

#[test]
fn a_record_expires_after_its_cleanup_and_a_named_copy_gets_no_order() {
    let mut objects = cluster(&json!({}));

    let ended = |copies: &[&str]| {
        let leftover = |dataset_id: &&str| json!({"node": "m", "place": {"volume": "pvc-a", "copy": dataset_id}, "order": "discard"});
        let leftovers: Vec<_> = copies.iter().map(leftover).collect();

        operation(
            "x",
            json!({"kind": "move", "phase": "failed", "finished": NOW, "leftovers": leftovers}),
        )
    };

    let next = |objects: &InMemoryObjects, copies: &[&str], hours| {
        let step = cleanup::next(
            objects,
            &ended(copies),
            Duration::from_hours(hours),
            // The date has jumped.
            NOW + SignedDuration::from_hours(99_999),
        );

        matches!(step, Some(cleanup::AttemptCleanupAction::Commit(writes)) if matches!(writes[0].change, WriteEffect::Delete))
    };

    assert_eq!(
        [
            next(&objects, &[], 23),
            next(&objects, &[], 24),
            next(&objects, &["c"], 9999)
        ],
        [false, true, false]
    );

    assert_eq!(
        cleanup::due(&objects, &ended(&["first", "c"]).record),
        ended(&["c"]).record.leftovers
    );

    objects.insert(NODES, json!({"metadata": {"name": "m"}}));
    assert_eq!(cleanup::due(&objects, &ended(&["c"]).record), []);
}

/// A recovery that was interrupted after it had saved a pod waited forever for the lost node to confirm the end of that pod.
#[test]
fn a_saved_pod_does_not_wait_for_its_lost_node() {
    let claim = json!({"name": "a", "isLost": true, "from": {"node": "m", "host": "m"}});

    let interrupted = operation(
        "x",
        json!({"kind": "recover", "lost": "m", "claims": [claim], "pods": [fixtures::pod("set", &["a", "b"])]}),
    );

    for (status, is_forced) in [("Unknown", true), ("True", false)] {
        let step = cleanup::next(
            &cluster(&json!({"nodes/m": ready(status)})),
            &interrupted,
            Duration::ZERO,
            NOW,
        );

        assert!(
            matches!(&step, Some(cleanup::AttemptCleanupAction::DeletePods(all)) if all[0].is_forced == is_forced),
            "{step:?}"
        );
    }
}
