//! *recovers by itself*: once the faults are over, the writes of all clients are answered, the store boots after the
//! last power cut, and every watcher reaches the newest revision, without intervention.

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let overdue = evidence
        .trace
        .iter()
        .enumerate()
        .filter_map(|(index, timed)| match &timed.event {
            TraceEvent::Calm => {
                evidence.examined();
                None
            }
            TraceEvent::Overdue(what) => Some((index, what.clone())),
            _ => None,
        });

    overdue.collect()
}
