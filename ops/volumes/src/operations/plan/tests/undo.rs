//! The admission of undos, and of restores that overlap.

use api_objects::kept::FORMER;

use super::*;

/// Another operation on the claim `a`, whose record was last written at this revision.
fn other(mut request: Value, revision: u64) -> StoredOperation {
    request["claims"] = json!([{"name": "a", "volume": "pvc-a", "to": {"node": "m", "host": "m"}}]);

    let mut object = operation("y", request).record.config_map("y");
    object["metadata"]["resourceVersion"] = revision.to_string().into();
    StoredOperation::of(object).unwrap()
}

/// The second of two restores replaced the result of the first, and its undo gave that back.
#[test]
fn a_restore_is_refused_if_another_has_replaced_the_data_since_its_command_began() {
    let request = json!({"kind": "restore", "undoRevision": 7});

    for (case, mut earlier, switched, expected) in [
        ("a restore", json!({"kind": "restore"}), 8, OperationPhase::Failed),
        (
            "a recovery",
            json!({"kind": "recover", "lost": "o"}),
            8,
            OperationPhase::Failed,
        ),
        (
            "before the command",
            json!({"kind": "restore"}),
            7,
            OperationPhase::Copying,
        ),
        (
            "a move loses nothing",
            json!({"kind": "move"}),
            8,
            OperationPhase::Copying,
        ),
    ] {
        earlier["phase"] = "starting".into();
        let starting = other(earlier, switched);
        let done = starting.record.clone().ended(OperationPhase::Done, None, NOW);

        let WriteEffect::Put(mut object) = starting.write(done, NOW).change else {
            panic!("the record is not written")
        };

        // Its cleanup writes the record again.
        object["metadata"]["resourceVersion"] = "99".into();
        let done = StoredOperation::of(object).unwrap();

        let record = admit(&cluster(&json!({})), &request, &[done]).unwrap();
        assert_eq!(record.phase, expected, "{case}: {}", record.message);
    }

    let failed = other(json!({"kind": "restore", "phase": "failed"}), 8);
    let record = admit(&cluster(&json!({})), &request, &[failed]).unwrap();
    assert_eq!(record.phase, OperationPhase::Copying);
}

#[test]
fn an_undo_fails_without_the_replaced_data_although_a_backup_is_offered() {
    let former = json!([{"host": "m", "copy": "old", "until": NOW, "rewoundTo": NOW, "undoRevision": 7}]);
    let volume = json!({"metadata": {"annotations": {FORMER: former.to_string()}}});
    let refused = "Failed skipping [] cannot give shop/a the data back";

    let of_own_volume = json!({"kind": "restore", "at": NOW, "revision": 7});

    for (listed, expected) in [("pvc-a_old=99000", "Copying a to m"), ("", refused)] {
        let changes = json!({"persistentvolumes/pvc-a": volume, "nodes/m": keeping(listed)});
        check(&of_own_volume, changes, expected);
    }

    // The claim was created again, so only the record names the data.
    let then = json!({"named": {"host": "m", "copy": "next"}, "former": former});
    let mut of_deleted_volume = of_own_volume;
    of_deleted_volume["claims"] = json!([{"name": "a", "source": "pvc-gone", "then": then}]);

    for (listed, expected) in [("pvc-gone_old=99000", "Copying a to m"), ("", refused)] {
        check(&of_deleted_volume, json!({"nodes/m": keeping(listed)}), expected);
    }
}
