//! Cases for the volumes of one pod and for named backups. `operator` plays random histories of one volume.

mod operator;
mod undo;
mod world;

use api_objects::ids::{DatasetId, SnapshotId, VolumeName};
use api_objects::kept::{DatasetLineage, FormerDataset, HostDataset};

use self::Fact::{BackupAt, Deleted, HeldChangedAt, JointBackupAt, Moved, Replaced};
use super::*;

fn second(second: i64) -> Timestamp {
    Timestamp::constant(second, 0)
}

fn dataset(id: &str) -> HostDataset {
    HostDataset {
        host: "n".to_owned(),
        dataset_id: Some(DatasetId::new(id)),
    }
}

/// What is known about a volume. The numbers are seconds.
#[derive(Clone, Copy)]
enum Fact {
    /// A backup of this volume alone.
    BackupAt(i64),
    /// A backup together with the other volume.
    JointBackupAt(i64),
    /// The node has the dataset `first`, which was last changed then.
    HeldChangedAt(i64),
    Deleted,
    Moved,
    /// A restore has given it another dataset, and revision 7 undoes that.
    Replaced,
}

/// The volume `a` or `b`, which had the dataset `first` at the moment.
fn volume(name: &str, other: &str, facts: &[Fact]) -> VolumeStates {
    let then = DatasetLineage {
        named: dataset("first"),
        former: Vec::new(),
    };

    let mut present = CurrentVolume::Same(then.clone());
    let mut held = Vec::new();
    let mut backups = Vec::new();

    let backup = |at: i64, partners| BackupCandidate {
        id: SnapshotId::new(at.to_string()),
        time: second(at),
        kind: BackupKind::Scheduled,
        dataset_id: None,
        partners,
    };

    let with_next_dataset = |undo_revision| {
        CurrentVolume::Same(DatasetLineage {
            named: dataset("next"),
            former: vec![FormerDataset {
                at: dataset("first"),
                until: second(8),
                rewound_to: None,
                undo_revision,
            }],
        })
    };

    for fact in facts {
        match *fact {
            BackupAt(at) => backups.push(backup(at, Vec::new())),
            JointBackupAt(at) => backups.push(backup(at, vec![VolumeName::new(other)])),
            HeldChangedAt(at) => held.push(HeldDataset {
                at: dataset("first"),
                changed: Some(second(at)),
            }),
            Deleted => present = CurrentVolume::Deleted(then.clone()),
            Moved => present = with_next_dataset(None),
            Replaced => present = with_next_dataset(Some(7)),
        }
    }

    VolumeStates {
        claim: name.to_owned(),
        name: VolumeName::new(name),
        then: Some(then),
        present,
        held,
        backups: Some(backups),
    }
}

fn chosen(moment: RestorePoint, group: Vec<VolumeStates>) -> String {
    let request = RestoreRequest {
        command: RestoreCommand::RestoreData,
        scope: RestoreScope::Whole,
        moment,
    };

    let word = |(_, data)| match data {
        DataChoice::Backup { snapshot, .. } => snapshot.to_string(),
        other => format!("{other:?}")
            .chars()
            .take_while(char::is_ascii_alphabetic)
            .collect(),
    };

    let plan = plan(
        &request,
        &RestoreInventory {
            volumes: vec![group],
            ..RestoreInventory::default()
        },
    );

    plan.volumes.into_iter().map(word).collect::<Vec<_>>().join(" ")
}

/// The moment is second 5 and revision 7. The result for a volume is the second of its backup, or else the kind of its choice.
#[test]
fn the_volumes_of_a_pod_show_one_instant() {
    for (case, a, b, expected) in [
        (
            "the newest common backup",
            vec![JointBackupAt(1), JointBackupAt(2), JointBackupAt(6)],
            vec![JointBackupAt(1), JointBackupAt(2), JointBackupAt(6)],
            "2 2",
        ),
        (
            "half of a backup",
            vec![JointBackupAt(1), JointBackupAt(2)],
            vec![JointBackupAt(1)],
            "1 1",
        ),
        (
            "a later backup alone",
            vec![JointBackupAt(1), BackupAt(5)],
            vec![JointBackupAt(1)],
            "5 1",
        ),
        (
            "one has no backup",
            vec![JointBackupAt(2)],
            vec![BackupAt(6)],
            "2 Nothing",
        ),
        (
            "deleted without a later write",
            vec![JointBackupAt(1), Deleted, HeldChangedAt(5)],
            vec![JointBackupAt(1), Deleted, HeldChangedAt(1)],
            "Unchanged Unchanged",
        ),
        (
            "one of them was written later",
            vec![JointBackupAt(1), Deleted, HeldChangedAt(6)],
            vec![JointBackupAt(1), Deleted, HeldChangedAt(2)],
            "1 1",
        ),
        (
            "one of them has expired",
            vec![JointBackupAt(1), Deleted, HeldChangedAt(2)],
            vec![JointBackupAt(1), Deleted],
            "1 1",
        ),
        (
            "in use, and written between the backup and the moment",
            vec![JointBackupAt(2), HeldChangedAt(3)],
            vec![JointBackupAt(2), HeldChangedAt(1)],
            "Unchanged Unchanged",
        ),
        (
            "in use, and equal to the backup, which repairs damage",
            vec![JointBackupAt(2), HeldChangedAt(1)],
            vec![JointBackupAt(2), HeldChangedAt(1)],
            "2 2",
        ),
        (
            "moved without a later write",
            vec![JointBackupAt(1), Moved, HeldChangedAt(2)],
            vec![JointBackupAt(1), Moved, HeldChangedAt(2)],
            "Kept Kept",
        ),
        (
            "moved after a later write",
            vec![JointBackupAt(1), Moved, HeldChangedAt(6)],
            vec![JointBackupAt(1), Moved, HeldChangedAt(2)],
            "1 1",
        ),
        (
            "the stopping pod would write to one",
            vec![JointBackupAt(1), Moved, HeldChangedAt(2)],
            vec![JointBackupAt(1), HeldChangedAt(2)],
            "1 1",
        ),
        (
            "kept data is better than none",
            vec![Moved, HeldChangedAt(2)],
            vec![BackupAt(1), Moved, HeldChangedAt(6)],
            "Kept 1",
        ),
        (
            "an undo has the last writes",
            vec![JointBackupAt(1), Replaced, HeldChangedAt(6)],
            vec![JointBackupAt(1), Replaced, HeldChangedAt(6)],
            "Kept Kept",
        ),
        (
            "an undo leaves other claims alone",
            vec![JointBackupAt(1), Replaced, HeldChangedAt(6)],
            vec![JointBackupAt(1), HeldChangedAt(6)],
            "Kept Left",
        ),
        (
            "an undo never takes a backup",
            vec![JointBackupAt(1), Replaced, HeldChangedAt(6)],
            vec![JointBackupAt(1), Replaced],
            "Kept Nothing",
        ),
    ] {
        let moment = RestorePoint {
            at: Some(second(5)),
            revision: Some(7),
            named: None,
        };

        assert_eq!(
            chosen(moment, vec![volume("a", "b", &a), volume("b", "a", &b)]),
            expected,
            "{case}"
        );
    }
}

