//! After the faults, every server has each acknowledged creation and deletion.

use std::collections::BTreeSet;

use super::verdict::Verdict;
use crate::history::{Entry, Fact, Outcome};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let removals = history.iter().filter(|entry| entry.outcome != Outcome::Failed);
    let removed: BTreeSet<u64> = removals
        .filter_map(|entry| if let Fact::Remove(element) = entry.fact { Some(element) } else { None })
        .collect();
    for list in history {
        let Fact::Elements(elements) = &list.fact else { continue };
        let elements = BTreeSet::from_iter(elements);
        for entry in history.iter().filter(|entry| entry.is_ok()) {
            match &entry.fact {
                Fact::Add(element) if !removed.contains(element) => {
                    verdict.demand(elements.contains(element), "a created object is lost", &[entry, list]);
                }
                Fact::Remove(element) => {
                    verdict.demand(!elements.contains(element), "a deleted object is back", &[entry, list]);
                }
                _ => {}
            }
        }
    }
}
