//! The checks: one file for each guarantee of docs/reference/guarantees.md, named after it.
//!
//! A check reads only the trace and the [`Timeline`] that is derived from it. It shares no code and no types with the
//! store. Where the trace does not show enough, a check reports nothing.

mod a_witness_stands_in;
mod acknowledged_stays;
mod an_old_disk_loses_nothing;
mod bookmarks;
mod deterministic_apply;
mod durable_before_visible;
mod fenced;
mod history_survives;
mod linearizable_reads;
mod no_half_transaction;
mod one_revision_per_change;
mod preconditions_decide_at_apply;
mod prefix;
mod reads_outlive_the_disk;
mod recovers_by_itself;
mod timeline;
mod unknown_is_said;
mod watch_loses_nothing;
mod watches;

use std::cell::Cell;
use std::fmt;

pub use timeline::{RevisionChange, Timeline, TracedCall, TracedObjectState};

use watches::{WatchSegment, segments};

use crate::plan::SimPlan;
use crate::tally::{CHECKS as TABLE, LOOKED_AT, SimTally};
use crate::trace::TimedEvent;

/// A broken promise.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TraceViolation {
    /// The name of the promise.
    pub promise: &'static str,
    /// The line of the trace where it shows, from 0.
    pub at: Option<usize>,
    pub text: String,
}

impl fmt::Display for TraceViolation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.promise, self.text)?;

        self.at
            .map_or(Ok(()), |at| write!(formatter, " (line {})", at + 1))
    }
}

/// A finding of a check: the position in the trace, and what is wrong.
type TraceFinding = (usize, String);

/// The input of the checks.
struct Evidence<'a> {
    trace: &'a [TimedEvent],
    timeline: Timeline,
    plan: &'a SimPlan,
    /// All watches with their events.
    segments: Vec<WatchSegment>,
    /// Number of items that the current check has examined.
    looked_at: Cell<u64>,
}

impl Evidence<'_> {
    /// Counts an examined item. A check that examines nothing would find nothing wrong either.
    fn examined(&self) {
        self.looked_at.set(self.looked_at.get() + 1);
    }

    /// Whether the cluster has a single member, which can answer without others.
    fn is_sole(&self) -> bool {
        self.plan.members == 1
    }
}

type TraceCheck = fn(&Evidence<'_>) -> Vec<TraceFinding>;

const CHECKS: [(&str, TraceCheck); 17] = [
    ("durable before visible", durable_before_visible::check),
    ("acknowledged stays", acknowledged_stays::check),
    ("an old disk loses nothing", an_old_disk_loses_nothing::check),
    ("prefix", prefix::check),
    ("one revision per change", one_revision_per_change::check),
    ("no half transaction", no_half_transaction::check),
    (
        "preconditions decide at apply",
        preconditions_decide_at_apply::check,
    ),
    ("fenced", fenced::check),
    ("deterministic apply", deterministic_apply::check),
    ("watch loses nothing", watch_loses_nothing::check),
    ("bookmarks", bookmarks::check),
    ("history survives", history_survives::check),
    ("unknown is said", unknown_is_said::check),
    ("reads outlive the disk", reads_outlive_the_disk::check),
    ("linearizable reads", linearizable_reads::check),
    ("a witness stands in", a_witness_stands_in::check),
    ("recovers by itself", recovers_by_itself::check),
];

/// The names of the checked promises.
pub fn promises() -> impl Iterator<Item = &'static str> {
    CHECKS.iter().map(|(promise, _)| *promise)
}

/// Runs all checks on a trace.
pub fn all(trace: &[TimedEvent], plan: &SimPlan, tally: &mut SimTally) -> Vec<TraceViolation> {
    let timeline = Timeline::of(trace);
    let segments = segments(trace);

    let evidence = Evidence {
        trace,
        timeline,
        plan,
        segments,
        looked_at: Cell::new(0),
    };

    let mut violations = Vec::new();

    for (promise, check) in &CHECKS {
        let findings = check(&evidence).into_iter();

        violations.extend(findings.map(|(at, text)| TraceViolation {
            promise,
            at: Some(at),
            text,
        }));

        tally.add(TABLE, promise, LOOKED_AT, evidence.looked_at.take());
    }

    violations
}
