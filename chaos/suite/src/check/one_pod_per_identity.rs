//! The containers of two pods with the same name in a StatefulSet never run at the same time.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Running(names) = &entry.fact {
            verdict.demand(names.windows(2).all(|pair| pair[0] != pair[1]), "a pod runs twice", &[entry]);
        }
    }
}
