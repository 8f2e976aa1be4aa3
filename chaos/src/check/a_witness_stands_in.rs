//! *a witness stands in*: within three seconds after the loss of one of two servers, the other one acknowledges writes and
//! leads, even if only the witness had the newest writes. Leadership is never transferred to a witness.

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;
use crate::types::SimResponse;

const INTERRUPTION_MAX_MS: u64 = 3_000;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let Some(witness) = evidence.plan.witness() else {
        return Vec::new();
    };

    let mut findings = Vec::new();

    for (index, timed) in evidence.trace.iter().enumerate() {
        match timed.event {
            TraceEvent::Transfers { from, to } if to == witness => {
                findings.push((index, format!("computer {from} hands over to the witness")));
            }
            TraceEvent::ServerLost { computer } => {
                evidence.examined();
                findings.extend(interruption(evidence, index, 1 - computer).map(|text| (index, text)));
            }
            _ => {}
        }
    }

    findings
}

/// What the survivor has not done in time after the loss at this position of the trace.
fn interruption(evidence: &Evidence<'_>, lost: usize, survivor: usize) -> Option<String> {
    let trace = evidence.trace;
    let end = trace.partition_point(|timed| timed.at_ms <= trace[lost].at_ms + INTERRUPTION_MAX_MS);

    let mut calls = evidence
        .timeline
        .calls
        .values()
        .filter(|call| call.computer == survivor && call.called > lost);

    if !calls
        .any(|call| matches!(call.answer, Some((answered, SimResponse::Applied { .. })) if answered < end))
    {
        return Some(format!(
            "computer {survivor} acknowledges no write within {INTERRUPTION_MAX_MS} ms"
        ));
    }

    let leader = |index: usize| match trace[index].event {
        TraceEvent::Leads { computer, .. } => Some(computer),
        _ => None,
    };

    let mut leaders = (0..lost)
        .rev()
        .find_map(leader)
        .into_iter()
        .chain((lost..end).filter_map(leader));

    let leads = leaders.any(|computer| computer == survivor);
    (!leads).then(|| format!("computer {survivor} does not lead within {INTERRUPTION_MAX_MS} ms"))
}
