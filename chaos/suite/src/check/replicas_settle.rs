//! After the faults, a ReplicaSet has as many running pods as were last requested, and no others.

use super::verdict::Verdict;
use crate::history::{Entry, Fact};

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for entry in history {
        if let Fact::Replicas { wanted, pods } = &entry.fact {
            verdict.demand(wanted == pods, "the number of pods is wrong", &[entry]);
        }
    }
}
