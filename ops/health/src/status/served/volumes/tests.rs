//! The findings for the claim shop/data of 100Mi, whose volume is on the host `h`.

use api_objects::kept::FORMER;
use api_objects::provisioning;
use api_objects::volume_backups::{CompletedBackup, STATUS};
use json_tree::json;

use super::*;

/// The present is ten hours after the creation of the volume.
const NOW: Timestamp = Timestamp::constant(36_000, 0);

/// The failure of a backup whose files are saved.
const HOOK: &str = "the pre hook has failed";

fn cluster(node: Option<(&str, Value)>) -> VolumeFacts<'static> {
    let claim = json!({
        "metadata": {"namespace": "shop", "name": "data", "uid": "u"},
        "spec": {"resources": {"requests": {"storage": "100Mi"}}},
    });

    let mut volume = provisioning::volume(&claim, &json!({}), "h", Some(datasets::FIRST));
    volume["metadata"]["annotations"][USED] = "yes".into();
    volume["metadata"]["creationTimestamp"] = "1970-01-01T00:00:00Z".into();

    let node = node.map(|(ready, annotations)| {
        let metadata = json!({"name": "n", "labels": {HOSTNAME: "h"}, "annotations": annotations});
        let status = json!({"conditions": [{"type": "Ready", "status": ready}]});
        json_tree::from_value(json!({"metadata": metadata, "status": status})).expect("a node")
    });

    VolumeFacts {
        nodes: node.into_iter().collect::<Vec<_>>().leak(),
        bound: vec![volume],
        claims: [("u".to_owned(), claim)].into(),
        interval: Some("1h".to_owned()),
        operations: BTreeMap::new(),
        has_velero: false,
    }
}

fn ready() -> VolumeFacts<'static> {
    cluster(Some(("True", json!({}))))
}

fn backed_up(
    mut all: VolumeFacts<'static>,
    minutes: i64,
    is_on_same_host: bool,
    failure: Option<&str>,
) -> VolumeFacts<'static> {
    let time = NOW - SignedDuration::from_mins(minutes);
    let destination = "/backups".to_owned();
    let server = "s".to_owned();

    let last = Some(CompletedBackup {
        time,
        destination,
        server,
        server_id: String::new(),
        is_on_same_host,
        pause_ms: 1,
        bytes: 1,
        has_failed_hook: failure == Some(HOOK),
    });

    let status = json!(VolumeBackupStatus {
        last,
        failure: failure.map(str::to_owned),
        running: None
    });

    all.bound[0]["metadata"]["annotations"][STATUS] = status.to_string().into();
    all
}

/// The operation `a1`, whose last sign of life is some minutes old.
fn operation(kind: &str, minutes: i64, is_cancelled: bool) -> BTreeMap<String, LockingOperation> {
    let summary = OperationSummary {
        kind: kind.to_owned(),
        updated: Some(NOW - SignedDuration::from_mins(minutes)),
        ..OperationSummary::default()
    };

    [(
        "a1".to_owned(),
        LockingOperation {
            summary,
            is_cancelled,
        },
    )]
    .into()
}

/// The findings must be one that contains all texts, or none.
#[track_caller]
fn check(all: &VolumeFacts<'_>, has_schedule: bool, expected: &[&str]) {
    let found = all.findings(has_schedule, NOW);
    assert_eq!(found.len(), usize::from(!expected.is_empty()), "{found:?}");

    let text: String = found
        .iter()
        .map(|one| format!("{:?}: {} -> {}", one.health, one.what, one.fix))
        .collect();

    assert!(expected.iter().all(|part| text.contains(part)), "{text}");
}

#[test]
fn the_claims_of_a_lost_node_are_named_with_their_backups() {
    check(
        &cluster(None),
        false,
        &[
            "Degraded: node h is not in the cluster",
            "shop/data (no backup)",
            "start empty",
        ],
    );

    let silent = backed_up(
        cluster(Some(("Unknown", json!({})))),
        12,
        false,
        Some("unreachable"),
    );

    check(
        &silent,
        true,
        &[
            "Degraded: node n is not Ready",
            "(backup 12m old)",
            "volume recover --from-node n",
        ],
    );

    let mut many = cluster(None);
    many.bound = vec![many.bound[0].clone(); 500];
    check(&many, false, &["(no backup) and 490 more ->"]);
}

