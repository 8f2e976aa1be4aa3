//! Small histories with known anomalies.

use crate::history::{
    EntryOutcome, HistoryEntry, HistoryFact, ListOperation, RecordRange, RecordedWatchEvent, VolumeContents,
    VolumeSubcommand,
};

fn ok(began: u64, ended: u64, fact: HistoryFact) -> HistoryEntry {
    HistoryEntry {
        began,
        ended,
        server: Some(0),
        outcome: EntryOutcome::Ok,
        fact,
    }
}

/// The text of the first violation.
fn found(history: &[HistoryEntry]) -> String {
    super::all(history)
        .into_iter()
        .flat_map(|verdict| verdict.violations)
        .next()
        .map(|first| first.text)
        .unwrap_or_default()
}

fn read(value: u64) -> HistoryFact {
    HistoryFact::Read {
        key: 0,
        value,
        revision: 10 + value,
    }
}

fn write(value: u64, expected: Option<u64>) -> HistoryFact {
    HistoryFact::Write {
        key: 0,
        value,
        expected,
        revision: 10 + value,
        is_conflict: false,
    }
}

#[test]
fn concurrent_and_unknown_writes_may_take_effect_late() {
    assert_eq!(
        found(&[ok(1, 9, write(1, None)), ok(2, 3, read(0)), ok(4, 5, read(1))]),
        ""
    );

    let unknown = HistoryEntry {
        outcome: EntryOutcome::Unknown,
        ..ok(1, 2, write(1, Some(10)))
    };

    assert_eq!(found(&[unknown, ok(3, 4, read(0)), ok(5, 6, read(1))]), "");
}

#[test]
fn histories_that_no_register_produces_are_found() {
    let failed = |fact| HistoryEntry {
        outcome: EntryOutcome::Failed,
        ..ok(3, 4, fact)
    };

    let conflict = HistoryFact::Write {
        key: 0,
        value: 2,
        expected: Some(11),
        revision: 0,
        is_conflict: true,
    };

    for (history, text) in [
        (vec![ok(1, 2, write(1, None)), ok(3, 4, read(0))], "older state"),
        (
            vec![ok(1, 9, write(1, None)), ok(2, 3, read(1)), ok(4, 5, read(0))],
            "older state",
        ),
        (vec![ok(1, 2, read(1)), ok(3, 4, write(1, None))], "older state"),
        (
            vec![ok(1, 4, write(1, Some(10))), ok(2, 3, write(2, Some(10)))],
            "compare-and-set",
        ),
        (vec![failed(write(1, None)), ok(5, 6, read(1))], "did not write"),
        (vec![ok(1, 2, write(1, None)), failed(conflict)], "conflict"),
    ] {
        assert!(found(&history).contains(text), "{history:?}: {}", found(&history));
    }
}

#[test]
fn anomalies_have_their_names() {
    let append = |list, value| ListOperation::Append { list, value };

    let see = |list, values: &[u64]| ListOperation::Read {
        list,
        values: values.to_vec(),
    };

    let at = |began, steps: &[ListOperation]| {
        ok(
            began,
            began + 5,
            HistoryFact::Transaction {
                object: 0,
                steps: steps.to_vec(),
            },
        )
    };

    let both = || at(0, &[append(0, 1), append(1, 2)]);

    for (name, history) in [
        (
            "",
            vec![
                both(),
                at(0, &[see(0, &[1]), see(1, &[2])]),
                at(0, &[see(0, &[])]),
            ],
        ),
        (
            "G0",
            vec![
                both(),
                at(0, &[append(0, 3), append(1, 4)]),
                at(0, &[see(0, &[1, 3]), see(1, &[4, 2])]),
            ],
        ),
        (
            "G1a",
            vec![
                HistoryEntry {
                    outcome: EntryOutcome::Failed,
                    ..both()
                },
                at(0, &[see(0, &[1])]),
            ],
        ),
        (
            "G1b",
            vec![at(0, &[append(0, 1), append(0, 2)]), at(0, &[see(0, &[1])])],
        ),
        (
            "G1c",
            vec![
                at(0, &[append(0, 1), see(1, &[2])]),
                at(0, &[append(1, 2), see(0, &[1])]),
            ],
        ),
        ("G-single", vec![both(), at(0, &[see(0, &[1]), see(1, &[])])]),
        (
            "G2-item",
            vec![
                at(0, &[see(0, &[]), append(1, 1)]),
                at(0, &[see(1, &[]), append(0, 2)]),
            ],
        ),
        ("G-single-realtime", vec![both(), at(9, &[see(0, &[])])]),
        ("duplicate elements", vec![both(), at(0, &[see(0, &[1, 1])])]),
        (
            "incompatible order",
            vec![
                both(),
                at(0, &[append(0, 3), see(0, &[3])]),
                at(0, &[see(0, &[1])]),
            ],
        ),
    ] {
        assert_eq!(found(&history).split(':').next(), Some(name));
    }
}

