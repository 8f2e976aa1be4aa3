//! Restores of the claim `shop/data`, which had the uid `a` and the volume `pvc-a` on the node `n`.

use std::sync::Arc;

use access::seal::{Keyring, OsRandom};
use api_objects::datasets::OPERATION;
use api_objects::directories::{KEPT, PROVISIONER};
use api_objects::images::{self, PushedImage, PushedImageRecord};
use api_objects::kept::{FormerDataset, HostDataset};
use api_objects::{kept, volume_backups};
use json_tree::json;
use raft_store::{Revision, StoredObject};

use super::*;
use crate::selection::{RestoreSelection, RestoreSources};

type Stored = (Key, Value);

fn namespace(uid: &str) -> Stored {
    (
        Key::new("namespaces", "", "shop"),
        json!({"metadata": {"uid": uid}}),
    )
}

fn claim(uid: &str, volume: &str) -> Stored {
    (
        Key::new(CLAIMS, "shop", "data"),
        json!({"metadata": {"uid": uid}, "spec": {"volumeName": volume}}),
    )
}

fn node(kept: &str) -> Stored {
    (
        Key::new("nodes", "", "n"),
        json!({"metadata": {"annotations": {KEPT: kept}}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
    )
}

fn volume(provisioner: &str, policy: &str, claim: &str) -> Stored {
    let volume = json!({
        "metadata": {"name": "pvc-a", "annotations": {PROVISIONED_BY: provisioner, USED: "yes"}},
        "spec": {
            "persistentVolumeReclaimPolicy": policy, "claimRef": {"uid": claim},
            "hostPath": {"path": format!("{ROOT}/pvc-a")},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [{"values": ["n"]}]}]}},
        },
    });

    (Key::new(VOLUMES, "", "pvc-a"), volume)
}

fn view(objects: &[Stored]) -> View {
    let entry = |(key, tree): &Stored| {
        let object = StoredObject {
            key: key.clone(),
            uid: text(&tree["metadata"]["uid"]).into(),
            version: "v1".into(),
            sealing: None,
            labels: vec![(HOSTNAME.into(), key.name.clone())],
            attributes: Vec::new(),
            owners: Vec::new(),
            metadata: 0..0,
            revision_at: 0,
            bytes: tree.to_string().into(),
        };

        (
            key.clone(),
            Some(Arc::new(Entry::new(object, Revision(1), Revision(1)))),
        )
    };

    View::default().rewritten(Revision(7), &objects.iter().map(entry).collect())
}

fn shop(with_data: bool) -> RestoreSelection {
    RestoreSelection {
        namespace: "shop".into(),
        object: None,
        with_data,
    }
}

/// The last versions of deleted objects. A namespace among them was undeleted.
impl ServerHistory for View {
    fn last_version(&self, key: &Key) -> Option<Arc<Entry>> {
        self.entry(key).cloned()
    }

    fn continues(&self, namespace: &str, uid: &str) -> bool {
        self.find("namespaces", "", namespace)
            .is_some_and(|entry| *entry.object.uid == *uid)
    }
}

fn plan(selection: &RestoreSelection, then: &[Stored], now: &[Stored]) -> Result<SelectionPlan, Failure> {
    plan_after(selection, [then, &[], now])
}

fn plan_after(
    selection: &RestoreSelection,
    [then, deleted, now]: [&[Stored]; 3],
) -> Result<SelectionPlan, Failure> {
    let now = view(now);
    let then = view(then);

    let states = RestoreStates {
        now: &now,
        then: &then,
        open: &|object| serde_json::from_slice(&object.bytes.read()).ok(),
    };

    let moment = restore_plan::RestorePoint {
        at: Some(jiff::Timestamp::constant(5, 0)),
        revision: Some(7),
        named: None,
    };

    let backup_of = &|record: &PushedImageRecord| record.image.digest.ends_with("saved").then(|| "/b".into());

    selection.plan(
        states,
        &RestoreSources {
            moment,
            server_history: &view(deleted),
            backup_of,
        },
        &Arc::new(Keyring::generate(&mut OsRandom)),
    )
}

