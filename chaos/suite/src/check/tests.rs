//! Small histories with known anomalies.

use crate::history::{Entry, Fact, Outcome, Step, WatchEvent};

fn ok(began: u64, ended: u64, fact: Fact) -> Entry {
    Entry { began, ended, server: Some(0), outcome: Outcome::Ok, fact }
}

/// The text of the first violation.
fn found(history: &[Entry]) -> String {
    super::all(history)
        .into_iter()
        .flat_map(|verdict| verdict.violations)
        .next()
        .map(|first| first.text)
        .unwrap_or_default()
}

fn read(value: u64) -> Fact {
    Fact::Read { key: 0, value, revision: 10 + value }
}

fn write(value: u64, expected: Option<u64>) -> Fact {
    Fact::Write { key: 0, value, expected, revision: 10 + value, is_conflict: false }
}

#[test]
fn concurrent_and_unknown_writes_may_take_effect_late() {
    assert_eq!(found(&[ok(1, 9, write(1, None)), ok(2, 3, read(0)), ok(4, 5, read(1))]), "");
    let unknown = Entry { outcome: Outcome::Unknown, ..ok(1, 2, write(1, Some(10))) };
    assert_eq!(found(&[unknown, ok(3, 4, read(0)), ok(5, 6, read(1))]), "");
}

#[test]
fn histories_that_no_register_produces_are_found() {
    let failed = |fact| Entry { outcome: Outcome::Failed, ..ok(3, 4, fact) };
    let conflict = Fact::Write { key: 0, value: 2, expected: Some(11), revision: 0, is_conflict: true };
    for (history, text) in [
        (vec![ok(1, 2, write(1, None)), ok(3, 4, read(0))], "older state"),
        (vec![ok(1, 9, write(1, None)), ok(2, 3, read(1)), ok(4, 5, read(0))], "older state"),
        (vec![ok(1, 2, read(1)), ok(3, 4, write(1, None))], "older state"),
        (vec![ok(1, 4, write(1, Some(10))), ok(2, 3, write(2, Some(10)))], "compare-and-set"),
        (vec![failed(write(1, None)), ok(5, 6, read(1))], "did not write"),
        (vec![ok(1, 2, write(1, None)), failed(conflict)], "conflict"),
    ] {
        assert!(found(&history).contains(text), "{history:?}: {}", found(&history));
    }
}

#[test]
fn anomalies_have_their_names() {
    let append = |list, value| Step::Append { list, value };
    let see = |list, values: &[u64]| Step::Read { list, values: values.to_vec() };
    let at =
        |began, steps: &[Step]| ok(began, began + 5, Fact::Transaction { object: 0, steps: steps.to_vec() });
    let both = || at(0, &[append(0, 1), append(1, 2)]);
    for (name, history) in [
        ("", vec![both(), at(0, &[see(0, &[1]), see(1, &[2])]), at(0, &[see(0, &[])])]),
        (
            "G0",
            vec![both(), at(0, &[append(0, 3), append(1, 4)]), at(0, &[see(0, &[1, 3]), see(1, &[4, 2])])],
        ),
        ("G1a", vec![Entry { outcome: Outcome::Failed, ..both() }, at(0, &[see(0, &[1])])]),
        ("G1b", vec![at(0, &[append(0, 1), append(0, 2)]), at(0, &[see(0, &[1])])]),
        ("G1c", vec![at(0, &[append(0, 1), see(1, &[2])]), at(0, &[append(1, 2), see(0, &[1])])]),
        ("G-single", vec![both(), at(0, &[see(0, &[1]), see(1, &[])])]),
        ("G2-item", vec![at(0, &[see(0, &[]), append(1, 1)]), at(0, &[see(1, &[]), append(0, 2)])]),
        ("G-single-realtime", vec![both(), at(9, &[see(0, &[])])]),
        ("duplicate elements", vec![both(), at(0, &[see(0, &[1, 1])])]),
        ("incompatible order", vec![both(), at(0, &[append(0, 3), see(0, &[3])]), at(0, &[see(0, &[1])])]),
    ] {
        assert_eq!(found(&history).split(':').next(), Some(name));
    }
}

#[test]
fn repeated_and_reordered_events_are_found() {
    for (after, revisions) in [(0, [1, 2, 2]), (0, [1, 3, 2]), (1, [1, 2, 3])] {
        let events = revisions.map(|revision| WatchEvent::Change { revision, value: revision }).into();
        assert_ne!(found(&[ok(0, 1, Fact::Watched { after, events })]), "");
    }
}

#[test]
fn a_restore_may_lack_only_the_writes_within_the_delay() {
    let restored = |lost| ok(lost, lost + 1, Fact::Restored(Vec::new()));
    assert_eq!(found(&[ok(0, 1, Fact::Saved(1)), restored(super::ARCHIVE_DELAY)]), "");
    assert!(found(&[ok(0, 1, Fact::Saved(1)), restored(super::ARCHIVE_DELAY + 1)]).contains("lacks"));
    let refused = Entry { outcome: Outcome::Failed, ..ok(0, 1, Fact::Saved(1)) };
    assert!(found(&[refused, ok(2, 3, Fact::Restored(vec![1]))]).contains("refused"));
}

#[test]
fn lost_and_foreign_data_of_volumes_is_found() {
    let pod = |volume, value, found: &[u64]| {
        ok(value, value, Fact::Appended { volume, value, found: found.into() })
    };
    let unknown = Entry { outcome: Outcome::Unknown, ..pod(0, 2, &[]) };
    assert_eq!(found(&[pod(0, 1, &[]), unknown, pod(0, 3, &[1]), pod(1, 4, &[])]), "");
    assert!(found(&[pod(0, 1, &[]), pod(0, 2, &[])]).contains("lost"));
    assert!(found(&[pod(0, 1, &[]), pod(1, 2, &[1])]).contains("of another"));
}

#[test]
fn every_promise_is_documented() {
    let page = include_str!("../../../../docs/reference/guarantees.md");
    for (promise, _) in super::PROMISES {
        assert!(page.contains(&format!("**{promise}**")), "{promise}");
    }
}
