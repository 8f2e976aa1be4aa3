//! Steps of claims and volumes.

use super::*;

/// An available volume from its name, its size and further settings, such as `v 1Gi class=x`.
fn volume(text: &str) -> Value {
    let mut words = text.split_whitespace();
    let name = words.next().expect("a name");
    let size = words.next().expect("a size");

    let mut volume = json!({
        "metadata": {"name": name},
        "spec": {"capacity": {"storage": size}, "accessModes": ["ReadWriteOnce"]},
        "status": {"phase": "Available"},
    });

    for word in words {
        match word.split_once('=').expect("a word with a value") {
            ("class", class) => set(&mut volume, "spec.storageClassName", class),
            ("phase", phase) => set(&mut volume, "status.phase", phase),
            ("driver", driver) => set(&mut volume, "spec.csi.driver", driver),
            ("volume-mode", mode) => set(&mut volume, "spec.volumeMode", mode),
            ("reclaim", policy) => set(&mut volume, "spec.persistentVolumeReclaimPolicy", policy),
            ("access", modes) => {
                set(
                    &mut volume,
                    "spec.accessModes",
                    json!(modes.split(',').collect::<Vec<_>>()),
                );
            }
            ("claim-uid", uid) => set(&mut volume, "spec.claimRef.uid", uid),
            ("claim", reference) => {
                let (namespace, claim) = reference.split_once('/').expect("a namespace and a name");
                let reference = json!({"namespace": namespace, "name": claim, "uid": ""});
                set(&mut volume, "spec.claimRef", reference);
            }
            (word, _) => panic!("unknown word {word}"),
        }
    }

    volume
}

fn claim(size: &str, class: &str) -> Value {
    json!({
        "metadata": {"namespace": "n", "name": "c", "uid": "u", "resourceVersion": "5"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, "storageClassName": class},
        "status": {"phase": "Pending"},
    })
}

fn step(claim: &Value, volumes: &[&str], classes: &[Value]) -> String {
    let volumes: Vec<Value> = volumes.iter().map(|text| volume(text)).collect();
    let trees: Vec<&Value> = volumes.iter().collect();

    match claim_step(
        claim,
        &ClaimView {
            volumes: &trees,
            classes,
            unscheduled: &[],
        },
    ) {
        ClaimSyncAction::Bind(name) => format!("bind {name}"),
        ClaimSyncAction::Write(..) => "write".to_owned(),
        ClaimSyncAction::Provision(node) => format!("provision {node}"),
        ClaimSyncAction::Wait(None) => "wait".to_owned(),
        ClaimSyncAction::Wait(Some(note)) => format!("wait {}", note.reason),
        ClaimSyncAction::Lost(note) => format!("lost {}", note.reason),
    }
}

#[test]
fn a_claim_gets_the_smallest_matching_volume() {
    let check = |volumes: &[&str], expected: &str| {
        assert_eq!(step(&claim("2Gi", ""), volumes, &[]), expected, "{volumes:?}");
    };

    check(&[], "wait FailedBinding");
    check(&["a 1Gi"], "wait FailedBinding");
    check(&["a 5Gi", "b 3Gi", "c 4Gi"], "bind b");
    check(&["a 2Gi access=ReadOnlyMany"], "wait FailedBinding");
    check(&["a 2Gi access=ReadWriteOnce,ReadOnlyMany", "b 3Gi"], "bind b");
    check(&["a 2Gi class=x"], "wait FailedBinding");
    check(&["a 2Gi phase=Released"], "wait FailedBinding");
    check(&["a 2Gi volume-mode=Block"], "wait FailedBinding");
    check(&["a 2Gi claim=n/other", "b 9Gi claim=n/c", "c 2Gi"], "bind b");
    check(&["a 2Gi claim=n/c claim-uid=other-uid"], "wait FailedBinding");
}

