//! *acknowledged stays*: an acknowledged write survives every crash, with its revision; a deleted object
//! stays deleted.
//!
//! The run ends with a power cut and a list of all objects. For each acknowledged step, the list must contain the
//! written version, a newer one, or nothing if the object was deleted later.

use std::collections::BTreeMap;

use super::{Evidence, Timeline, TraceFinding};
use crate::types::{SimKey, SimRequest, SimResponse, SimVersion, WriteStep};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;
    let mut findings = Vec::new();

    for (resource, (listed, items)) in last_lists(timeline) {
        for call in timeline.calls.values() {
            let Some(write) = call.write() else {
                continue;
            };

            let Some((answered, SimResponse::Applied { first, .. })) = &call.answer else {
                continue;
            };

            if *answered > listed {
                continue;
            }

            for (step, revision) in write.steps.iter().zip(*first..) {
                let key = step.key();

                if key.resource != resource {
                    continue;
                }

                evidence.examined();

                let found = items
                    .iter()
                    .find(|(at, _)| at == key)
                    .map(|(_, version)| *version);

                if !stays(
                    timeline,
                    key,
                    matches!(step, WriteStep::Delete(_)),
                    revision,
                    found,
                ) {
                    let found = found.map_or("nothing".into(), |found| found.to_string());

                    let text = format!(
                        "#{} wrote {key} at {revision}, but the final list has {found}",
                        call.number
                    );

                    findings.push((listed, text));
                }
            }
        }
    }

    findings
}

/// A list, and the position in the trace where it was requested.
pub(super) type RequestedList<'a> = (usize, &'a [(SimKey, SimVersion)]);

/// The last list of each resource.
pub(super) fn last_lists(timeline: &Timeline) -> BTreeMap<&'static str, RequestedList<'_>> {
    let mut last: BTreeMap<&'static str, RequestedList<'_>> = BTreeMap::new();

    for call in timeline.calls.values() {
        let SimRequest::List(resource) = &call.action else {
            continue;
        };

        let Some((_, SimResponse::Listed { items, .. })) = &call.answer else {
            continue;
        };

        if last.get(resource).is_none_or(|(before, _)| *before < call.called) {
            last.insert(resource, (call.called, items.as_slice()));
        }
    }

    last
}

/// Whether the final list agrees with a write at a revision.
pub(super) fn stays(
    timeline: &Timeline,
    key: &SimKey,
    is_deleted: bool,
    revision: u64,
    found: Option<SimVersion>,
) -> bool {
    match (is_deleted, found) {
        (false, Some(found)) => found.revision >= revision,
        (true, Some(found)) => found.revision > revision,
        (true, None) => true,
        (false, None) => {
            let mut later = timeline.facts.range(revision + 1..);

            later.any(|(_, fact)| fact.key == *key && fact.deleted)
                || timeline.blind_within(revision, u64::MAX)
        }
    }
}
