//! The watches of a trace, each with its events in order.

use std::collections::BTreeMap;

use crate::trace::{Event, Timed};
use crate::types::{Scope, WatchEvent};

/// One watch, from its beginning to its end.
pub(super) struct Segment {
    pub(super) watch: u32,
    pub(super) scope: Scope,
    pub(super) after: u64,
    pub(super) reports: Vec<(usize, Report)>,
}

/// An event of a watch.
pub(super) enum Report {
    Changes(Vec<WatchEvent>),
    Progress(u64),
}

impl Segment {
    /// The name of the watch in the trace.
    pub(super) fn name(&self) -> String {
        format!("watch ~{} of {} after {}", self.watch, self.scope, self.after)
    }

    /// The revision up to which all changes of the set should have been delivered.
    pub(super) fn reached(&self) -> u64 {
        let reached = self.reports.iter().map(|(_, report)| match report {
            Report::Changes(changes) => changes.iter().map(|seen| seen.revision).max().unwrap_or(0),
            Report::Progress(revision) => *revision,
        });
        reached.max().unwrap_or(0).max(self.after)
    }
}

/// Collects the watches of a trace.
pub(super) fn segments(trace: &[Timed]) -> Vec<Segment> {
    let mut segments: BTreeMap<u32, Segment> = BTreeMap::new();
    for (index, timed) in trace.iter().enumerate() {
        let (watch, report) = match &timed.event {
            Event::WatchOpened { watch, scope, after, .. } => {
                let (watch, scope, after) = (*watch, *scope, *after);
                segments.insert(watch, Segment { watch, scope, after, reports: Vec::new() });
                continue;
            }
            Event::Delivered { watch, changes } => (watch, Report::Changes(changes.clone())),
            Event::Progress { watch, revision } => (watch, Report::Progress(*revision)),
            _ => continue,
        };
        segments
            .get_mut(watch)
            .expect("the beginning of a watch is its first event")
            .reports
            .push((index, report));
    }
    segments.into_values().collect()
}
