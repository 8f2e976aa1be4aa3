//! *history survives*: watches resume and old revisions are readable back to the compaction point. Only a compaction
//! moves that point. A restart does not, and the store's automatic compaction stays within its limits.

use std::collections::BTreeMap;

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;
use crate::types::{SimRequest, SimResponse};

/// Compaction never splits a transaction, so it may remove up to this many revisions more than requested.
const STEPS_MAX: u64 = 3;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;
    let mut findings = Vec::new();

    // What automatic compaction may have removed by the end of the run.
    let mut allowed = timeline
        .newest()
        .saturating_sub(evidence.plan.limits.history_changes_max as u64);

    // The oldest revision that each computer has reported.
    let mut reported: BTreeMap<usize, u64> = BTreeMap::new();

    for (index, timed) in evidence.trace.iter().enumerate() {
        let (computer, requested, oldest) = match &timed.event {
            TraceEvent::Booted { computer, .. } if !evidence.is_sole() => {
                // After a boot it may receive older history again, or be another member.
                reported.remove(computer);
                continue;
            }
            // For a clock that was set forward, all earlier changes are old.
            TraceEvent::Fault { fault, .. }
                if fault.starts_with("ClockJump") && !fault.contains("by_ms: -") =>
            {
                allowed = allowed.max(timeline.observed_before(index));
                continue;
            }
            TraceEvent::Called {
                action: SimRequest::Compact(at),
                ..
            } => {
                allowed = allowed.max(*at);
                continue;
            }
            // The event reports the oldest revision, so a request for the one below it would be refused.
            TraceEvent::State { oldest: 0, .. } => continue,
            TraceEvent::State { computer, oldest, .. } => (*computer, *oldest - 1, *oldest),
            TraceEvent::WatchRefused {
                computer,
                after,
                oldest,
                ..
            } => (*computer, *after, *oldest),
            TraceEvent::Answered {
                call,
                answer: SimResponse::Compacted { oldest },
            } => match timeline.calls.get(call).map(|call| (call.computer, &call.action)) {
                Some((computer, SimRequest::ListAt(_, at))) => (computer, *at, *oldest),
                _ => continue,
            },
            _ => continue,
        };

        evidence.examined();

        if requested >= oldest {
            findings.push((
                index,
                format!("revision {requested} is refused although the oldest is {oldest}"),
            ));
        }

        if oldest >= allowed + STEPS_MAX {
            findings.push((
                index,
                format!("the oldest revision is {oldest}, but only {allowed} may be compacted"),
            ));
        }

        let before = reported.insert(computer, oldest).unwrap_or(0);

        if oldest < before {
            findings.push((
                index,
                format!("the oldest revision is {oldest}, but it was {before} before"),
            ));
        }
    }

    findings
}
