//! After the faults, every server has each acknowledged creation and deletion.

use std::collections::BTreeSet;

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let removals = history
        .iter()
        .filter(|entry| entry.outcome != EntryOutcome::Failed);

    let removed: BTreeSet<u64> = removals
        .filter_map(|entry| {
            if let HistoryFact::Remove(element) = entry.fact {
                Some(element)
            } else {
                None
            }
        })
        .collect();

    for list in history {
        let HistoryFact::Elements(elements) = &list.fact else {
            continue;
        };

        let elements: BTreeSet<_> = elements.iter().collect();

        for entry in history.iter().filter(|entry| entry.is_ok()) {
            match &entry.fact {
                HistoryFact::Add(element) if !removed.contains(element) => {
                    verdict.demand(
                        elements.contains(element),
                        "a created object is lost",
                        &[entry, list],
                    );
                }
                HistoryFact::Remove(element) => {
                    verdict.demand(
                        !elements.contains(element),
                        "a deleted object is back",
                        &[entry, list],
                    );
                }
                _ => {}
            }
        }
    }
}
