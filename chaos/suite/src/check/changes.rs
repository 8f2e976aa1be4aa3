//! The changes of the watched objects that any client knows of, for the checks of watches.

use std::collections::BTreeMap;

use crate::history::{HistoryEntry, HistoryFact, RecordedWatchEvent, Revision};

/// The value of each revision, and the entry that shows it. An acknowledgement is preferred to an event.
pub struct ChangesByRevision<'a>(BTreeMap<Revision, (u64, &'a HistoryEntry)>);

impl<'a> ChangesByRevision<'a> {
    pub fn of(history: &'a [HistoryEntry]) -> Self {
        let mut all = BTreeMap::new();

        for entry in history.iter().filter(|entry| entry.is_ok()) {
            match &entry.fact {
                HistoryFact::Published { value, revision } => drop(all.insert(*revision, (*value, entry))),
                HistoryFact::Watched { events, .. } => {
                    for (revision, value) in delivered(events) {
                        all.entry(revision).or_insert((value, entry));
                    }
                }
                _ => {}
            }
        }

        Self(all)
    }

    /// The first change after a revision, with the entry that shows it.
    pub fn next(&self, after: Revision) -> Option<((Revision, u64), &'a HistoryEntry)> {
        self.0
            .range(after + 1..)
            .next()
            .map(|(revision, (value, entry))| ((*revision, *value), *entry))
    }
}

/// The revisions and values of the events that are no bookmarks.
pub fn delivered(events: &[RecordedWatchEvent]) -> impl Iterator<Item = (Revision, u64)> {
    events.iter().filter_map(|event| match *event {
        RecordedWatchEvent::Change { revision, value } => Some((revision, value)),
        RecordedWatchEvent::Bookmark(_) => None,
    })
}
