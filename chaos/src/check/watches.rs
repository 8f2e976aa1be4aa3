//! The watches of a trace, each with its events in order.

use std::collections::BTreeMap;

use crate::trace::{TimedEvent, TraceEvent};
use crate::types::{SimScope, SimWatchEvent};

/// One watch, from its beginning to its end.
pub(super) struct WatchSegment {
    pub(super) watch: u32,
    pub(super) scope: SimScope,
    pub(super) after: u64,
    pub(super) reports: Vec<(usize, WatchReport)>,
}

/// An event of a watch.
pub(super) enum WatchReport {
    Changes(Vec<SimWatchEvent>),
    Progress(u64),
}

impl WatchSegment {
    /// The name of the watch in the trace.
    pub(super) fn name(&self) -> String {
        format!("watch ~{} of {} after {}", self.watch, self.scope, self.after)
    }

    /// The revision up to which all changes of the set should have been delivered.
    pub(super) fn reached(&self) -> u64 {
        let reached = self.reports.iter().map(|(_, report)| match report {
            WatchReport::Changes(changes) => changes.iter().map(|seen| seen.revision).max().unwrap_or(0),
            WatchReport::Progress(revision) => *revision,
        });

        reached.max().unwrap_or(0).max(self.after)
    }
}

/// Collects the watches of a trace.
pub(super) fn segments(trace: &[TimedEvent]) -> Vec<WatchSegment> {
    let mut segments: BTreeMap<u32, WatchSegment> = BTreeMap::new();

    for (index, timed) in trace.iter().enumerate() {
        let (watch, report) = match &timed.event {
            TraceEvent::WatchOpened {
                watch, scope, after, ..
            } => {
                let watch = *watch;
                let scope = *scope;
                let after = *after;

                segments.insert(
                    watch,
                    WatchSegment {
                        watch,
                        scope,
                        after,
                        reports: Vec::new(),
                    },
                );

                continue;
            }
            TraceEvent::Delivered { watch, changes } => (watch, WatchReport::Changes(changes.clone())),
            TraceEvent::Progress { watch, revision } => (watch, WatchReport::Progress(*revision)),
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
