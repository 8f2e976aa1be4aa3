//! After the faults, a ReplicaSet has as many running pods as were last requested, and no others.

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for entry in history {
        if let HistoryFact::Replicas { wanted, pods } = &entry.fact {
            verdict.demand(wanted == pods, "the number of pods is wrong", &[entry]);
        }
    }
}