/// Checks whether the volume is written, and a part of the warnings or of the refusal.
#[track_caller]
fn check(was: &Stored, now: &[Stored], is_written: bool, part: &str) {
    let (written, said) = match plan(
        &shop(false),
        &[namespace("1"), claim("a", "pvc-a"), was.clone()],
        now,
    ) {
        Ok(plan) => (
            plan.transaction.operations.iter().any(|one| *one.key() == was.0),
            plan.warnings.concat(),
        ),
        Err(failure) => (false, format!("{failure:?}")),
    };

    assert_eq!(written, is_written, "{said}");

    assert!(
        said.contains(part) && said.is_empty() == part.is_empty(),
        "{said}"
    );
}

#[test]
fn a_directory_comes_back_with_its_claim() {
    let own = volume(PROVISIONER, "Delete", "a");
    check(&own, &[node("pvc-a")], true, "");
    check(&own, &[node(""), own.clone()], true, "");
    check(&own, &[node(""), volume(PROVISIONER, "Retain", "a")], false, "");

    check(
        &own,
        &[node("pvc-a"), namespace("1"), claim("a", "pvc-a")],
        true,
        "the data in 1 claim stays",
    );

    check(
        &own,
        &[node("")],
        true,
        "kubectl annotate pv pvc-a kontiki.local/used-",
    );

    check(&own, &[], true, "the node n, which is not in the cluster");

    check(
        &own,
        &[node("pvc-a"), namespace("1"), claim("b", "pvc-b")],
        false,
        "delete the claim, and repeat",
    );
}

#[test]
fn data_never_changes_its_tenant() {
    let own = volume(PROVISIONER, "Delete", "a");
    check(&own, &[node("pvc-a/b")], false, "another claim had it last");

    check(
        &own,
        &[node(""), volume(PROVISIONER, "Delete", "b")],
        false,
        "has been given to another claim",
    );

    check(
        &own,
        &[node("pvc-a"), namespace("2")],
        false,
        "belongs to an earlier namespace",
    );

    check(
        &own,
        &[volume(PROVISIONER, "Retain", "a"), namespace("2")],
        false,
        "belongs to an earlier namespace",
    );

    check(
        &own,
        &[node(""), namespace("2")],
        false,
        "its node no longer keeps it",
    );
}

#[test]
fn the_output_says_what_became_of_the_volume_of_a_driver() {
    let [deleted, retained] = ["Delete", "Retain"].map(|policy| volume("example.com", policy, "a"));
    check(&deleted, &[], false, "its driver has removed it");

    check(
        &deleted,
        std::slice::from_ref(&deleted),
        false,
        "may be deleted by its driver",
    );

    check(&retained, std::slice::from_ref(&retained), false, "");

    check(
        &retained,
        &[],
        false,
        "kontiki restore persistentvolumes/pvc-a --at rev:7",
    );
}

#[test]
fn a_stateful_set_comes_back_with_the_claims_that_are_gone() {
    let set = json!({"metadata": {"name": "db"}, "spec": {"volumeClaimTemplates": [{"metadata": {"name": "data"}}]}});
    let set = (Key::new("statefulsets.apps", "shop", "db"), set);

    let [gone, present, other] =
        ["data-db-0", "data-db-1", "data-db-other"].map(|name| (Key::new(CLAIMS, "shop", name), json!({})));

    let then = view(&[set.clone(), gone.clone(), present.clone(), other]);
    let now = view(&[present]);

    let states = RestoreStates {
        now: &now,
        then: &then,
        open: &|object| serde_json::from_slice(&object.bytes.read()).ok(),
    };

    assert_eq!(
        with_claims([set.0.clone()].into(), states),
        [set.0, gone.0].into()
    );
}

#[test]
fn a_copy_comes_back_like_a_directory_and_names_its_backup() {
    let (key, mut copy) = volume(PROVISIONER, "Delete", "a");

    Dataset::parse("pvc-a_first")
        .expect("a place")
        .assign(&mut copy, "n");

    check(&(key.clone(), copy.clone()), &[node("pvc-a")], true, "");

    check(
        &(key.clone(), copy.clone()),
        &[node("")],
        true,
        "To continue with an empty volume",
    );

    let last = json!({
        "time": "2026-01-01T00:00:00Z", "destination": "/b", "server": "s", "isOnSameHost": false, "pauseMs": 1, "bytes": 1,
    });

    copy["metadata"]["annotations"][volume_backups::STATUS] = json!({ "last": last }).to_string().into();

    check(
        &(key, copy),
        &[node("")],
        true,
        "repeat the command with --volumes",
    );
}

