//! A claim gets the size that its data needs.

use command::failure::{Failure, FailureCode};
use volume_data::volume_commands::VolumeCommandOutcome;

use super::*;

const GIB: u64 = 1 << 30;

/// The admitted restore of a backup of another volume into the claim `new` or `a`, which have 1 GiB.
fn admitted(objects: &InMemoryObjects, claim: &str, data_bytes: u64) -> OperationRecord {
    let size = json!({"dataBytes": data_bytes, "volumeBytes": 2 * GIB});
    let offer = json!({"snapshots": {claim: ["s", NOW]}, "sizes": {claim: size}});
    let claims = json!([{"name": claim, "source": "pvc-gone"}]);
    let request = json!({"kind": "restore", "claims": claims, "offers": {"1": offer}});

    admit(objects, &request, &[]).unwrap()
}

/// The objects after the switch of an admitted operation.
fn switched(mut objects: InMemoryObjects, mut record: OperationRecord) -> InMemoryObjects {
    record.phase = OperationPhase::Stopping;

    if let Some(mut volume) = objects.get(VOLUMES, "", &record.claims[0].volume) {
        volume["metadata"]["annotations"][LOCK] = "x".into();
        objects.insert(VOLUMES, volume);
    }

    let users = attempt::VolumeUsers::of(&objects, &record);

    let inputs = attempt::AttemptInputs {
        now: NOW,
        transfer_status: &TransferStatus {
            stage: attempt::TransferStage::Complete(VolumeCommandOutcome::default()),
            ..TransferStatus::default()
        },
        since_write: Duration::ZERO,
        locked: Some((&users, Duration::ZERO)),
        is_store_full: false,
    };

    let operation = StoredOperation::of(record.config_map("x")).unwrap();
    let step = attempt::next(&objects, &operation, &inputs);

    let AttemptAction::Switch(writes) = step else {
        panic!("{step:?}")
    };

    for write in writes {
        if let WriteEffect::Put(object) = write.change {
            objects.0.insert(write.key, object);
        }
    }

    objects
}

#[test]
fn a_claim_that_is_too_small_for_its_backup_grows_with_the_switch() {
    for (name, data_bytes, expected) in [
        ("a", GIB / 2, "1Gi"),
        ("a", 3 * GIB / 2, "2Gi"),
        ("new", 3 * GIB / 2, "2Gi"),
    ] {
        let objects = cluster(&json!({"pods/set": null}));
        let record = admitted(&objects, name, data_bytes);
        let (_, target) = record.claims[0].target().unwrap();
        assert_eq!(api_objects::datasets::quantity(target.bytes), expected);

        let objects = switched(objects, record);
        let claim = objects.get(CLAIMS, SHOP, name).unwrap();
        let volume = objects.get(VOLUMES, "", &target.place.volume).unwrap();
        assert_eq!(claim["spec"]["resources"]["requests"]["storage"], expected);
        assert_eq!(volume["spec"]["capacity"]["storage"], expected);
    }
}

/// The record after an attempt in which the first claim has run out of space.
fn overfull(objects: &InMemoryObjects, record: &OperationRecord, total: u64) -> OperationRecord {
    let failure = Failure::new(FailureCode::Other, "No space left on device");

    let inputs = attempt::AttemptInputs {
        now: NOW,
        transfer_status: &TransferStatus {
            stage: attempt::TransferStage::Failed(failure),
            progress: vec![CommandProgress { bytes: 0, total }],
            overfull: Some(0),
        },
        since_write: Duration::ZERO,
        locked: None,
        is_store_full: false,
    };

    let operation = StoredOperation::of(record.config_map("x")).unwrap();
    let step = attempt::next(objects, &operation, &inputs);

    let AttemptAction::End(mut writes) = step else {
        panic!("{step:?}")
    };

    let Some(WriteEffect::Put(object)) = writes.pop().map(|write| write.change) else {
        panic!("the record is written last")
    };

    StoredOperation::of(object).unwrap().record
}

/// The volume is larger than its claim, or its backup names too small a size.
#[test]
fn a_claim_whose_data_has_not_fitted_grows_in_the_next_attempt() {
    for (kind, total, expected) in [("move", 4 * GIB, "5152Mi"), ("restore", 0, "2080Mi")] {
        let objects = cluster(&json!({"pods/set": null}));
        let first = admit(&objects, &json!({"kind": kind}), &[]).unwrap();
        let mut pending = json!(overfull(&objects, &first, total));
        pending.as_object_mut().unwrap().remove("offers");

        let objects = switched(objects.clone(), admit(&objects, &pending, &[]).unwrap());
        let claim = objects.get(CLAIMS, SHOP, "a").unwrap();
        assert_eq!(
            claim["spec"]["resources"]["requests"]["storage"], expected,
            "{kind}"
        );
    }
}

#[test]
fn a_claim_grows_only_within_the_limits_of_its_namespace() {
    let metadata = json!({"namespace": SHOP, "name": "limit"});
    let used = json!({"used": {"requests.storage": "2Gi"}});
    let quota = |hard: &str| json!({"metadata": metadata, "spec": {"hard": {"requests.storage": hard}}, "status": used});
    let range = |max: &str| json!({"metadata": metadata, "spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": max}}]}});

    for (resource, limit, expected) in [
        ("resourcequotas", quota("3Gi"), OperationPhase::Failed),
        ("resourcequotas", quota("4Gi"), OperationPhase::Pending),
        ("limitranges", range("2Gi"), OperationPhase::Failed),
        ("limitranges", range("3Gi"), OperationPhase::Pending),
    ] {
        let mut objects = cluster(&json!({"pods/set": null}));
        objects.insert(resource, limit.clone());
        let first = admit(&objects, &json!({"kind": "move"}), &[]).unwrap();

        assert_eq!(overfull(&objects, &first, 0).phase, expected, "{limit}");
    }
}
