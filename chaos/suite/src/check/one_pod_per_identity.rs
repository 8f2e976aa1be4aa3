//! The containers of two pods with the same name in a StatefulSet never run at the same time.

use super::verdict::CheckVerdict;
use crate::history::{HistoryEntry, HistoryFact};

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for entry in history {
        if let HistoryFact::Running(names) = &entry.fact {
            verdict.demand(
                names.windows(2).all(|pair| pair[0] != pair[1]),
                "a pod runs twice",
                &[entry],
            );
        }
    }
}
