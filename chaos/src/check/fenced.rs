//! *fenced*: a write that is fenced by a term is refused in any other term, and each start of a member is a new term.
//!
//! A term has one leader. A write that begins after a member has begun to lead in a term cannot be applied in an
//! earlier term, because a quorum has promised to follow only the new leader.

use std::collections::BTreeMap;

use super::{Evidence, TraceFinding, TracedCall};
use crate::trace::TraceEvent;
use crate::types::SimResponse;

/// The position in the trace where a member began to lead, and its term.
type LeadershipStart = (usize, u64);

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let mut findings = Vec::new();
    let mut terms: Vec<LeadershipStart> = Vec::new();
    let mut leaders = BTreeMap::new();
    let mut last = BTreeMap::new();

    for (index, timed) in evidence.trace.iter().enumerate() {
        let TraceEvent::Leads { computer, term } = timed.event else {
            continue;
        };

        evidence.examined();

        if let Some(before) = last.insert(computer, term).filter(|before| *before >= term) {
            findings.push((
                index,
                format!("computer {computer} leads in term {term} after {before}"),
            ));
        }

        if let Some(other) = leaders.insert(term, computer).filter(|other| *other != computer) {
            findings.push((
                index,
                format!("computers {other} and {computer} lead in term {term}"),
            ));
        }

        terms.push((index, term));
    }

    findings.extend(
        evidence
            .timeline
            .calls
            .values()
            .filter_map(|call| fenced(evidence, &terms, call)),
    );

    findings
}

fn fenced(evidence: &Evidence<'_>, terms: &[LeadershipStart], call: &TracedCall) -> Option<TraceFinding> {
    let fence = call.write()?.fence?;
    let (index, answer) = call.answer.as_ref()?;
    evidence.examined();
    let possible = possible(terms, call.called, *index);

    match answer {
        SimResponse::Applied { .. } if possible.iter().all(|term| *term != fence) => Some((
            *index,
            format!("#{} was applied although its term {fence} is over", call.number),
        )),
        SimResponse::Refused { guard: usize::MAX } if possible.iter().all(|term| *term == fence) => Some((
            *index,
            format!(
                "#{} was refused by its fence although the term is {fence}",
                call.number
            ),
        )),
        _ => None,
    }
}

/// The terms in which a call may have been decided: the newest one when it began, those that began during the call, and
/// the next one, because the trace shows a term a moment after it has begun.
fn possible(terms: &[LeadershipStart], called: usize, answered: usize) -> Vec<u64> {
    let newest = terms
        .iter()
        .filter(|(index, _)| *index < called)
        .map(|(_, term)| *term)
        .max();

    let later = terms.iter().skip_while(|(index, _)| *index < called);

    let until = later
        .clone()
        .position(|(index, _)| *index > answered)
        .map_or(usize::MAX, |next| next + 1);

    newest
        .into_iter()
        .chain(later.take(until).map(|(_, term)| *term))
        .collect()
}
