//! *linearizable reads*: a read returns every write that any client knew of before the read began, and for each object
//! the version at the revision of the view.

use super::{Evidence, TraceFinding, TracedCall};
use crate::types::{SimKey, SimRequest, SimResponse};

pub(super) fn check(evidence: &Evidence<'_>) -> Vec<TraceFinding> {
    evidence
        .timeline
        .calls
        .values()
        .flat_map(|call| read(evidence, call))
        .collect()
}

fn read(evidence: &Evidence<'_>, call: &TracedCall) -> Vec<TraceFinding> {
    let timeline = &evidence.timeline;

    let Some((index, answer)) = &call.answer else {
        return Vec::new();
    };

    let mut findings = Vec::new();

    let mut old = |at: u64| {
        evidence.examined();
        let seen = timeline.observed_before(call.called);

        if at < seen {
            findings.push((
                *index,
                format!(
                    "#{} reads at {at} although {seen} was known before it",
                    call.number
                ),
            ));
        }
    };

    let disagreements: Vec<String> = match (&call.action, answer) {
        (SimRequest::Read(key), SimResponse::Found { at, version }) => {
            old(*at);
            timeline.agrees(key, *at, *version).err().into_iter().collect()
        }
        (SimRequest::List(resource), SimResponse::Listed { at, items }) => {
            old(*at);
            let sorted = items.is_sorted_by_key(|(key, _)| (key.namespace, key.name));
            let unsorted = (!sorted).then(|| format!("#{} is not in order", call.number));
            let keys = SimKey::all().into_iter().filter(|key| key.resource == *resource);

            let disagreements = keys.filter_map(|key| {
                let found = items
                    .iter()
                    .find(|(here, _)| *here == key)
                    .map(|(_, version)| *version);

                timeline.agrees(&key, *at, found).err()
            });

            unsorted.into_iter().chain(disagreements).collect()
        }
        _ => Vec::new(),
    };

    findings.extend(disagreements.into_iter().map(|text| (*index, text)));
    findings
}