#[test]
fn the_data_comes_from_the_volume_that_the_claim_had_then() {
    let then = [
        namespace("1"),
        claim("a", "pvc-a"),
        volume(PROVISIONER, "Delete", "a"),
    ];

    for now in [&then[..], &[node("")], &[namespace("1"), claim("b", "pvc-b")]] {
        let plan = plan(&shop(true), &then, now).expect("a plan");

        let claims: Vec<_> = plan
            .claims
            .iter()
            .map(|claim| (&*claim.name, claim.volume.as_deref()))
            .collect();

        assert_eq!(
            (claims, plan.warnings),
            (vec![("data", Some("pvc-a"))], Vec::new())
        );
    }

    let refusal = plan(&shop(true), &then, &[namespace("2"), claim("b", "pvc-b")])
        .err()
        .expect("a refusal");

    assert!(
        refusal.summary().contains("belongs to an earlier namespace"),
        "{refusal}"
    );

    let undeleted = [
        &then[..],
        &[namespace("1")],
        &[namespace("2"), claim("b", "pvc-b")],
    ];

    assert!(
        plan_after(&shop(true), undeleted).is_ok(),
        "the namespace was undeleted after its data had expired"
    );

    let now = |owner| {
        [
            namespace("2"),
            claim("b", "pvc-a"),
            volume(PROVISIONER, "Delete", owner),
        ]
    };

    assert!(plan(&shop(true), &then, &now("b")).is_ok(), "after an undelete");

    assert!(
        plan(&shop(true), &then, &now("a")).is_err(),
        "the claim only names the volume"
    );

    assert!(
        plan(&shop(true), &then, &now("b")[..2]).is_err(),
        "the volume is gone"
    );
}

/// The volume used to name the copy from before a move, and the newest data expired unused.
#[test]
fn a_deleted_volume_comes_back_with_the_copy_and_the_size_that_it_had_last() {
    let sized = |(key, mut object): Stored, kind: &str, path: &str, size: &str| {
        for (path, value) in [
            ("apiVersion", "v1"),
            ("kind", kind),
            ("metadata.name", &key.name),
            (path, size),
        ] {
            api_objects::tree::set(&mut object, path, value);
        }

        object["metadata"]["namespace"] = (*key.namespace).into();
        object["metadata"]["uid"] = "a".into();
        (key, object)
    };

    let of = |owner, size| {
        sized(
            volume(PROVISIONER, "Delete", owner),
            "PersistentVolume",
            "spec.capacity.storage",
            size,
        )
    };

    let small = sized(
        claim("a", "pvc-a"),
        "PersistentVolumeClaim",
        "spec.resources.requests.storage",
        "1Gi",
    );

    let then = [namespace("1"), small, of("a", "1Gi")];

    for (owner, expected) in [("a", "pvc-a_moved m 2Gi 2Gi"), ("stranger", "pvc-a n 1Gi 1Gi")] {
        let mut last = of(owner, "2Gi");

        Dataset::parse("pvc-a_moved")
            .expect("a place")
            .assign(&mut last.1, "m");

        let plan = plan_after(&shop(false), [&then, &[last], &[]]).expect("a plan");

        let [claim, volume]: [Value; 2] = [CLAIMS, VOLUMES].map(|resource| {
            match plan
                .transaction
                .operations
                .iter()
                .find(|one| *one.key().resource == *resource)
            {
                Some(WriteOperation::Put(object)) => {
                    serde_json::from_slice(&object.bytes.read()).expect("JSON")
                }
                _ => panic!("no write of {resource}"),
            }
        });

        let found = [
            &*Dataset::of(&volume).expect("a place").directory(),
            directories::hostname(&volume),
            text(&volume["spec"]["capacity"]["storage"]),
            text(&claim["spec"]["resources"]["requests"]["storage"]),
        ]
        .join(" ");

        assert_eq!(found, expected);
    }
}

