//! *durable before visible*: nothing is readable, acknowledged or sent to a watcher before a quorum has it on
//! disk.
//!
//! Therefore the final list, after the last power cuts, contains everything that was read or watched, unless it was
//! overwritten. In addition, a sole member never boots at a revision below one that was read or watched.

use super::{Evidence, TraceFinding, acknowledged_stays};
use crate::trace::TraceEvent;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let mut findings = lost(evidence);

    if evidence.is_sole() {
        findings.extend(forgotten_at_boot(evidence));
    }

    findings
}

fn forgotten_at_boot(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let boots = evidence
        .trace
        .iter()
        .enumerate()
        .filter_map(|(index, timed)| match timed.event {
            TraceEvent::Booted { revision, .. } => {
                evidence.examined();
                Some((index, revision))
            }
            _ => None,
        });

    let lost = boots.filter_map(|(index, revision)| {
        let seen = evidence.timeline.observed_before(index);

        (revision < seen).then(|| {
            (
                index,
                format!("booted at {revision} although {seen} was read before"),
            )
        })
    });

    lost.collect()
}

/// Versions that were read or watched and that the final list does not contain.
fn lost(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;
    let mut findings = Vec::new();
    let lists = acknowledged_stays::last_lists(timeline);

    for (revision, fact) in &timeline.facts {
        let Some((listed, items)) = lists
            .get(fact.key.resource)
            .filter(|(index, _)| fact.seen < *index)
        else {
            continue;
        };

        evidence.examined();

        let found = items
            .iter()
            .find(|(key, _)| *key == fact.key)
            .map(|(_, version)| *version);

        if !acknowledged_stays::stays(timeline, &fact.key, fact.deleted, *revision, found) {
            let found = found.map_or("nothing".into(), |found| found.to_string());

            let text = format!(
                "{} was read at {revision}, but the final list has {found}",
                fact.key
            );

            findings.push((*listed, text));
        }
    }

    findings
}
