//! After the faults, every server answers, watchers catch up and rollouts complete. No server exits by itself.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Finished(_) = &entry.fact {
            verdict.demand(entry.is_ok(), "the cluster did not recover", &[entry]);
        }
    }
}
