//! *no half transaction*: a reader sees all of a transaction or nothing of it. A revision inside the range of a
//! transaction reads as the last one of the range. Compaction never splits a transaction.

use super::{Evidence, Timeline, TraceFinding, TracedCall};
use crate::trace::TraceEvent;
use crate::types::{SimKey, SimRequest, SimResponse};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;

    let ranges: Vec<(u64, u64)> = timeline
        .calls
        .values()
        .filter_map(|call| timeline.range(call))
        .filter(|(first, last)| first < last)
        .collect();

    let cut = |index: usize, revision: u64, what: &str| {
        evidence.examined();

        let range = ranges
            .iter()
            .find(|(first, last)| *first <= revision && revision < *last);

        range.map(|(first, last)| (index, format!("{what} {revision} lies inside {first}..{last}")))
    };

    let mut findings: Vec<TraceFinding> = Vec::new();

    for (index, timed) in evidence.trace.iter().enumerate() {
        findings.extend(match &timed.event {
            TraceEvent::Booted { revision, .. } => cut(index, *revision, "the boot's revision"),
            TraceEvent::State { revision, oldest, .. } => cut(index, *revision, "the newest revision")
                .or_else(|| cut(index, *oldest, "the oldest revision")),
            TraceEvent::WatchRefused { oldest, .. } => cut(index, *oldest, "the oldest revision"),
            TraceEvent::Answered { answer, .. } => match answer {
                SimResponse::Found { at, .. } | SimResponse::Listed { at, .. } => {
                    cut(index, *at, "the view's revision")
                }
                SimResponse::Compacted { oldest } => cut(index, *oldest, "the oldest revision"),
                _ => None,
            },
            _ => None,
        });
    }

    findings.extend(timeline.calls.values().flat_map(|call| old_list(timeline, call)));
    findings
}

/// A list at an earlier revision must contain exactly the objects at that revision.
fn old_list(timeline: &Timeline, call: &TracedCall) -> Vec<TraceFinding> {
    let SimRequest::ListAt(resource, wanted) = &call.action else {
        return Vec::new();
    };

    let Some((index, SimResponse::Listed { at, items })) = &call.answer else {
        return Vec::new();
    };

    let mut findings = Vec::new();

    if at < wanted && *at < timeline.observed_before(call.called) {
        findings.push((
            *index,
            format!("#{} asked for {wanted} and got {at}", call.number),
        ));
    }

    for key in SimKey::all().into_iter().filter(|key| key.resource == *resource) {
        let found = items
            .iter()
            .find(|(here, _)| *here == key)
            .map(|(_, version)| *version);

        findings.extend(timeline.agrees(&key, *at, found).err().map(|text| (*index, text)));
    }

    findings
}
