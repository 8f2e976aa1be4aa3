//! An object with an acknowledged finalizer exists until the finalizer is removed.

use std::collections::BTreeSet;

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let mut released = BTreeSet::new();

    for entry in history {
        match entry.fact {
            HistoryFact::Release(object) if entry.outcome != EntryOutcome::Failed => {
                released.insert(object);
            }
            HistoryFact::Gone(object) => {
                verdict.demand(released.contains(&object), "a finalizer was skipped", &[entry])
            }
            _ => {}
        }
    }
}
