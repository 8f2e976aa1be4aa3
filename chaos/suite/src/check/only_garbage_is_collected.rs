//! After the faults, a dependent exists if and only if its owner does.

use std::collections::BTreeSet;

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for list in history {
        let Fact::Families { owners, dependents } = &list.fact else { continue };
        let (owners, dependents) = (BTreeSet::from_iter(owners), BTreeSet::from_iter(dependents));
        for entry in history {
            let Fact::Dependent(family) = &entry.fact else { continue };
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