#[test]
fn operations_and_the_password_of_backups_are_not_rolled_back() {
    let system = (Key::new("namespaces", "", "kube-system"), json!({}));

    let record = |id: &str, phase: &str| {
        (
            Key::new("configmaps", "kube-system", format!("{OPERATION}{id}")),
            json!({"data": {"record": phase}}),
        )
    };

    let password = |text: &str| {
        let metadata = json!({"namespace": "kube-system", "name": volume_backups::SECRET, "uid": "p"});
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": {text: ""}});
        (Key::new("secrets", "kube-system", volume_backups::SECRET), secret)
    };

    let selection = RestoreSelection {
        namespace: "kube-system".into(),
        object: None,
        with_data: false,
    };

    let written = |then: &[Stored], now: &[Stored]| {
        plan(&selection, then, now)
            .expect("a plan")
            .transaction
            .operations
            .len()
    };

    let now = [
        system.clone(),
        record("b", "done"),
        record("c", "copying"),
        password("new"),
    ];

    assert_eq!(
        written(
            &[
                system.clone(),
                record("a", "copying"),
                record("b", "copying"),
                password("old")
            ],
            &now
        ),
        0
    );

    assert_eq!(written(std::slice::from_ref(&system), &now), 0);

    assert_eq!(
        written(&[system.clone(), password("old")], &[system]),
        1,
        "a deleted password comes back"
    );
}

/// What has become of a volume that had the dataset `first` on the node `n` at the moment of the restore.
#[derive(Clone, Copy, PartialEq)]
enum VolumeNow {
    Deleted,
    Same,
    /// It has the dataset `new`.
    Replaced,
    /// It has the dataset `new` on another node.
    Moved,
    /// It has the dataset `new` from a restore that is now undone.
    Restored,
    /// It has the dataset `first` again, because that restore was undone already.
    Undone,
}

/// Restores the claims `a` and `b` of one pod to second 5 and revision 7. `changes` has the last write to each `first` that the node
/// still lists. Returns the name of the choice for each claim, and the number of warnings.
fn sources(volumes: [VolumeNow; 2], changes: [Option<i64>; 2]) -> (Vec<String>, usize) {
    let second = |second: i64| jiff::Timestamp::constant(second, 0);

    let used =
        json!([{"persistentVolumeClaim": {"claimName": "a"}}, {"persistentVolumeClaim": {"claimName": "b"}}]);

    let pod = (Key::new("pods", "shop", "db"), json!({"spec": {"volumes": used}}));
    let mut then = vec![namespace("1"), pod];
    let mut now = then.clone();
    let mut listed = Vec::new();

    for ((name, state), changed) in ["a", "b"].into_iter().zip(volumes).zip(changes) {
        let place = |copy: &str| Dataset::parse(&format!("pvc-{name}_{copy}")).expect("a place");

        let own = (
            Key::new(CLAIMS, "shop", name),
            claim(name, &place("first").volume).1,
        );

        let mut stored = (
            Key::new(VOLUMES, "", place("first").volume.as_str()),
            volume(PROVISIONER, "Delete", name).1,
        );

        stored.1["metadata"]["name"] = place("first").volume.as_str().into();
        place("first").assign(&mut stored.1, "n");
        then.extend([own.clone(), stored.clone()]);

        match state {
            VolumeNow::Deleted | VolumeNow::Same | VolumeNow::Undone => {}
            VolumeNow::Replaced | VolumeNow::Restored => place("new").assign(&mut stored.1, "n"),
            VolumeNow::Moved => place("new").assign(&mut stored.1, "m"),
        }

        if matches!(state, VolumeNow::Restored | VolumeNow::Undone) {
            let at = HostDataset {
                host: "n".to_owned(),
                dataset_id: place("first").dataset_id,
            };

            kept::record_former(
                &mut stored.1,
                FormerDataset {
                    at,
                    until: second(8),
                    rewound_to: None,
                    undo_revision: Some(7),
                },
            );
        }

        if state != VolumeNow::Deleted {
            now.extend([own, stored]);
        }

        if let Some(changed) = changed {
            listed.push((place("first"), second(changed)));
        }
    }

    let mut node = node("pvc-a,pvc-b");

    node.1["metadata"]["annotations"][kept::DATASETS] =
        json!(kept::listing(listed.iter().map(|(place, time)| (place, *time))));

    now.push(node);

    let plan = match plan(&shop(true), &then, &now) {
        Ok(plan) => plan,
        Err(failure) => {
            assert!(
                failure.summary().contains("no longer reports that data"),
                "{failure:?}"
            );
            return (vec!["Refused".to_owned(); 2], 0);
        }
    };

    let word = |claim: &RestoredClaim| {
        format!("{:?}", claim.data.as_ref().expect("a choice"))
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect::<String>()
    };

    (plan.claims.iter().map(word).collect(), plan.warnings.len())
}

