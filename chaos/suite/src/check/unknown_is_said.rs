//! A write that was reported as refused has no effect: every stored object was acknowledged or reported as unknown.

use std::collections::BTreeMap;

use super::verdict::Verdict;
use crate::history::{Entry, Fact, Outcome};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let creations: BTreeMap<u64, &Entry> = history
        .iter()
        .filter_map(|entry| if let Fact::Add(element) = entry.fact { Some((element, entry)) } else { None })
        .collect();
    for list in history {
        let Fact::Elements(elements) = &list.fact else { continue };
        for element in elements {
            match creations.get(element) {
                Some(entry) => verdict.demand(
                    entry.outcome != Outcome::Failed,
                    "a refused object exists",
                    &[entry, list],
                ),
                None => verdict.fail(format!("{element} exists and was never created"), &[list]),
            }
        }
    }
}
