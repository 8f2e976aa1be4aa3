//! Cases for the volumes of one pod and for named backups. `operator` plays random histories of one volume.

mod operator;
mod world;

use api_objects::ids::{DatasetId, SnapshotId, VolumeName};
use api_objects::kept::{DatasetLineage, FormerDataset, HostDataset};

use super::*;

fn second(second: i64) -> Timestamp {
    Timestamp::constant(second, 0)
}

fn copy(id: &str) -> HostDataset {
    HostDataset {
        host: "n".to_owned(),
        copy: Some(DatasetId::new(id)),
    }
}

/// The volume `a` or `b`, which had the copy `first` at the moment. Each word of its description is one of these:
///
/// | Word | Meaning |
/// |---|---|
/// | `3`, `3+` | a backup at second 3; with `+`, together with the other volume |
/// | `~3` | the node has `first`, which was last changed at second 3 |
/// | `deleted`, `moved` | what has become of the volume since |
/// | `replaced` | a restore has given it another copy, and revision 7 undoes that |
fn volume(name: &str, other: &str, description: &str) -> VolumeStates {
    let then = DatasetLineage {
        named: copy("first"),
        former: Vec::new(),
    };

    let mut present = CurrentVolume::Same(then.clone());
    let mut held = Vec::new();
    let mut backups = Vec::new();

    for word in description.split_whitespace() {
        let undo_revision = (word == "replaced").then_some(7);

        let former = vec![FormerDataset {
            at: copy("first"),
            until: second(8),
            rewound_to: None,
            undo_revision,
        }];

        match (word, word.trim_matches(['~', '+']).parse().map(second)) {
            ("deleted", _) => present = CurrentVolume::Deleted(then.clone()),
            (_, Err(_)) => {
                present = CurrentVolume::Same(DatasetLineage {
                    named: copy("next"),
                    former,
                })
            }
            (_, Ok(time)) if word.starts_with('~') => held.push(HeldDataset {
                at: copy("first"),
                changed: Some(time),
            }),
            (_, Ok(time)) => {
                let partners: Vec<_> = word
                    .ends_with('+')
                    .then(|| VolumeName::new(other))
                    .into_iter()
                    .collect();

                backups.push(BackupCandidate {
                    id: SnapshotId::new(&word[..1]),
                    time,
                    kind: BackupKind::Scheduled,
                    copy: None,
                    partners,
                });
            }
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

/// The moment is second 5 and revision 7.
#[test]
fn the_volumes_of_a_pod_show_one_instant() {
    for (case, a, b, expected) in [
        ("the newest common backup", "1+ 2+ 6+", "1+ 2+ 6+", "2 2"),
        ("half of a backup", "1+ 2+", "1+", "1 1"),
        ("a later backup alone", "1+ 5", "1+", "5 1"),
        ("one has no backup", "2+", "6", "2 Nothing"),
        (
            "deleted without a later write",
            "1+ deleted ~5",
            "1+ deleted ~1",
            "Unchanged Unchanged",
        ),
        (
            "one of them was written later",
            "1+ deleted ~6",
            "1+ deleted ~2",
            "1 1",
        ),
        ("one of them has expired", "1+ deleted ~2", "1+ deleted", "1 1"),
        (
            "in use, and written between the backup and the moment",
            "2+ ~3",
            "2+ ~1",
            "Unchanged Unchanged",
        ),
        (
            "in use, and equal to the backup, which repairs damage",
            "2+ ~1",
            "2+ ~1",
            "2 2",
        ),
        (
            "moved without a later write",
            "1+ moved ~2",
            "1+ moved ~2",
            "Kept Kept",
        ),
        ("moved after a later write", "1+ moved ~6", "1+ moved ~2", "1 1"),
        (
            "the stopping pod would write to one",
            "1+ moved ~2",
            "1+ ~2",
            "1 1",
        ),
        (
            "kept data is better than none",
            "moved ~2",
            "1 moved ~6",
            "Kept 1",
        ),
        (
            "an undo has the last writes",
            "1+ replaced ~6",
            "1+ replaced ~6",
            "Kept Kept",
        ),
        (
            "an undo leaves other claims alone",
            "1+ replaced ~6",
            "1+ ~6",
            "Kept Left",
        ),
        ("an undo comes too late", "1+ replaced ~6", "1+ replaced", "1 1"),
    ] {
        let moment = RestorePoint {
            at: Some(second(5)),
            revision: Some(7),
            named: None,
        };

        assert_eq!(
            chosen(moment, vec![volume("a", "b", a), volume("b", "a", b)]),
            expected,
            "{case}"
        );
    }
}

#[test]
fn the_latest_backup_is_one_of_the_present_copy_if_that_has_any() {
    for (present, at, expected) in [("", None, "1"), ("moved", None, "2"), ("", Some(second(9)), "2")] {
        let mut states = volume("a", "", &format!("1 2 {present}"));

        for (backup, id) in states.backups.iter_mut().flatten().zip(["first", "trial"]) {
            backup.copy = Some(DatasetId::new(id));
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

/// A backup is its second, followed by `s` if it is scheduled, by `m` if an earlier version has made it by hand, or by the
/// second of its backup of the objects. The named backup is that of second 3.
#[test]
fn a_named_backup_has_its_own_data_and_no_later_one() {
    let time = |digit: &str| second(digit.parse().unwrap());

    let backup = |word: &str| {
        let kind = match &word[1..] {
            "s" => BackupKind::Scheduled,
            "m" => BackupKind::Manual(None),
            second => BackupKind::Manual(Some(time(second))),
        };

        BackupCandidate {
            id: SnapshotId::new(word),
            time: time(&word[..1]),
            kind,
            copy: None,
            partners: Vec::new(),
        }
    };

    for (case, all, manual_until, expected) in [
        ("a later backup", "2s 43 5s 76", "6", "2s 43"),
        ("the clock of the node is behind", "03 25", "5", "03"),
        ("a snapshot by restic", "43 5m", "9", "43"),
        ("an earlier version", "4s 5m 6m", "9", "5m"),
        ("without volumes", "1m 7m", "6", "1m"),
        ("a scheduled backup", "2s 4m 5s", "3", "2s"),
    ] {
        let all: Vec<_> = all.split(' ').map(backup).collect();

        let named = NamedBackup {
            end: time("3"),
            manual_until: time(manual_until),
        };

        let found = backups::eligible(&all, None, Some(named));

        assert_eq!(
            found
                .iter()
                .map(|one| one.id.as_str())
                .collect::<Vec<_>>()
                .join(" "),
            expected,
            "{case}"
        );
    }
}

#[test]
fn claims_that_share_pods_form_a_group() {
    let names = |letters: &str| letters.chars().map(String::from).collect::<Vec<_>>();
    let found = groups(&["ab", "cb", "dx", "xe"].map(names), &names("abcde"));

    assert_eq!(
        found.iter().map(|group| group.concat()).collect::<Vec<_>>(),
        ["abc", "d", "e"]
    );
}