#[test]
fn a_claim_with_a_chosen_volume_waits_for_that_volume() {
    let mut claim = claim("2Gi", "");
    set(&mut claim, "spec.volumeName", "v");
    let check = |volume: &str, expected: &str| assert_eq!(step(&claim, &[volume], &[]), expected, "{volume}");
    check("w 5Gi", "wait");
    check("v 5Gi", "bind v");
    check("v 5Gi claim=n/c", "bind v");
    check("v 5Gi claim=n/c claim-uid=u", "bind v");
    check("v 5Gi claim=n/d", "wait FailedBinding");
    check("v 1Gi", "wait VolumeMismatch");
    check("v 5Gi class=x", "wait VolumeMismatch");
}

#[test]
fn a_bound_claim_without_its_volume_is_lost() {
    let mut claim = claim("1Gi", "");
    annotate(&mut claim, COMPLETED, "yes");
    assert_eq!(step(&claim, &[], &[]), "lost ClaimLost");
    set(&mut claim, "spec.volumeName", "v");
    assert_eq!(step(&claim, &[], &[]), "lost ClaimLost");
    assert_eq!(step(&claim, &["v 1Gi claim=n/c claim-uid=u"], &[]), "bind v");
    assert_eq!(
        step(&claim, &["v 1Gi claim=n/d claim-uid=x"], &[]),
        "lost ClaimMisbound"
    );
}

#[test]
fn the_storage_class_decides_who_creates_a_volume_and_when() {
    let class = |provisioner: &str, mode: &str| json!({"metadata": {"name": "x"}, "provisioner": provisioner, "volumeBindingMode": mode});

    let check = |class: Value, expected: &str| {
        assert_eq!(
            step(&claim("1Gi", "x"), &[], std::slice::from_ref(&class)),
            expected,
            "{class}"
        );
    };

    assert_eq!(step(&claim("1Gi", "x"), &[], &[]), "wait ProvisioningFailed");
    check(class("example.com/p", "Immediate"), "write");

    check(
        class("example.com/p", "WaitForFirstConsumer"),
        "wait WaitForFirstConsumer",
    );

    check(
        class("kubernetes.io/no-provisioner", "Immediate"),
        "wait ProvisioningFailed",
    );

    let late = class("kubernetes.io/no-provisioner", "WaitForFirstConsumer");

    assert_eq!(
        step(&claim("1Gi", "x"), &["v 1Gi class=x"], &[late]),
        "wait WaitForFirstConsumer"
    );
}