#[test]
fn a_replica_of_a_database_is_not_recovered_from_its_backup() {
    for (version, expected) in [
        ("postgresql.cnpg.io/v1", "pods: shop/replica (Cluster db)"),
        ("example.com/v1", "volume recover"),
    ] {
        let mut all = backed_up(ready(), 12, false, None);

        let owners =
            json!([{"apiVersion": version, "kind": "Cluster", "name": "db", "uid": "o", "controller": true}]);

        let mut claim = all.claims["u"].clone();
        claim["metadata"]["ownerReferences"] = owners;
        all.claims.insert("u".to_owned(), claim.clone());
        claim["metadata"]["name"] = "replica".into();
        claim["metadata"]["uid"] = "r".into();
        let mut lost = provisioning::volume(&claim, &json!({}), "gone", Some(datasets::FIRST));
        lost["metadata"]["annotations"][STATUS] = all.bound[0]["metadata"]["annotations"][STATUS].clone();
        all.bound.push(lost);
        all.claims.insert("r".to_owned(), claim);
        check(&all, false, &["node gone is not in the cluster", expected]);
    }
}

#[test]
fn a_volume_that_velero_skips_is_named() {
    let mut all = VolumeFacts {
        has_velero: true,
        ..ready()
    };

    check(&all, false, &[]);
    all.bound[0] = provisioning::volume(&all.claims["u"], &json!({}), "h", None);

    check(
        &all,
        false,
        &["backups of Velero lack the files", "shop/data", "volume move"],
    );

    all.has_velero = false;
    check(&all, false, &[]);
}

#[test]
fn a_local_volume_of_another_provisioner_is_named_when_its_node_is_gone() {
    for (mut all, expected) in [
        (cluster(None), &["Degraded", "shop/data (on h)"][..]),
        (ready(), &[]),
    ] {
        all.bound[0]["spec"]["local"]["path"] = "/data".into();
        check(&all, true, expected);
    }
}

#[test]
fn backups_count_only_with_a_schedule() {
    let unset = VolumeFacts {
        interval: None,
        ..ready()
    };

    for (all, expected) in [
        (backed_up(ready(), 130, false, None), &[][..]),
        (
            backed_up(ready(), 140, false, None),
            &["Degraded", "overdue: shop/data (backup 2h old)"],
        ),
        (
            backed_up(ready(), 5, false, Some("bucket is full")),
            &["Degraded", "fail: shop/data (bucket is full)"],
        ),
        (
            backed_up(ready(), 5, true, None),
            &["Healthy", "no protection against its loss: shop/data"],
        ),
        (ready(), &["Degraded", "no backup yet"]),
        (unset, &["Degraded", "no backup yet"]),
        (
            VolumeFacts {
                interval: Some("never".to_owned()),
                ..backed_up(ready(), 500, true, None)
            },
            &[],
        ),
    ] {
        check(&all, true, expected);
        check(&all, false, &[]);
    }
}

#[test]
fn backups_are_not_judged_during_an_operation_and_while_the_pods_start_after_it() {
    for failure in [Some("node gone is not ready"), Some(HOOK), None] {
        let names = |annotation: &str, value: String| {
            let mut all = backed_up(ready(), 500, false, failure);
            all.bound[0]["metadata"]["annotations"][annotation] = value.into();
            let found = all.of_backups(&[&all.bound[0]], NOW);
            found.into_iter().map(|one| one.name).collect::<String>()
        };

        let replaced = |minutes| {
            json!([{"host": "gone", "until": NOW - SignedDuration::from_mins(minutes)}]).to_string()
        };
        let expected = failure.map_or("VolumeBackupOverdue", |_| "VolumeBackupFailing");

        assert_eq!(names(LOCK, "restore-1".to_owned()), "");
        assert_eq!(names(FORMER, replaced(4)), "");
        assert_eq!(names(FORMER, replaced(6)), expected);
    }
}

