//! *prefix*: after a crash in the middle of a commit, the log contains a prefix of the written operations, without
//! gaps.
//!
//! With a gap, the log could not be read, or the watches of all resources would pass over a revision (see *one revision
//! per change*).

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;
use crate::types::BootError;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let damaged = evidence
        .trace
        .iter()
        .enumerate()
        .filter_map(|(index, timed)| match &timed.event {
            TraceEvent::Booted { .. } => {
                evidence.examined();
                None
            }
            TraceEvent::BootFailed {
                why: BootError::Damaged,
                ..
            } => Some((index, "the log is damaged".to_owned())),
            _ => None,
        });

    damaged.collect()
}
