//! *bookmarks*: the reported progress of a watch is a revision up to which every change of its set has been delivered.
//! It never decreases.

use std::collections::BTreeSet;

use super::watches::{WatchReport, WatchSegment};
use super::{Evidence, TraceFinding};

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
    let mut delivered = BTreeSet::new();
    let mut progress = segment.after;

    for (index, report) in &segment.reports {
        match report {
            WatchReport::Changes(changes) => {
                delivered.extend(changes.iter().map(|seen| seen.revision));

                if let Some(late) = changes.iter().find(|seen| seen.revision <= progress) {
                    let text = format!(
                        "{} reported {progress} and then delivers {}",
                        segment.name(),
                        late.revision
                    );

                    findings.push((*index, text));
                }
            }
            WatchReport::Progress(revision) if *revision < progress => {
                findings.push((
                    *index,
                    format!("{} reported {progress}, then {revision}", segment.name()),
                ));
            }
            WatchReport::Progress(revision) => {
                evidence.examined();

                let missing = timeline
                    .facts
                    .range(progress + 1..=(*revision).max(progress + 1))
                    .find(|(at, fact)| {
                        let due = **at <= *revision && !delivered.contains(*at);
                        due && timeline.concerns(&segment.scope, **at, fact) == Some(true)
                    });

                if let Some((missing, _)) = missing {
                    let text = format!(
                        "{} reports {revision} without having delivered {missing}",
                        segment.name()
                    );

                    findings.push((*index, text));
                }

                progress = *revision;
            }
        }
    }

    findings
}