#[test]
fn a_kept_copy_is_restored_if_it_is_the_data_of_the_moment_or_what_a_restore_has_replaced() {
    use VolumeNow::{Deleted, Moved, Replaced, Restored, Same, Undone};

    for (case, volumes, changes, expected_choices, expected_warnings) in [
        (
            "deleted without a later write",
            [Deleted, Deleted],
            [Some(5), Some(1)],
            ["Unchanged", "Unchanged"],
            0,
        ),
        (
            "one of them was written later",
            [Deleted, Deleted],
            [Some(6), Some(1)],
            ["Undecided", "Undecided"],
            0,
        ),
        (
            "one of them has expired",
            [Deleted, Deleted],
            [Some(1), None],
            ["Undecided", "Undecided"],
            0,
        ),
        (
            "in use again",
            [Same, Same],
            [Some(1), Some(1)],
            ["Undecided", "Undecided"],
            0,
        ),
        (
            "replaced without a later write",
            [Replaced, Replaced],
            [Some(1), Some(1)],
            ["Kept", "Kept"],
            0,
        ),
        (
            "replaced after a later write",
            [Replaced, Replaced],
            [Some(6), Some(6)],
            ["Undecided", "Undecided"],
            0,
        ),
        ("moved", [Moved, Moved], [Some(1), Some(1)], ["Kept", "Kept"], 0),
        (
            "an undo has the last writes",
            [Restored, Restored],
            [Some(6), Some(6)],
            ["Kept", "Kept"],
            0,
        ),
        (
            "an undo leaves other claims alone",
            [Restored, Same],
            [Some(6), None],
            ["Kept", "Left"],
            0,
        ),
        (
            "an undo is repeated",
            [Undone, Undone],
            [None, None],
            ["Left", "Left"],
            0,
        ),
        (
            "an undo comes too late",
            [Restored, Restored],
            [Some(6), None],
            ["Refused", "Refused"],
            0,
        ),
        (
            "an undo needs the data of a claim that was deleted since",
            [Restored, Deleted],
            [Some(6), None],
            ["Refused", "Refused"],
            0,
        ),
    ] {
        let (choices, warnings) = sources(volumes, changes);

        assert_eq!(choices, expected_choices, "{case}");
        assert_eq!(warnings, expected_warnings, "{case}");
    }
}

