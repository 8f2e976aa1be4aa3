//! No container acknowledges a write after another one has opened the volumes.

use super::verdict::Verdict;
use super::writers;
use crate::history::Entry;

pub fn check(history: &[Entry], verdict: &mut Verdict) {
    for writer in writers::all(history) {
        let evidence = writer.overlap.as_ref().map_or(&[][..], |entries| entries);
        verdict.demand(evidence.is_empty(), "a volume has two writers", evidence);
    }
}
