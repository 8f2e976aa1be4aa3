//! *an old disk loses nothing*: after members have returned with older data, the cluster continues after its last acknowledged
//! write. A write that got one of the earlier revisions would have replaced another one.
//!
//! The other checks see the same runs, so *fenced* finds a second leader in a term.

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;
use crate::types::SimResponse;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let mut events = evidence.trace.iter();

    let Some(rollback) = events.position(|timed| matches!(timed.event, TraceEvent::RolledBack { .. })) else {
        return Vec::new();
    };

    let calls = evidence.timeline.calls.values();

    let acknowledged = calls.clone().filter_map(|call| match call.answer {
        Some((answered, SimResponse::Applied { last, .. })) if answered < rollback => Some(last),
        _ => None,
    });

    let newest = acknowledged.max().unwrap_or_default();
    let mut findings = Vec::new();

    for call in calls.filter(|call| call.called > rollback) {
        let Some((answered, SimResponse::Applied { first, .. })) = call.answer else {
            continue;
        };

        evidence.examined();

        if first <= newest {
            let number = call.number;
            let text =
                format!("#{number} wrote at {first}, although {newest} was acknowledged before the rollback");
            findings.push((answered, text));
        }
    }

    findings
}
