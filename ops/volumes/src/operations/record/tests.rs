//! Records as version 0.3.0 writes them. A store may still have them, and the previous release reads what this one writes.

use super::*;

#[test]
fn a_record_of_an_earlier_version_is_read_and_written_unchanged() {
    let time = "2027-01-01T08:32:00Z";
    let from = json!({"node": "m", "host": "m"});
    let to = json!({"node": "n", "host": "n", "copy": "c"});

    let claim = |more: Value| {
        let mut claim =
            json!({"name": "a", "uid": "u", "volume": "pvc-u", "bytes": 1, "from": from, "to": to});

        more.as_object()
            .into_iter()
            .flatten()
            .for_each(|(key, value)| claim[key.as_str()] = value.clone());

        json!([claim])
    };

    let restored = claim(json!({"source": "pvc-v", "snapshot": "s", "time": time, "isLost": true}));
    let offers = json!({"1": {"destination": "/b", "snapshots": {"a": ["s", time]}}});

    for (mut record, origin) in [
        (
            json!({"kind": "move", "to": "n", "claims": claim(json!({}))}),
            "Own",
        ),
        (
            json!({"kind": "clone", "isAutomatic": true, "claims": claim(json!({"original": from}))}),
            "Clone",
        ),
        (
            json!({"kind": "backup", "at": time, "destination": "/b", "server": "1", "claims": restored}),
            "Backup",
        ),
        (
            json!({"kind": "recover", "lost": "m", "to": "n", "isDryRun": true, "offers": offers, "claims": restored}),
            "Backup",
        ),
        (
            json!({
                "kind": "restore", "at": time, "destination": "s3://b", "skipped": ["b"], "claims": restored,
                "cluster": {"revision": 5, "waitUntil": time}, "attempt": 2, "beat": 3, "progress": {"bytes": 1, "total": 2},
            }),
            "Backup",
        ),
    ] {
        record["namespace"] = "shop".into();
        record["phase"] = "copying".into();
        let read: OperationRecord = serde_json::from_str(&record.to_string()).unwrap();

        assert!(
            format!("{:?}", read.claims[0].origin).starts_with(origin),
            "{read:?}"
        );

        let canonical = |text: &str| serde_json::from_str::<serde_json::Value>(text).unwrap();
        assert_eq!(canonical(&read.text()), canonical(&record.to_string()));
    }
}

#[test]
#[should_panic(expected = "the phase Pending cannot follow Starting")]
fn an_operation_that_begins_again_after_its_switch_fails_the_check() {
    let in_phase = |phase: &str| -> OperationRecord {
        let record = json!({"kind": "move", "to": "n", "namespace": "shop", "claims": [], "phase": phase});
        serde_json::from_str(&record.to_string()).unwrap()
    };

    in_phase("pending").check(&in_phase("starting"));
}
