//! *deterministic apply*: members at the same revision have the same state, however each of them reached it.

use std::collections::BTreeMap;

use super::{Evidence, TraceFinding};
use crate::trace::TraceEvent;

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    let mut hashes: BTreeMap<u64, (usize, &str)> = BTreeMap::new();
    let mut findings = Vec::new();

    for (index, timed) in evidence.trace.iter().enumerate() {
        let TraceEvent::State {
            computer,
            revision,
            hash,
            ..
        } = &timed.event
        else {
            continue;
        };

        let (other, expected) = *hashes.entry(*revision).or_insert((*computer, hash));

        if other != *computer {
            evidence.examined();
        }

        if expected != hash {
            let text =
                format!("at {revision} computer {other} has {expected}, computer {computer} has {hash}");

            findings.push((index, text));
        }
    }

    findings
}