#[test]
fn the_latest_backup_is_one_of_the_present_copy_if_that_has_any() {
    for (facts, at, expected) in [
        (vec![BackupAt(1), BackupAt(2)], None, "1"),
        (vec![BackupAt(1), BackupAt(2), Moved], None, "2"),
        (vec![BackupAt(1), BackupAt(2)], Some(second(9)), "2"),
    ] {
        let mut states = volume("a", "b", &facts);

        for (backup, id) in states.backups.iter_mut().flatten().zip(["first", "trial"]) {
            backup.dataset_id = Some(DatasetId::new(id));
        }

        assert_eq!(
            chosen(
                RestorePoint {
                    at,
                    ..RestorePoint::default()
                },
                vec![states]
            ),
            expected
        );
    }
}

/// The named backup of the objects is that of second 3.
#[test]
fn a_named_backup_has_its_own_data_and_no_later_one() {
    let backup = |at: i64, kind: BackupKind| BackupCandidate {
        id: SnapshotId::new(format!("{kind:?} at {at}")),
        time: second(at),
        kind,
        dataset_id: None,
        partners: Vec::new(),
    };

    let scheduled = |at| backup(at, BackupKind::Scheduled);
    let manual_of_earlier_version = |at| backup(at, BackupKind::Manual(None));
    let manual_with_objects_of = |at, objects| backup(at, BackupKind::Manual(Some(second(objects))));

    for (case, all, manual_until, expected) in [
        (
            "a later backup",
            vec![
                scheduled(2),
                manual_with_objects_of(4, 3),
                scheduled(5),
                manual_with_objects_of(7, 6),
            ],
            6,
            vec![scheduled(2), manual_with_objects_of(4, 3)],
        ),
        (
            "the clock of the node is behind",
            vec![manual_with_objects_of(0, 3), manual_with_objects_of(2, 5)],
            5,
            vec![manual_with_objects_of(0, 3)],
        ),
        (
            "a snapshot by restic",
            vec![manual_with_objects_of(4, 3), manual_of_earlier_version(5)],
            9,
            vec![manual_with_objects_of(4, 3)],
        ),
        (
            "an earlier version",
            vec![
                scheduled(4),
                manual_of_earlier_version(5),
                manual_of_earlier_version(6),
            ],
            9,
            vec![manual_of_earlier_version(5)],
        ),
        (
            "without volumes",
            vec![manual_of_earlier_version(1), manual_of_earlier_version(7)],
            6,
            vec![manual_of_earlier_version(1)],
        ),
        (
            "a scheduled backup",
            vec![scheduled(2), manual_of_earlier_version(4), scheduled(5)],
            3,
            vec![scheduled(2)],
        ),
    ] {
        let named = NamedBackup {
            end: second(3),
            manual_until: second(manual_until),
        };

        let found = backups::eligible(&all, None, Some(named));

        let found: Vec<&str> = found.iter().map(|backup| backup.id.as_str()).collect();
        let expected: Vec<&str> = expected.iter().map(|backup| backup.id.as_str()).collect();
        assert_eq!(found, expected, "{case}");
    }
}

#[test]
fn claims_that_share_pods_form_a_group() {
    let names = |names: &[&str]| -> Vec<String> { names.iter().copied().map(String::from).collect() };
    let claims_of_pods = [["a", "b"], ["c", "b"], ["d", "x"], ["x", "e"]].map(|claims| names(&claims));

    let found = groups(&claims_of_pods, &names(&["a", "b", "c", "d", "e"]));

    let found: Vec<String> = found.iter().map(|group| group.join(" ")).collect();
    assert_eq!(found, ["a b c", "d", "e"]);
}
