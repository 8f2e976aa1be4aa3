//! *watch loses nothing*: a watch delivers every change of its set after its starting revision once and in order, also
//! if that revision is inside a transaction, and across resumes and restarts.

use std::collections::BTreeSet;

use super::watches::{WatchReport, WatchSegment};
use super::{Evidence, TraceFinding};
use crate::types::SimWatchEvent;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    evidence
        .segments
        .iter()
        .flat_map(|segment| watched(evidence, segment))
        .collect()
}

fn watched(evidence: &Evidence<'_>, segment: &WatchSegment) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;
    let mut findings = Vec::new();
    let mut last = segment.after;
    let mut end = 0;
    let mut delivered = BTreeSet::new();

    for (index, report) in &segment.reports {
        let WatchReport::Changes(changes) = report else {
            continue;
        };

        end = *index;

        for seen in changes {
            evidence.examined();

            if seen.revision <= last {
                let text = format!("{} delivers {} after {last}", segment.name(), seen.revision);
                findings.push((*index, text));
            }

            if !concerns(segment, seen) {
                findings.push((*index, format!("{} delivers {seen}", segment.name())));
            }

            last = last.max(seen.revision);
            delivered.insert(seen.revision);
        }
    }

    for (revision, fact) in timeline
        .facts
        .range(segment.after + 1..=last.max(segment.after + 1))
    {
        let due = *revision <= last && timeline.concerns(&segment.scope, *revision, fact) == Some(true);

        if due && !delivered.contains(revision) {
            findings.push((end, format!("{} misses {revision} {}", segment.name(), fact.key)));
        }
    }

    findings
}

fn concerns(segment: &WatchSegment, seen: &SimWatchEvent) -> bool {
    let mut versions = seen.previous.iter().chain([&seen.version]);
    versions.any(|version| segment.scope.covers(&seen.key, &version.content))
}
