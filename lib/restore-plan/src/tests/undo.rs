//! An undo gives the dataset that was replaced, or is refused. It used to take a backup if that dataset was out of reach, and the
//! result of the first restore if two had overlapped.

use super::*;

/// The revision in the line of the undo. The volume had the dataset `first` then.
const REVISION: u64 = 7;

/// The switch away from a dataset at a second, by a restore with this undo or else by a move.
type Switch = (&'static str, i64, Option<u64>);

#[derive(Default)]
struct Case {
    /// The oldest first.
    switches: Vec<Switch>,
    named: &'static str,
    /// The datasets that the node lists, with the seconds of their last changes.
    held: Vec<(&'static str, i64)>,
    is_created_again: bool,
}

/// The dataset that the claim gets, or else the kind of the choice or of the obstacle.
fn outcome(case: &Case) -> String {
    let former = |(id, until, undo_revision): &Switch| FormerDataset {
        at: dataset(id),
        until: second(*until),
        rewound_to: undo_revision.map(|_| second(1)),
        undo_revision: *undo_revision,
    };

    let held = |(id, changed): &(&str, i64)| HeldDataset {
        at: dataset(id),
        changed: Some(second(*changed)),
    };

    let last = DatasetLineage {
        named: dataset(case.named),
        former: case.switches.iter().rev().take(32).map(former).collect(),
    };

    let mut states = volume("a", "b", &[BackupAt(1)]);
    states.held = case.held.iter().map(held).collect();

    if case.is_created_again {
        states.present = CurrentVolume::Other;
    } else {
        states.present = CurrentVolume::Same(last.clone());
    }

    match lineage_for_undo(states.then.as_ref().unwrap(), last, REVISION) {
        Ok(Some(lineage)) => states.then = Some(lineage),
        Ok(None) => return "no undo".to_owned(),
        Err(obstacle) => return format!("{obstacle:?}"),
    }

    let moment = RestorePoint {
        at: Some(second(5)),
        revision: Some(REVISION),
        named: None,
    };

    let group = [states];

    match (
        undo_refusal(&group, moment),
        &crate::undo::choose(&group, moment)[0],
    ) {
        (Some(refusal), DataChoice::Nothing) => format!("{:?}", refusal.obstacle),
        (None, DataChoice::Kept { at, .. }) => at.dataset_id.as_ref().unwrap().to_string(),
        (None, DataChoice::Left { .. }) => "stays".to_owned(),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn check(switches: &[Switch], named: &'static str, held: &[(&'static str, i64)], expected: &str) {
    let case = Case {
        switches: switches.to_vec(),
        named,
        held: held.to_vec(),
        ..Case::default()
    };

    assert_eq!(outcome(&case), expected);
}

const RESTORE: Switch = ("first", 10, Some(REVISION));
const NOT_KEPT: &str = "NotKept { host: \"n\" }";

#[test]
fn an_undo_takes_the_replaced_dataset_or_nothing() {
    check(&[RESTORE], "next", &[("first", 9)], "first");
    check(&[RESTORE], "next", &[], NOT_KEPT);
    check(&[("first", 10, Some(6))], "next", &[("first", 9)], "no undo");

    let after_a_move = [("first", 8, None), ("moved", 10, Some(REVISION))];
    check(&after_a_move, "next", &[("first", 7), ("moved", 9)], "moved");
    check(&after_a_move, "next", &[("first", 7)], NOT_KEPT);
}

#[test]
fn each_line_of_restores_that_an_earlier_version_let_overlap_returns_to_the_state_before_both() {
    let held = [("first", 9), ("between", 11)];

    for revision_of_first in [6, REVISION] {
        let switches = [
            ("first", 10, Some(revision_of_first)),
            ("between", 12, Some(REVISION)),
        ];
        check(&switches, "next", &held, "first");
    }
}

#[test]
fn a_dataset_that_was_used_again_counts_only_if_it_is_unchanged() {
    let undone = [RESTORE, ("next", 12, Some(8))];
    check(&undone, "first", &[], "stays");

    let replaced_again = [RESTORE, ("next", 12, Some(8)), ("first", 14, Some(9))];
    check(&replaced_again, "third", &[("first", 9)], "first");
    check(&replaced_again, "third", &[("first", 13)], "Changed");
}

#[test]
fn a_revision_that_the_volume_has_forgotten_is_refused() {
    let moves = (11..50).map(|second| ("other", second, None));
    let switches: Vec<Switch> = [RESTORE].into_iter().chain(moves).collect();

    check(&switches[..32], "next", &[("first", 9)], "first");
    check(&switches, "next", &[("first", 9)], "Forgotten");
}

#[test]
fn a_claim_that_was_created_again_gets_what_its_predecessor_has_lost() {
    for (held, expected) in [(vec![("first", 9)], "first"), (vec![("next", 11)], NOT_KEPT)] {
        let case = Case {
            switches: vec![RESTORE],
            named: "next",
            held,
            is_created_again: true,
        };

        assert_eq!(outcome(&case), expected);
    }
}
