//! *prefix*: after a crash in the middle of a commit, the log contains a prefix of the written operations, without
//! gaps.
//!
//! With a gap, the log could not be read, or the watches of all resources would pass over a revision (see *one revision
//! per change*).

use super::{Evidence, Finding};
use crate::trace::Event;
use crate::types::BootError;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<Finding> {
    let damaged = evidence.trace.iter().enumerate().filter_map(|(index, timed)| match &timed.event {
        Event::Booted { .. } => {
            evidence.examined();
            None
        }
        Event::BootFailed { why: BootError::Damaged, .. } => Some((index, "the log is damaged".to_owned())),
        _ => None,
    });
    damaged.collect()
}
