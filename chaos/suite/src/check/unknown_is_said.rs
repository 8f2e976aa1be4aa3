//! A write that was reported as refused has no effect: every stored object was acknowledged or reported as unknown.

use std::collections::BTreeMap;

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let creations: BTreeMap<u64, &HistoryEntry> = history
        .iter()
        .filter_map(|entry| {
            if let HistoryFact::Add(element) = entry.fact {
                Some((element, entry))
            } else {
                None
            }
        })
        .collect();

    for list in history {
        let HistoryFact::Elements(elements) = &list.fact else {
            continue;
        };

        for element in elements {
            match creations.get(element) {
                Some(entry) => verdict.demand(
                    entry.outcome != EntryOutcome::Failed,
                    "a refused object exists",
                    &[entry, list],
                ),
                None => verdict.fail(format!("{element} exists and was never created"), &[list]),
            }
        }
    }
}
