//! The operations on one object take effect one at a time, each within its interval.
//!
//! Values are unique and carry a resourceVersion, so only one order of the writes is possible and no search is needed: the
//! history is linearizable if that order agrees with real time and with every precondition.

use std::collections::BTreeMap;

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact, Revision};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let mut keys: BTreeMap<u64, Vec<&HistoryEntry>> = BTreeMap::new();

    for entry in history {
        if let HistoryFact::Read { key, .. } | HistoryFact::Write { key, .. } = entry.fact {
            keys.entry(key).or_default().push(entry);
        }
    }

    for operations in keys.values() {
        let revisions = revisions(operations, verdict);

        // A write with an unknown outcome has taken effect if its value was read.
        let effective = operations
            .iter()
            .filter(|entry| entry.is_ok() || may_have_written(entry));

        let mut order: Vec<EntryAtRevision<'_>> = effective
            .filter_map(|entry| Some((*revisions.get(&result(entry).0)?, *entry)))
            .collect();

        order.sort_by_key(|(revision, entry)| (*revision, !is_write(entry), entry.began));
        agrees_with_real_time(&order, verdict);
        agrees_with_a_register(&order, verdict);
        conflicts_have_a_cause(operations, &revisions, verdict);
    }
}

/// An operation with the revision that it wrote or read.
type EntryAtRevision<'a> = (Revision, &'a HistoryEntry);

fn is_write(entry: &HistoryEntry) -> bool {
    matches!(entry.fact, HistoryFact::Write { .. })
}

fn may_have_written(entry: &HistoryEntry) -> bool {
    is_write(entry) && entry.outcome != EntryOutcome::Failed
}

fn result(entry: &HistoryEntry) -> (u64, Revision) {
    match entry.fact {
        HistoryFact::Read { value, revision, .. } | HistoryFact::Write { value, revision, .. } => {
            (value, revision)
        }
        _ => unreachable!("only operations on registers are selected"),
    }
}

/// The revision of each value that was acknowledged or read.
fn revisions(operations: &[&HistoryEntry], verdict: &mut CheckVerdict) -> BTreeMap<u64, Revision> {
    let mut first: BTreeMap<u64, &HistoryEntry> = BTreeMap::new();

    for entry in operations.iter().filter(|entry| entry.is_ok()) {
        let other = *first.entry(result(entry).0).or_insert(entry);

        if result(other) != result(entry) {
            verdict.fail("one write has two resourceVersions", &[other, entry]);
        }
    }

    first.into_values().map(result).collect()
}

/// No operation has ended before an earlier one in the order began.
fn agrees_with_real_time(order: &[EntryAtRevision<'_>], verdict: &mut CheckVerdict) {
    let Some(mut latest) = order.first().map(|(_, entry)| *entry) else {
        return;
    };

    for (_, entry) in order {
        let holds = !entry.is_ok() || entry.ended > latest.began;

        verdict.demand(
            holds,
            "an operation saw an older state than one that had ended before",
            &[entry, latest],
        );

        if entry.began > latest.began {
            latest = entry;
        }
    }
}

/// Plays the order on a register.
fn agrees_with_a_register(order: &[EntryAtRevision<'_>], verdict: &mut CheckVerdict) {
    let mut last: Option<EntryAtRevision<'_>> = None;

    for &(revision, entry) in order {
        let evidence = [last.map_or(entry, |(_, write)| write), entry];

        if let HistoryFact::Write { expected, .. } = entry.fact {
            if last.is_some_and(|(before, _)| before == revision) {
                verdict.fail("two writes have one resourceVersion", &evidence);
            }

            if last
                .zip(expected)
                .is_some_and(|((before, _), expected)| before != expected)
            {
                verdict.fail(
                    "a compare-and-set replaced another version than the expected one",
                    &evidence,
                );
            }

            last = Some((revision, entry));
        } else if result(entry).0 != last.map_or(0, |(_, write)| result(write).0) {
            verdict.fail(
                "a read returned a value that the last write did not write",
                &evidence,
            );
        }
    }
}

/// A compare-and-set fails only if a write that had begun may have replaced the expected version.
fn conflicts_have_a_cause(
    operations: &[&HistoryEntry],
    revisions: &BTreeMap<u64, Revision>,
    verdict: &mut CheckVerdict,
) {
    let mut writes: Vec<&HistoryEntry> = operations
        .iter()
        .copied()
        .filter(|entry| may_have_written(entry))
        .collect();

    writes.sort_by_key(|write| write.began);

    for entry in operations {
        let HistoryFact::Write {
            expected: Some(expected),
            is_conflict: true,
            ..
        } = entry.fact
        else {
            continue;
        };

        let begun = &writes[..writes.partition_point(|write| write.began < entry.ended)];

        let replaces = |write: &&HistoryEntry| {
            revisions
                .get(&result(write).0)
                .is_none_or(|revision| *revision > expected)
        };

        verdict.demand(
            begun.iter().rev().any(replaces),
            "a conflict without a newer version",
            &[entry],
        );
    }
}
