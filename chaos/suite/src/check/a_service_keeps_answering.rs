//! During rolling updates, every request to a Service is answered through some node.

use super::verdict::CheckVerdict;
use crate::history::{EntryOutcome, HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for entry in history {
        if let HistoryFact::Visit { .. } = &entry.fact {
            verdict.demand(
                entry.outcome != EntryOutcome::Failed,
                "no node led to a pod",
                &[entry],
            );
        }
    }
}
