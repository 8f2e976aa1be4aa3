//! The report `history=evidence`: what has happened to an object and to those that it controls, and their peak usage.

use super::permissions::EvidenceAccess;
use crate::handlers::history::reach::ReadableRevisions;
use crate::handlers::history::{limit, unreadable};
use crate::resources::evidence::record::{EvidenceClass, EvidenceContent, EvidenceName};
use crate::resources::status::ApiResult;
use crate::state::context::RequestContext;
use api_objects::evidence::ContainerPeak;
use api_objects::tree::remove;
use jiff::Timestamp;
use json_tree::json;
use mvcc::{Key, Revision};
use raft_store::history::{EvidencePlace, HistoryReader};
use schema::Tree;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

const ENTRIES_DEFAULT: usize = 50;
const ENTRIES_MAX: usize = 1000;
/// Number of records that one request reads for the entries. An Event that repeats for a week has a thousand.
const RECORDS_MAX: usize = 3000;
/// Number of records that it reads for the peaks. A pod has a few after its start, and then two a day.
const USAGE_RECORDS_MAX: usize = 500;
/// The pods of other workloads are deleted in each rollout, so their reports leave out the logs of that.
const SHOWING_STOPS: [&str; 3] = ["pods", "jobs.batch", "cronjobs.batch"];

/// The records with one id.
struct EvidenceEntry {
    subject: (String, String),
    content: EvidenceContent,
    /// Whether only the node has reported it so far. The status of the pod says more.
    is_from_log: bool,
}

/// `reach` is that of the permission for the object itself.
pub(crate) fn report(
    context: &RequestContext,
    reader: &mut HistoryReader,
    key: &Key,
    reach: &ReadableRevisions,
) -> ApiResult<Tree> {
    let count_max = limit(context, ENTRIES_DEFAULT, ENTRIES_MAX)?;
    let mut access = EvidenceAccess::new(context, Some(key));
    let mut entries = HashMap::<String, EvidenceEntry>::new();
    let mut peaks = BTreeMap::<String, ContainerPeak>::new();
    let mut peaks_since: Option<Timestamp> = None;
    let mut records = 0;
    let mut usage_records = 0;
    let mut is_cut = false;

    for place in places(reader, key)? {
        let Some(name) = EvidenceName::parse(&place.key.name) else {
            continue;
        };

        if !access.allows(reader, &place.key, place.revision)? {
            continue;
        }

        if name.class == EvidenceClass::Usage {
            usage_records += 1;

            if usage_records > USAGE_RECORDS_MAX {
                continue;
            }
        } else {
            records += 1;
            is_cut |= records > RECORDS_MAX;

            if is_cut {
                continue;
            }
        }

        let Some(content) = access.read(reader, &place)? else {
            continue;
        };

        if !reach.covers(Revision(content.revision)) {
            continue;
        }

        if name.class == EvidenceClass::Usage {
            peaks_since = Some(content.time);

            for peak in content.peaks {
                let known = peaks.entry(peak.container.clone());
                known.and_modify(|known| known.raise(&peak)).or_insert(peak);
            }
        } else if let Some(entry) = entries.get_mut(&content.id) {
            entry.add_older(name.class, content);
        } else if entries.len() < count_max {
            context.spend(content.log.as_ref().map_or(0, String::len))?;
            entries.insert(content.id.clone(), EvidenceEntry::new(name, content));
        } else {
            is_cut = true;
        }
    }

    let mut entries: Vec<_> = entries.into_values().collect();
    entries.sort_by_key(|entry| {
        Reverse((
            entry.content.time,
            entry.content.revision,
            entry.content.id.clone(),
        ))
    });
    let evidence: Tree = entries.iter().map(EvidenceEntry::shown).collect();
    let peaks: Vec<_> = peaks.into_values().collect();

    Ok(json!({"evidence": evidence, "isCut": is_cut, "peaks": peaks, "peaksSince": peaks_since}))
}

/// The records about an object and about those that it controls, newest first.
fn places(reader: &HistoryReader, key: &Key) -> ApiResult<Vec<EvidencePlace>> {
    let shows_stops = SHOWING_STOPS.contains(&&*key.resource);

    let selects = |name: &str| {
        EvidenceName::parse(name).is_some_and(|name| {
            let is_shown = shows_stops || name.class != EvidenceClass::StopLog;
            is_shown
                && name
                    .objects()
                    .any(|object| object == (&*key.resource, &*key.name))
        })
    };

    let find = |namespace: &str| {
        reader
            .find_evidence(Some(namespace), Revision::ZERO, &selects)
            .map_err(unreadable)
    };

    let mut places = find(&key.namespace)?;

    // The Events about objects without a namespace are in this one.
    if key.namespace.is_empty() {
        places.extend(find("default")?);
        places.sort_by_key(|place| Reverse(place.revision));
    }

    Ok(places)
}

fn is_log(class: EvidenceClass) -> bool {
    matches!(class, EvidenceClass::Log | EvidenceClass::StopLog)
}

impl EvidenceEntry {
    fn new(name: EvidenceName<'_>, content: EvidenceContent) -> Self {
        let (resource, subject) = name.subject();

        Self {
            subject: (resource.to_owned(), subject.to_owned()),
            content,
            is_from_log: is_log(name.class),
        }
    }

    fn add_older(&mut self, class: EvidenceClass, older: EvidenceContent) {
        if is_log(class) {
            self.content.log = self.content.log.take().or(older.log);
        } else if self.is_from_log {
            self.is_from_log = false;

            self.content = EvidenceContent {
                log: self.content.log.take(),
                ..older
            };
        } else if class == EvidenceClass::Failure {
            // The entry has the words of the restart, and the moment of the failure.
            self.content.revision = older.revision;
            self.content.time = older.time;
        }
    }

    fn shown(&self) -> Tree {
        let (resource, name) = &self.subject;
        let mut shown = json!(self.content);
        remove(&mut shown, "id");
        shown["resource"] = json!(resource);
        shown["name"] = json!(name);
        shown
    }
}
