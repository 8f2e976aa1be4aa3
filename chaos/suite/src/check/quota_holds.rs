//! At no revision does a namespace have more objects than its quota allows.

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for entry in history {
        if let HistoryFact::Usage { used, hard } = &entry.fact {
            verdict.demand(used <= hard, "the quota is exceeded", &[entry]);
        }
    }
}