#[test]
fn a_claim_without_a_class_gets_a_later_default_class() {
    let mut claim = claim("1Gi", "");
    remove(&mut claim, "spec.storageClassName");
    let class = json!({"metadata": {"name": "d", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    assert_eq!(step(&claim, &[], &[class]), "write");
}

#[test]
fn binding_writes_references_and_annotations_on_both_sides() {
    let claim = claim("1Gi", "");
    let volume = volume("v 1Gi");
    let bound = volume_side(&volume, &claim).expect("a change");

    assert_eq!(
        bound["spec"]["claimRef"],
        json!({"kind": "PersistentVolumeClaim", "apiVersion": "v1", "namespace": "n", "name": "c", "uid": "u", "resourceVersion": "5"})
    );

    assert_eq!(bound["metadata"]["annotations"], json!({BY_CONTROLLER: "yes"}));
    assert_eq!(volume_side(&bound, &claim), None);
    let bound = claim_side(&claim, &volume).expect("a change");

    assert_eq!(
        bound["metadata"]["annotations"],
        json!({BY_CONTROLLER: "yes", COMPLETED: "yes"})
    );

    assert_eq!(claim_side(&bound, &volume), None);
    let status = claim_status(&bound, "Bound", Some(&volume)).expect("a change");

    assert_eq!(
        status["status"],
        json!({"phase": "Bound", "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}})
    );

    assert_eq!(claim_status(&status, "Bound", Some(&volume)), None);
}

#[test]
fn the_phase_of_a_volume_follows_its_claim() {
    let check = |text: &str, claim: Option<(&str, &str)>, expected: &str| {
        let claim =
            claim.map(|(uid, volume)| json!({"metadata": {"uid": uid}, "spec": {"volumeName": volume}}));

        let step = match volume_step(&volume(text), claim.as_ref()) {
            VolumeSyncAction::Phase(phase, note) => {
                format!("{phase} {}", note.map_or("", |note| note.reason))
                    .trim()
                    .to_owned()
            }
            VolumeSyncAction::Unbind(volume) => format!("unbind {}", volume["spec"]["claimRef"]["uid"]),
            VolumeSyncAction::QueueClaim => "wake".to_owned(),
            VolumeSyncAction::Mismatch([event, _]) => event.reason.to_owned(),
            VolumeSyncAction::Nothing => "nothing".to_owned(),
        };

        assert_eq!(step, expected, "{text} {claim:?}");
    };

    check("v 1Gi", None, "Available");
    check("v 1Gi claim=n/c", None, "Available");
    check("v 1Gi claim=n/c claim-uid=u", Some(("u", "v")), "Bound");
    check("v 1Gi claim=n/c claim-uid=u", Some(("u", "")), "wake");
    check(
        "v 1Gi claim=n/c claim-uid=u volume-mode=Block",
        Some(("u", "")),
        "VolumeMismatch",
    );
    check("v 1Gi claim=n/c claim-uid=u phase=Bound", None, "Released");
    check(
        "v 1Gi claim=n/c claim-uid=u phase=Bound",
        Some(("newer", "v")),
        "Released",
    );
    check(
        "v 1Gi claim=n/c claim-uid=u phase=Released reclaim=Retain",
        None,
        "nothing",
    );

    check(
        "v 1Gi claim=n/c claim-uid=u phase=Released reclaim=Delete",
        None,
        "Failed VolumeFailedDelete",
    );

    check(
        "v 1Gi claim=n/c claim-uid=u phase=Released reclaim=Delete driver=d",
        None,
        "nothing",
    );

    check(
        "v 1Gi claim=n/c claim-uid=u phase=Failed reclaim=Delete",
        None,
        "nothing",
    );

    check(
        "v 1Gi claim=n/c claim-uid=u phase=Released reclaim=Recycle",
        None,
        "Failed VolumeFailedRecycle",
    );

    check("v 1Gi claim=n/c claim-uid=u", Some(("u", "w")), "unbind null");
}

#[test]
fn a_claim_with_a_data_source_gets_no_empty_volume() {
    let class = [json!({"metadata": {"name": "x"}, "provisioner": api_objects::directories::PROVISIONER})];
    let mut plain = claim("1Gi", "x");
    annotate(&mut plain, SELECTED_NODE, "n");
    assert_eq!(step(&plain, &[], &class), "provision n");

    for field in ["spec.dataSource", "spec.dataSourceRef"] {
        let mut claim = plain.clone();

        set(
            &mut claim,
            field,
            json!({"kind": "PersistentVolumeClaim", "name": "first"}),
        );

        assert_eq!(step(&claim, &["free 1Gi class=x"], &class), "provision n");

        set(
            &mut claim,
            field,
            json!({"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot"}),
        );

        assert_eq!(step(&claim, &[], &class), "wait ProvisioningFailed");

        assert_eq!(
            step(&claim, &["free 1Gi class=x"], &class),
            "wait ProvisioningFailed"
        );

        assert_eq!(
            step(&claim, &["filled 1Gi class=x claim=n/c claim-uid=u"], &class),
            "bind filled"
        );
    }

    annotate(&mut plain, provisioning::FILLED_BY, "a1");
    assert_eq!(step(&plain, &["free 1Gi class=x"], &class), "provision n");
    let bound = claim_side(&plain, &volume("filled 1Gi class=x claim=n/c claim-uid=u")).expect("a change");

    assert!(
        !wants_data(&bound),
        "a copy of a bound claim must not wait for the operation"
    );
}

#[test]
fn a_volume_that_is_being_deleted_or_has_other_attributes_is_not_bound() {
    for field in ["metadata.deletionTimestamp", "spec.volumeAttributesClassName"] {
        let mut claim = claim("1Gi", "");
        let mut volume = volume("v 1Gi");
        set(&mut volume, field, "x");

        for name in ["", "v"] {
            set(&mut claim, "spec.volumeName", name);

            let step = claim_step(
                &claim,
                &ClaimView {
                    volumes: &[&volume],
                    classes: &[],
                    unscheduled: &[],
                },
            );

            assert!(
                matches!(step, ClaimSyncAction::Wait(Some(_))),
                "{field} {name}: {step:?}"
            );
        }
    }
}
