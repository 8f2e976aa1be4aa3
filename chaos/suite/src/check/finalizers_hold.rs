//! An object with an acknowledged finalizer exists until the finalizer is removed.

use std::collections::BTreeSet;

use super::verdict::Verdict;
use crate::history::{Entry, Fact, Outcome};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    let mut released = BTreeSet::new();
    for entry in history {
        match entry.fact {
            Fact::Release(object) if entry.outcome != Outcome::Failed => drop(released.insert(object)),
            Fact::Gone(object) => {
                verdict.demand(released.contains(&object), "a finalizer was skipped", &[entry])
            }
            _ => {}
        }
    }
}
