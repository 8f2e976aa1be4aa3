//! After the controllers of a new leader have written, those of a former leader write nothing.

use std::collections::BTreeMap;

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    let mut replaced: BTreeMap<&str, &HistoryEntry> = BTreeMap::new();
    let mut current = "";

    for entry in history {
        let HistoryFact::Controllers(instance) = &entry.fact else {
            continue;
        };

        let successor = replaced.get(instance.as_str()).copied();

        verdict.demand(
            successor.is_none(),
            "replaced controllers have written",
            &[successor.unwrap_or(entry), entry],
        );

        replaced.insert(std::mem::replace(&mut current, instance), entry);
    }
}
