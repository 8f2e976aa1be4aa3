//! No container acknowledges a write after another one has opened the volumes.

use super::verdict::CheckVerdict;
use super::writers;
use crate::history::HistoryEntry;

pub fn check(history: &[HistoryEntry], verdict: &mut CheckVerdict) {
    for writer in writers::all(history) {
        let evidence = writer.overlap.as_ref().map_or(&[][..], |entries| entries);
        verdict.demand(evidence.is_empty(), "a volume has two writers", evidence);
    }
}