#[test]
fn a_backup_whose_hook_has_failed_is_not_the_last_backup() {
    let coverage = |all: VolumeFacts<'_>| json!(all.backups());

    assert_eq!(
        coverage(backed_up(ready(), 0, false, None)),
        json!({"oldest": NOW, "without": 0, "hookFailed": 0})
    );

    assert_eq!(
        coverage(backed_up(ready(), 0, false, Some(HOOK))),
        json!({"oldest": null, "without": 0, "hookFailed": 1})
    );
}

#[test]
fn an_ephemeral_volume_needs_no_backup() {
    for mut all in [
        ready(),
        VolumeFacts {
            interval: None,
            ..ready()
        },
    ] {
        let claim = all.claims.get_mut("u").expect("the claim");
        claim["metadata"]["ownerReferences"] = json!([{"kind": "Pod", "controller": true}]);
        check(&all, true, &[]);
    }
}

#[test]
fn what_a_node_reports_is_named_by_its_claim() {
    for (key, value, expected) in [
        (
            OVERSIZED,
            format!("pvc-u={}", 200 << 20),
            &["more than their size: shop/data (200Mi of 100Mi)"][..],
        ),
        (
            OVERSIZED,
            format!("pvc-u={}", 95 << 20),
            &["nearly full: shop/data"],
        ),
        (OVERSIZED, format!("pvc-u={},pvc-gone=1,x", 40 << 20), &[]),
        (
            FULL,
            "pvc-gone=bytes:1,pvc-u=inodes:1".to_owned(),
            &["Degraded", "shop/data (its files have taken nearly all inodes)"],
        ),
        (
            STRAY,
            "pvc-v_first".to_owned(),
            &["Healthy", "pvc-v_first (on n)"],
        ),
    ] {
        check(&cluster(Some(("True", json!({key: value})))), false, expected);
    }
}

#[test]
fn a_lock_is_named_if_its_operation_does_not_advance() {
    for (operations, expected) in [
        (operation("move", 1, false), &[][..]),
        (
            operation("move", 9, false),
            &["no progress for 9m", "kontiki volume cancel a1"],
        ),
        (
            operation("move", 9, true),
            &["being cancelled: kontiki volume wait a1"],
        ),
        (
            BTreeMap::new(),
            &[
                "does not exist",
                "kubectl annotate pv pvc-u kontiki.local/locked-by-",
            ],
        ),
    ] {
        let mut all = VolumeFacts {
            operations,
            ..ready()
        };

        all.bound[0]["metadata"]["annotations"][LOCK] = "a1".into();
        check(&all, false, expected);
    }
}

#[test]
fn a_node_cannot_make_the_volumes_of_another_look_lost() {
    let node = |name: &str, ready: &str| {
        let metadata = json!({"name": name, "labels": {HOSTNAME: "h"}});
        let condition = json!({"type": "Ready", "status": ready});

        json_tree::from_value(json!({"metadata": metadata, "status": {"conditions": [condition]}}))
            .expect("a node")
    };

    check(
        &VolumeFacts {
            nodes: &[node("h", "True"), node("z", "False")],
            ..ready()
        },
        false,
        &[],
    );

    check(
        &VolumeFacts {
            nodes: &[node("h", "False"), node("z", "True")],
            ..ready()
        },
        false,
        &["node h is not Ready"],
    );
}

#[test]
fn advice_that_has_been_followed_is_not_repeated() {
    let mut lost = backed_up(cluster(None), 12, false, None);
    lost.operations = operation("recover", 0, false);
    lost.bound[0]["metadata"]["annotations"][LOCK] = "a1".into();
    check(
        &lost,
        true,
        &["-> its claims are being recovered: kontiki volume wait"],
    );

    for (requested, expected) in [("100Mi", "or raise"), ("1Gi", "already requested")] {
        let mut full = cluster(Some(("True", json!({FULL: "pvc-u=space"}))));
        let claim = full.claims.get_mut("u").expect("the claim");
        claim["status"]["capacity"]["storage"] = "100Mi".into();
        claim["spec"]["resources"]["requests"]["storage"] = requested.into();
        check(&full, false, &["are full", expected]);
    }
}
