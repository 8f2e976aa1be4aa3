//! The changes of the watched objects that any client knows of, for the checks of watches.

use std::collections::BTreeMap;

use crate::history::{Entry, Fact, Revision, WatchEvent};

/// The value of each revision, and the entry that shows it. An acknowledgement is preferred to an event.
pub struct Changes<'a>(BTreeMap<Revision, (u64, &'a Entry)>);

impl<'a> Changes<'a> {
    pub fn of(history: &'a [Entry]) -> Self {
        let mut all = BTreeMap::new();
        for entry in history.iter().filter(|entry| entry.is_ok()) {
            match &entry.fact {
                Fact::Published { value, revision } => drop(all.insert(*revision, (*value, entry))),
                Fact::Watched { events, .. } => {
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
    pub fn next(&self, after: Revision) -> Option<((Revision, u64), &'a Entry)> {
        self.0.range(after + 1..).next().map(|(revision, (value, entry))| ((*revision, *value), *entry))
    }
}

/// The revisions and values of the events that are no bookmarks.
pub fn delivered(events: &[WatchEvent]) -> impl Iterator<Item = (Revision, u64)> {
    events.iter().filter_map(|event| match *event {
        WatchEvent::Change { revision, value } => Some((revision, value)),
        WatchEvent::Bookmark(_) => None,
    })
}
