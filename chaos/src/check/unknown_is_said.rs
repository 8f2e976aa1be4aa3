//! *unknown is said*: a write ends as applied, refused, not appended or unknown. A write that was refused or not
//! appended never takes effect. A write with an unknown outcome takes effect once and completely, or not at all.

use super::{Evidence, RevisionChange, Timeline, TraceFinding, TracedCall};
use crate::types::{SimResponse, SimTransaction, WriteId, WriteStep};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;

    let writes = timeline
        .calls
        .values()
        .filter_map(|call| Some((call, call.write()?)));

    let mut findings: Vec<TraceFinding> = writes
        .flat_map(|(call, write)| resolved(evidence, call, write))
        .collect();

    let deletions = timeline.facts.iter().filter(|(_, fact)| fact.deleted);
    let unexplained = deletions.filter(|(revision, fact)| !explained(timeline, **revision, fact));

    findings.extend(
        unexplained
            .map(|(revision, fact)| (fact.seen, format!("no call deleted {} at {revision}", fact.key))),
    );

    findings
}

fn resolved(evidence: &Evidence<'_>, call: &TracedCall, write: &SimTransaction) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;

    if !matches!(call.answer, Some((_, SimResponse::Applied { .. }))) {
        evidence.examined();
    }

    let mut findings = Vec::new();
    let end = call.answer.as_ref().map_or(call.called, |(index, _)| *index);

    let Some((first, last)) = timeline.range(call) else {
        return findings;
    };

    if let Some((_, SimResponse::Refused { .. } | SimResponse::NotAppended(_))) = &call.answer {
        findings.push((
            end,
            format!("#{} failed but took effect at {first}..{last}", call.number),
        ));
    }

    for ((step, number), revision) in write.steps.iter().zip(0..).zip(first..) {
        let id = WriteId {
            call: call.number,
            step: number,
        };

        let seen = timeline.applied.get(&id).map_or(&[][..], Vec::as_slice);

        if let Some(other) = seen.iter().find(|seen| **seen != revision) {
            findings.push((end, format!("{id} took effect at {revision} and at {other}")));
        }

        // The trace may not show all steps, but it must not show another change in place of one.
        let there = timeline.facts.get(&revision);

        let fits = there.is_none_or(|fact| {
            fact.key == *step.key() && fact.deleted == matches!(step, WriteStep::Delete(_))
        });

        if !fits {
            findings.push((
                end,
                format!("#{} took effect without its step {number}", call.number),
            ));
        }
    }

    findings
}

/// Whether a call deleted the object, or may have deleted it.
fn explained(timeline: &Timeline, revision: u64, fact: &RevisionChange) -> bool {
    let deletes = |call: &TracedCall, step: &WriteStep, number: u64| {
        let may = match &call.answer {
            Some((_, SimResponse::Applied { first, .. })) => first + number == revision,
            Some((_, SimResponse::Unknown)) | None => call.called < fact.seen,
            Some(_) => false,
        };

        may && *step == WriteStep::Delete(fact.key)
    };

    timeline.calls.values().any(|call| {
        let steps = call.write().map_or(&[][..], |write| write.steps.as_slice());

        steps
            .iter()
            .zip(0..)
            .any(|(step, number)| deletes(call, step, number))
    })
}
