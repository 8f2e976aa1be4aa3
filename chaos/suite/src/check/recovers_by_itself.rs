//! After the faults, every server answers, watchers catch up and rollouts complete. No server exits by itself.
//! With a witness, writes return while a server is lost.

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for entry in history {
        if let HistoryFact::Finished(_) | HistoryFact::Interruption = &entry.fact {
            verdict.demand(entry.is_ok(), "the cluster did not recover", &[entry]);
        }
    }
}
