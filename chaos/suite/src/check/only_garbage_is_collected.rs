//! After the faults, a dependent exists if and only if its owner does.

use std::collections::BTreeSet;

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for list in history {
        let HistoryFact::Families { owners, dependents } = &list.fact else {
            continue;
        };

        let owners: BTreeSet<_> = owners.iter().collect();
        let dependents: BTreeSet<_> = dependents.iter().collect();

        for entry in history {
            let HistoryFact::Dependent(family) = &entry.fact else {
                continue;
            };

            let exists = dependents.contains(family);

            if owners.contains(family) {
                verdict.demand(
                    exists || !entry.is_ok(),
                    "the dependent of an existing owner is lost",
                    &[entry, list],
                );
            } else {
                verdict.demand(!exists, "an orphan is left", &[entry, list]);
            }
        }
    }
}