#[test]
fn repeated_and_reordered_events_are_found() {
    for (after, revisions) in [(0, [1, 2, 2]), (0, [1, 3, 2]), (1, [1, 2, 3])] {
        let events = revisions
            .map(|revision| RecordedWatchEvent::Change {
                revision,
                value: revision,
            })
            .into();

        assert_ne!(found(&[ok(0, 1, HistoryFact::Watched { after, events })]), "");
    }
}

#[test]
fn a_restore_may_lack_only_the_writes_within_the_delay() {
    let restored = |lost| ok(lost, lost + 1, HistoryFact::Restored(Vec::new()));

    assert_eq!(
        found(&[ok(0, 1, HistoryFact::Saved(1)), restored(super::ARCHIVE_DELAY)]),
        ""
    );

    assert!(
        found(&[
            ok(0, 1, HistoryFact::Saved(1)),
            restored(super::ARCHIVE_DELAY + 1)
        ])
        .contains("lacks")
    );

    let refused = HistoryEntry {
        outcome: EntryOutcome::Failed,
        ..ok(0, 1, HistoryFact::Saved(1))
    };

    assert!(found(&[refused, ok(2, 3, HistoryFact::Restored(vec![1]))]).contains("refused"));
}

#[test]
fn lost_and_foreign_data_of_volumes_is_found() {
    let pod = |volume, value, found: &[u64]| {
        ok(
            value,
            value,
            HistoryFact::Appended {
                volume,
                value,
                found: found.into(),
            },
        )
    };

    let unknown = HistoryEntry {
        outcome: EntryOutcome::Unknown,
        ..pod(0, 2, &[])
    };

    assert_eq!(
        found(&[pod(0, 1, &[]), unknown, pod(0, 3, &[1]), pod(1, 4, &[])]),
        ""
    );

    assert!(found(&[pod(0, 1, &[]), pod(0, 2, &[])]).contains("lost"));
    assert!(found(&[pod(0, 1, &[]), pod(1, 2, &[1])]).contains("of another"));
}

/// The volumes after writer 1 has brought its four files up to these records.
fn files(last: [u64; 4]) -> VolumeContents {
    std::array::from_fn(|index| {
        vec![RecordRange(
            1,
            if index % 2 == 0 { 1 } else { last[index] },
            last[index],
        )]
    })
}

fn opened(at: u64, writer: u64, found: VolumeContents) -> HistoryEntry {
    ok(
        at,
        at + 1,
        HistoryFact::Opened {
            writer,
            node: String::new(),
            found,
        },
    )
}

fn synced(at: u64, writer: u64, number: u64) -> HistoryEntry {
    ok(at, at + 1, HistoryFact::Synced { writer, number })
}

/// Writer 1 acknowledges record 3, backup 7 is made, and it acknowledges the records 5 and 8. Then come these entries.
fn broken_after_a_backup(entries: &[HistoryEntry]) -> Vec<&'static str> {
    let backup = ok(4, 5, HistoryFact::Operated(VolumeSubcommand::Backup(7)));

    let start = [
        opened(0, 1, VolumeContents::default()),
        synced(2, 1, 3),
        backup,
        synced(6, 1, 5),
        synced(8, 1, 8),
    ];

    super::broken(&super::all(&[&start, entries].concat()))
}