/// Checks the image `app:1` after a restore of the namespace: its digest, the digests that its nodes keep for an undo, and a part of
/// the warnings. Only a digest that ends with `saved` is in the backups.
#[test]
fn the_name_of_an_image_goes_back_with_its_namespace() {
    let key = Key::new(
        "configmaps",
        "kube-system",
        format!("{}app", images::prefix("shop")),
    );

    let pushed = |digest: &str, uid: &str| {
        let image = PushedImage {
            name: "app:1".into(),
            digest: digest.into(),
            nodes: vec!["n".into()],
            ..PushedImage::default()
        };

        let mut map = PushedImageRecord {
            image,
            namespace_uid: uid.into(),
            ..PushedImageRecord::default()
        }
        .config_map(&key.name);

        map["metadata"]["uid"] = "record".into();
        (key.clone(), map)
    };

    for (case, then, now, expected, warning) in [
        (
            "unchanged",
            "old",
            vec![namespace("1"), pushed("old", "1")],
            None,
            "",
        ),
        (
            "pushed again",
            "saved",
            vec![namespace("1"), pushed("new", "1")],
            Some("saved new"),
            "",
        ),
        (
            "without a backup",
            "old",
            vec![namespace("1"), pushed("new", "1")],
            None,
            "keeps its later image",
        ),
        ("removed", "saved", vec![namespace("1")], Some("saved"), ""),
        ("lost", "old", vec![], Some("old"), "lacks its pushed image"),
        (
            "another tenant has the namespace",
            "saved",
            vec![namespace("2"), pushed("new", "2")],
            None,
            "",
        ),
    ] {
        let plan = plan(&shop(false), &[namespace("1"), pushed(then, "1")], &now).expect("a plan");

        let written = plan
            .transaction
            .operations
            .iter()
            .find_map(|operation| match operation {
                WriteOperation::Put(object) => {
                    PushedImageRecord::of(&serde_json::from_slice(&object.bytes.read()).ok()?)
                }
                WriteOperation::Delete(_) => None,
            });

        let digests = written.map(|record| {
            record
                .kept()
                .map(|(digest, _)| digest)
                .collect::<Vec<_>>()
                .join(" ")
        });

        let said = plan.warnings.concat();
        assert_eq!(digests.as_deref(), expected, "{case}");

        assert!(
            said.contains(warning) && said.is_empty() == warning.is_empty(),
            "{case}: {said}"
        );
    }
}

#[test]
fn an_image_for_all_namespaces_goes_back_with_kube_system() {
    let key = Key::new("configmaps", "kube-system", format!("{}app", images::prefix("")));

    let state = |digest: &str| {
        let mut record = PushedImageRecord::default();
        record.image.name = images::complete("app:1");
        record.image.digest = digest.into();
        record.image.nodes = vec!["n".into()];

        let mut map = record.config_map(&key.name);
        map["metadata"]["uid"] = "record".into();
        let pod = json!({"metadata": {"uid": "p"}, "spec": {"containers": [{"image": "app:1"}]}});

        [
            namespace("1"),
            (
                Key::new("namespaces", "", "kube-system"),
                json!({"metadata": {"uid": "2"}}),
            ),
            (Key::new("pods", "shop", "web"), pod),
            (key.clone(), map),
        ]
    };

    let of_shop = plan(&shop(false), &state("saved"), &state("new")).unwrap();
    assert!(of_shop.transaction.operations.is_empty());
    assert!(
        of_shop
            .warnings
            .concat()
            .contains("kontiki restore -n kube-system --at rev:")
    );

    let system = RestoreSelection {
        namespace: "kube-system".into(),
        ..shop(false)
    };

    let of_system = plan(&system, &state("saved"), &state("new")).unwrap();

    let [WriteOperation::Put(written)] = &of_system.transaction.operations[..] else {
        panic!("{:?}", of_system.transaction.operations)
    };

    let record = PushedImageRecord::of(&serde_json::from_slice(&written.bytes.read()).unwrap()).unwrap();
    assert_eq!(
        record.kept().map(|(digest, _)| digest).collect::<Vec<_>>(),
        ["saved", "new"]
    );
    assert_eq!(of_system.parts[0].part, "image */docker.io/library/app:1");
}

/// The controller had read the later set, and its update of the claim arrived after the restore.
#[test]
fn the_claims_of_a_set_that_goes_get_a_new_revision() {
    let spec = json!({"volumeClaimTemplates": [{"metadata": {"name": "data"}}]});
    let set = (
        Key::new(SETS, "shop", "db"),
        json!({"metadata": {"name": "db", "uid": "later"}, "spec": spec}),
    );
    let unbound = |name: &str| (Key::new(CLAIMS, "shop", name), json!({"metadata": {"uid": name}}));

    let then = [namespace("s"), unbound("data-db-0"), unbound("other")];
    let now = [&then[..], &[set]].concat();
    let plan = plan(&shop(false), &then, &now).unwrap();

    let operations = plan.transaction.operations.iter();
    assert_eq!(
        operations.map(|one| &*one.key().name).collect::<Vec<_>>(),
        ["db", "data-db-0"]
    );
    assert_eq!(plan.effects.len(), 1);
}
