//! *one revision per change*: each change has a separate revision. Revisions have no gaps and grow in real time, also
//! across restarts. The revisions of a transaction are contiguous.

use super::{Evidence, TraceFinding, TracedCall};
use crate::types::{RESOURCES, SimResponse, SimScope};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;
    let mut findings = timeline.conflicts.clone();

    findings.extend(
        timeline
            .calls
            .values()
            .filter_map(|call| acknowledged(evidence, call)),
    );

    findings.extend(gaps(evidence));
    findings
}

fn acknowledged(evidence: &Evidence<'_>, call: &TracedCall) -> Option<TraceFinding> {
    let write = call.write()?;
    let (index, answer) = call.answer.as_ref()?;

    let SimResponse::Applied {
        first,
        last,
        versions,
    } = answer
    else {
        return None;
    };

    let number = call.number;
    let steps = write.steps.len() as u64;
    evidence.examined();
    let before = evidence.timeline.observed_before(call.called);

    if *first <= before {
        return Some((
            *index,
            format!("#{number} has revision {first} although {before} was known before it"),
        ));
    }

    if last + 1 - first != steps || versions.len() as u64 != steps {
        return Some((
            *index,
            format!("#{number} has {steps} steps and revisions {first}..{last}"),
        ));
    }

    None
}

/// Revisions without a change, although watches of all resources have passed them.
fn gaps(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let segments = &evidence.segments;

    let passed = |resource, revision| {
        segments.iter().any(|segment| {
            segment.scope == SimScope::Resource(resource)
                && segment.after < revision
                && revision <= segment.reached()
        })
    };

    let blind = evidence.timeline.blind().iter();
    let gaps = blind.filter(|revision| RESOURCES.iter().all(|resource| passed(resource, **revision)));
    let end = evidence.trace.len() - 1;

    gaps.map(|revision| (end, format!("revision {revision} changed nothing")))
        .collect()
}
