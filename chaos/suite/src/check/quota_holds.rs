//! At no revision does a namespace have more objects than its quota allows.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Usage { used, hard } = &entry.fact {
            verdict.demand(used <= hard, "the quota is exceeded", &[entry]);
        }
    }
}