#[test]
fn a_backup_shows_one_instant_of_its_command() {
    let mut gap = files([4; 4]);
    gap[0] = vec![RecordRange(1, 1, 2), RecordRange(1, 4, 4)];
    let wrong = [[5, 5, 3, 3], [4, 4, 5, 5], [5, 4, 5, 5], [2; 4], [6; 4]].map(files);
    let broken = |found| broken_after_a_backup(&[ok(10, 11, HistoryFact::Inspected { backup: 7, found })]);

    for found in [[3; 4], [4, 3, 3, 3], [4, 4, 4, 3], [6, 6, 5, 5]].map(files) {
        assert_eq!(broken(found.clone()), [""; 0], "{found:?}");
    }

    for found in wrong.into_iter().chain([gap, VolumeContents::default()]) {
        assert_eq!(broken(found.clone()), ["a backup is a past state"], "{found:?}");
    }
}

#[test]
fn a_restore_brings_its_backup_back_and_a_recovery_any_past_state() {
    let broken = |operation, found| {
        let inspected = ok(
            6,
            7,
            HistoryFact::Inspected {
                backup: 7,
                found: files([4; 4]),
            },
        );

        broken_after_a_backup(&[
            inspected,
            ok(10, 11, HistoryFact::Operated(operation)),
            opened(12, 2, found),
        ])
    };

    assert_eq!(broken(VolumeSubcommand::Restore(7), files([4; 4])), [""; 0]);

    assert_eq!(
        broken(VolumeSubcommand::Restore(7), files([8; 4])),
        ["a backup is a past state"]
    );

    assert_eq!(broken(VolumeSubcommand::Recover, files([2; 4])), [""; 0]);

    assert_eq!(
        broken(VolumeSubcommand::Recover, files([4, 4, 2, 2])),
        ["a backup is a past state"]
    );

    assert_eq!(
        broken(VolumeSubcommand::Recover, VolumeContents::default()),
        ["a backup is a past state"]
    );
}

#[test]
fn only_a_restore_excuses_the_loss_of_a_synced_record() {
    let moved = |last| {
        broken_after_a_backup(&[
            ok(10, 11, HistoryFact::Operated(VolumeSubcommand::Move)),
            opened(12, 2, files(last)),
        ])
    };

    for (last, is_whole) in [
        ([8; 4], true),
        ([9, 9, 8, 8], true),
        ([8, 8, 8, 7], false),
        ([7; 4], false),
        ([10; 4], false),
    ] {
        assert_eq!(
            moved(last),
            if is_whole {
                &[][..]
            } else {
                &["a move loses nothing"]
            },
            "{last:?}"
        );
    }

    let unknown = HistoryEntry {
        outcome: EntryOutcome::Unknown,
        ..ok(9, 10, HistoryFact::Operated(VolumeSubcommand::Restore(7)))
    };

    let later = synced(20, 1, 9);
    let loss = opened(30, 2, files([4; 4]));

    assert_eq!(
        broken_after_a_backup(&[unknown.clone(), later.clone(), loss.clone()]),
        [""; 0]
    );

    assert_eq!(
        broken_after_a_backup(&[unknown, ok(11, 12, HistoryFact::Settled), later, loss]),
        ["a move loses nothing"]
    );
}

#[test]
fn a_write_after_the_next_writer_has_begun_is_found() {
    let second = opened(10, 2, files([8; 4]));

    assert_eq!(
        broken_after_a_backup(&[second.clone(), synced(12, 2, 1)]),
        [""; 0]
    );

    assert_eq!(
        broken_after_a_backup(&[second, synced(12, 2, 1), synced(14, 1, 9)]),
        ["a volume has one writer"]
    );
}

#[test]
fn every_promise_is_documented() {
    let page = include_str!("../../../../docs/reference/guarantees.md");

    for (promise, _) in super::PROMISES {
        assert!(page.contains(&format!("**{promise}**")), "{promise}");
    }
}
