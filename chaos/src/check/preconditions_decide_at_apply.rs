//! *preconditions decide at apply*: a transaction is applied only if all its preconditions hold in the state right
//! before it. It is refused only because of one that did not hold at some time during the call.

use super::{Evidence, Timeline, TraceFinding, TracedCall, TracedObjectState};
use crate::types::{NAMES, RESOURCES, SimKey, SimPrecondition, SimResponse, SimTransaction, WriteStep};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    evidence
        .timeline
        .calls
        .values()
        .filter_map(|call| decided(evidence, call))
        .collect()
}

fn decided(evidence: &Evidence<'_>, call: &TracedCall) -> Option<TraceFinding> {
    let timeline = &evidence.timeline;
    let write = call.write()?;
    let end = call.answer.as_ref().map_or(call.called, |(index, _)| *index);

    if let Some((_, SimResponse::Refused { guard })) = &call.answer {
        evidence.examined();
        return wrongly_refused(timeline, call, write, end, *guard).map(|text| (end, text));
    }

    // It was applied, even if its client got no answer.
    let before = timeline.range(call)?.0.checked_sub(1)?;
    evidence.examined();

    let broken = write
        .guards
        .iter()
        .find(|guard| holds(timeline, guard, before) == Some(false));

    if let Some(guard) = broken {
        return Some((
            end,
            format!(
                "#{} was applied at {before}, but `{guard}` did not hold",
                call.number
            ),
        ));
    }

    None
}

fn wrongly_refused(
    timeline: &Timeline,
    call: &TracedCall,
    write: &SimTransaction,
    end: usize,
    index: usize,
) -> Option<String> {
    let moments = timeline.observed_before(call.called)..=timeline.ceiling(end);
    let number = call.number;

    if let Some(guard) = write.guards.get(index) {
        // A precondition on compacted history is refused, too.
        if matches!(guard, SimPrecondition::Unchanged(..)) {
            return None;
        }

        let held = |at| holds(timeline, guard, at) == Some(true);

        return moments.clone().all(held).then(|| {
            format!(
                "#{number} was refused although `{guard}` held from {} to {}",
                moments.start(),
                moments.end()
            )
        });
    }

    // An index beyond the preconditions is a deletion of an object that does not exist. The fence has a separate check.
    let step = index
        .checked_sub(write.guards.len())
        .and_then(|step| Some((step, write.steps.get(step)?)));

    let (step, WriteStep::Delete(key)) = step? else {
        return (index != usize::MAX)
            .then(|| format!("#{number} was refused by precondition {index}, which it does not have"));
    };

    let earlier = write.steps[..step].iter().any(|earlier| earlier.key() == key);
    let there = |at| matches!(timeline.state(key, at), TracedObjectState::Present(_));
    (!earlier && moments.clone().all(there)).then(|| format!("#{number} was refused although {key} existed"))
}

/// Whether a precondition holds at a revision; `None` if the trace does not show it.
fn holds(timeline: &Timeline, guard: &SimPrecondition, at: u64) -> Option<bool> {
    let present = |key: &SimKey| match timeline.state(key, at) {
        TracedObjectState::Present(version) => Some(Some(version)),
        TracedObjectState::Absent => Some(None),
        TracedObjectState::Unclear => None,
    };

    match guard {
        SimPrecondition::Absent(key) => present(key).map(|version| version.is_none()),
        SimPrecondition::Exists(key) => present(key).map(|version| version.is_some()),
        SimPrecondition::At(key, revision) => {
            present(key).map(|version| version.is_some_and(|version| version.revision == *revision))
        }
        SimPrecondition::Uid(key, uid) => {
            present(key).map(|version| version.is_some_and(|version| version.content.uid == *uid))
        }
        SimPrecondition::Tag(key, tag) => {
            present(key).map(|version| version.is_some_and(|version| version.content.tag == *tag))
        }
        SimPrecondition::NamespaceEmpty(namespace) => {
            let empty = RESOURCES[1..]
                .iter()
                .map(|resource| is_empty(timeline, resource, namespace, at));

            empty.reduce(both)?
        }
        SimPrecondition::RangeEmpty(resource, namespace) => is_empty(timeline, resource, namespace, at),
        SimPrecondition::Unchanged(scope, since) => {
            let mut changes = timeline.facts.range(since + 1..=at.max(since + 1));

            let changed = changes.any(|(revision, fact)| {
                *revision <= at && timeline.concerns(scope, *revision, fact) == Some(true)
            });

            match changed {
                true => Some(false),
                false if timeline.blind_within(*since, at) => None,
                false => Some(true),
            }
        }
    }
}

fn is_empty(timeline: &Timeline, resource: &'static str, namespace: &'static str, at: u64) -> Option<bool> {
    let empty = NAMES.iter().map(|name| {
        match timeline.state(
            &SimKey {
                resource,
                namespace,
                name,
            },
            at,
        ) {
            TracedObjectState::Present(_) => Some(false),
            TracedObjectState::Absent => Some(true),
            TracedObjectState::Unclear => None,
        }
    });

    empty.reduce(both)?
}

/// Logical and for three values.
fn both(one: Option<bool>, other: Option<bool>) -> Option<bool> {
    match (one, other) {
        (Some(false), _) | (_, Some(false)) => Some(false),
        (Some(true), Some(true)) => Some(true),
        _ => None,
    }
}
