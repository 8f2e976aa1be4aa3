//! Converts a state into the sequence of records of a snapshot, and back.
//!
//! The objects come first, then the history. A version that the history shares with the state or with an earlier change
//! is referred to by its revision instead of being repeated, so that it is also shared after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proto::store as wire;

use crate::entry::{Change, ChangeKind, Entry};
use crate::hash::StateHash;
use crate::state::State;
use crate::types::{Key, Revision};
use crate::wire::{Malformed, entry, kind, origin, read_entry, read_kind, read_origin};

/// The objects of a state, in key order.
pub fn entries(state: &State) -> impl Iterator<Item = wire::Entry> {
    state.view().entries().map(|stored| entry(stored))
}

/// The history of a state, oldest first.
pub fn changes(state: &State) -> impl Iterator<Item = wire::Change> {
    let mut known: BTreeSet<Revision> = state.view().entries().map(|entry| entry.revision).collect();
    let mut once = move |stored: &Arc<Entry>| known.insert(stored.revision).then(|| entry(stored));
    state.history().iter().map(move |change| wire::Change {
        revision: change.revision.0,
        visible: change.visible.0,
        kind: kind(change.kind).into(),
        entry_revision: change.entry.revision.0,
        previous_revision: change.previous.as_ref().map_or(0, |previous| previous.revision.0),
        previous: change.previous.as_ref().and_then(&mut once),
        entry: once(&change.entry),
        origin: change.origin.as_deref().map(origin),
    })
}

/// Computes the state hash of objects one by one, without keeping them.
#[derive(Debug, Default)]
pub struct StateHasher(StateHash);

impl StateHasher {
    /// Adds an object.
    pub fn add(&mut self, message: wire::Entry) -> Result<(), Malformed> {
        self.0.add(read_entry(message)?.digest());
        Ok(())
    }

    /// The hash of a state that contains exactly the added objects.
    pub fn hash(&self) -> StateHash {
        self.0
    }
}

/// Rebuilds a state from its records, which must be passed in the order in which they were written.
#[derive(Debug, Default)]
pub struct Restorer {
    entries: Vec<Arc<Entry>>,
    changes: Vec<Arc<Change>>,
    known: BTreeMap<Revision, Arc<Entry>>,
}

impl Restorer {
    /// Adds an object.
    pub fn entry(&mut self, message: wire::Entry) -> Result<(), Malformed> {
        let entry = self.learn(message)?;
        self.entries.push(entry);
        Ok(())
    }

    /// Adds a change, which must follow the previous one.
    pub fn change(&mut self, message: wire::Change) -> Result<(), Malformed> {
        let revision = Revision(message.revision);
        if self.changes.last().is_some_and(|last| last.revision.next() != revision) {
            return Err(Malformed { what: "the history has a gap" });
        }
        let kind = read_kind(message.kind())?;
        if let Some(previous) = message.previous {
            self.learn(previous)?;
        }
        if let Some(entry) = message.entry {
            self.learn(entry)?;
        }
        let previous = match message.previous_revision {
            0 => None,
            revision => Some(self.version(revision)?),
        };
        let entry = self.version(message.entry_revision)?;
        let visible = Revision(message.visible);
        let fits = match (kind, &previous) {
            (ChangeKind::Created, None) => entry.revision == revision,
            (ChangeKind::Updated, Some(_)) => entry.revision == revision,
            (ChangeKind::Deleted, Some(previous)) => entry.revision == previous.revision,
            _ => false,
        };
        let came_before = previous.as_ref().is_none_or(|previous| previous.revision < revision);
        if !fits || !came_before || visible < revision {
            return Err(Malformed { what: "the fields of a change contradict each other" });
        }
        let origin = message.origin.map(read_origin);
        self.changes.push(Arc::new(Change { revision, visible, kind, entry, previous, origin }));
        Ok(())
    }

    /// The restored state, after a check that the records belong together.
    pub fn finish(self, revision: Revision, compacted: Revision) -> Result<State, Malformed> {
        let first = self.changes.first().map_or(revision.next(), |change| change.revision);
        let last = self.changes.last().map_or(compacted, |change| change.revision);
        if first != compacted.next() || last != revision {
            return Err(Malformed { what: "the history does not end at the revision of the state" });
        }
        let ahead = |visible: Revision| visible > revision;
        if self.entries.iter().any(|entry| ahead(entry.revision))
            || self.changes.iter().any(|change| ahead(change.visible))
        {
            return Err(Malformed { what: "an object is newer than the state" });
        }
        if !self.leads_to_the_state(compacted) {
            return Err(Malformed { what: "the history does not lead to the state" });
        }
        Ok(State::restored(revision, compacted, self.entries, self.changes))
    }

    /// Simulates undoing the history, newest first. Each change must have left the version that the next change of the
    /// same object replaced; the last changes must have left the versions in the state; the first ones must have
    /// replaced versions from before the compaction point. Otherwise a later read at an old revision would fail.
    fn leads_to_the_state(&self, compacted: Revision) -> bool {
        let mut now: BTreeMap<&Key, Revision> =
            self.entries.iter().map(|entry| (&entry.object.key, entry.revision)).collect();
        let is_once_each = now.len() == self.entries.len();
        let is_undone = is_once_each
            && self.changes.iter().rev().all(|change| {
                let key = &change.entry.object.key;
                let left = (change.kind != ChangeKind::Deleted).then_some(change.entry.revision);
                let found = change.previous.as_ref();
                let is_same =
                    now.get(key).copied() == left && found.is_none_or(|previous| previous.object.key == *key);
                match found {
                    Some(previous) => now.insert(key, previous.revision),
                    None => now.remove(key),
                };
                is_same
            });
        is_undone && now.values().all(|revision| *revision <= compacted)
    }

    fn learn(&mut self, message: wire::Entry) -> Result<Arc<Entry>, Malformed> {
        let mut entry = read_entry(message)?;
        self.entries.last().inspect(|last| entry.object.share(&last.object));
        let entry = Arc::new(entry);
        self.known.insert(entry.revision, entry.clone());
        Ok(entry)
    }

    fn version(&self, revision: u64) -> Result<Arc<Entry>, Malformed> {
        let known = self.known.get(&Revision(revision)).cloned();
        known.ok_or(Malformed { what: "a change refers to a version that is missing" })
    }
}
