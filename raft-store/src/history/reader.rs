//! Reads the history: one state, with the recent changes and the generations that lead to it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use mvcc::{Key, Revision, StoreState, View};

use super::FLEETING;
use super::generation::{HistoryGeneration, RevisionRange};
use super::kept::KeptChanges;
use super::mark::RevisionTime;
use super::record::{HistoryRecord, damaged};

/// The history up to one state.
pub struct HistoryReader {
    pub(super) oldest: RevisionTime,
    pub(super) state: Arc<StoreState>,
    pub(super) generations: Vec<(RevisionRange, Arc<HistoryGeneration>)>,
    pub(super) recent: Vec<HistoryRecord>,
    pub(super) older: OlderHistory,
    /// The chunk that was read last.
    pub(super) chunk: Vec<HistoryRecord>,
    pub(super) meter: Option<ReadMeter>,
}

/// What is kept from before the oldest state.
#[derive(Default)]
pub(super) struct OlderHistory {
    pub(super) changes: Option<Arc<KeptChanges>>,
    pub(super) deletions: Option<Arc<KeptChanges>>,
    /// Whether a part of it is still being written after an overload.
    pub(super) is_unwritten: bool,
    pub(super) includes_deletions: bool,
    /// Whether the reader has looked for the revision of a time in the kept changes.
    pub(super) has_found_time: AtomicBool,
}

/// Is called for each change that a reader reads, with the bytes of memory that its result keeps of it. An error ends the read.
pub type ReadMeter = Arc<dyn Fn(usize) -> io::Result<()> + Send + Sync>;

/// The memory of a key in the tables from which a view is built.
pub(super) const KEY_BYTES: usize = 128;

/// Selects the objects of a resource, optionally narrowed to a namespace and then to a name.
#[derive(Debug, Clone, Copy)]
pub struct HistoryScope<'a> {
    /// The resource, as in [`Key`].
    pub resource: &'a str,
    /// Empty for a resource without namespaces; `None` for all.
    pub namespace: Option<&'a str>,
    /// Only counts together with a namespace.
    pub name: Option<&'a str>,
}

/// Gets the next change, and says whether it wants another one.
pub(super) type RecordVisitor<'a> = &'a mut dyn FnMut(&HistoryRecord) -> io::Result<bool>;

impl<'a> HistoryScope<'a> {
    /// One object.
    pub fn of(key: &'a Key) -> Self {
        Self {
            resource: &key.resource,
            namespace: Some(&key.namespace),
            name: Some(&key.name),
        }
    }

    pub(super) fn parts(&self) -> Vec<&'a str> {
        [Some(self.resource), self.namespace, self.name]
            .into_iter()
            .map_while(|part| part)
            .collect()
    }
}

impl OlderHistory {
    pub(super) fn check_written(&self) -> io::Result<()> {
        if self.is_unwritten {
            let text = "the history is catching up with a burst of large changes; try again in a minute";
            return Err(io::Error::new(io::ErrorKind::WouldBlock, text));
        }

        Ok(())
    }

    pub(super) fn included_deletions(&self) -> Option<&Arc<KeptChanges>> {
        self.deletions.as_ref().filter(|_| self.includes_deletions)
    }
}

pub(super) fn begins_with(key: &Key, parts: &[&str]) -> bool {
    parts
        .iter()
        .zip([&key.resource, &key.namespace, &key.name])
        .all(|(part, own)| **part == **own)
}

impl HistoryReader {
    /// Reports the work of all later reads to `meter`.
    #[must_use]
    pub fn metered(self, meter: ReadMeter) -> Self {
        Self {
            meter: Some(meter),
            ..self
        }
    }

    /// Includes what is kept for undeleting from before the [oldest](Self::oldest) state in all later reads by revision. The
    /// changes of that time are incomplete, but a view is exact or refused.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] while they are being written after an overload.
    pub fn include_deletions(&mut self) -> io::Result<&mut Self> {
        self.older.check_written()?;
        self.older.includes_deletions = true;
        Ok(self)
    }

    /// The state to which the history leads.
    pub fn now(&self) -> &View {
        self.state.view()
    }

    /// The oldest state that can be read in all namespaces.
    pub fn oldest(&self) -> RevisionTime {
        self.oldest
    }

    /// The newest revision at a time; `None` if the history begins later. Changes of [`FLEETING`] resources count only if
    /// `resource` is one.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn revision_at(&self, resource: &str, time_us: i64) -> io::Result<Option<Revision>> {
        if FLEETING.contains(&resource) {
            let mut changes = self.state.history().iter().rev();

            let is_before =
                |change: &&Arc<mvcc::Change>| change.origin.as_ref().is_some_and(|at| at.time_us <= time_us);

            return Ok(changes.find(is_before).map(|change| change.revision));
        }

        let last = |records: &[HistoryRecord]| {
            records
                .iter()
                .rfind(|record| record.time_us <= time_us)
                .map(|record| record.revision)
        };

        if time_us < self.oldest.time_us {
            return Ok(None);
        }

        if let Some(revision) = last(&self.recent) {
            return Ok(Some(revision));
        }

        for (extent, generation) in self
            .generations
            .iter()
            .rev()
            .filter(|(extent, _)| extent.from.time_us <= time_us)
        {
            if let Some(first) = generation.chunk_at(time_us)? {
                return Ok(last(&generation.chunk(first.min(extent.until.revision))?));
            }
        }

        Ok(Some(self.oldest.revision))
    }

    /// A view in which the objects of the scopes are as they were at a revision. Nothing may be concluded from its other
    /// objects. `None` if the history of a scope begins later.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn view_at(&mut self, scopes: &[HistoryScope<'_>], revision: Revision) -> io::Result<Option<View>> {
        let revision = self.end_of_transaction(revision.min(self.state.revision()));

        if revision < self.oldest.revision && scopes.iter().any(|scope| !FLEETING.contains(&scope.resource)) {
            return self.older_view(scopes, revision);
        }

        let mut versions = BTreeMap::new();

        for scope in scopes {
            if FLEETING.contains(&scope.resource) && revision < self.state.history().oldest() {
                return Ok(None);
            }

            let parts = scope.parts();
            let mut first = BTreeMap::<Vec<u8>, Revision>::new();

            self.revisions(
                &parts,
                revision,
                &mut |object, changed| match first.get_mut(object) {
                    Some(known) => *known = changed.min(*known),
                    None => drop(first.insert(object.to_vec(), changed)),
                },
            )?;

            self.spend(first.keys().map(|object| object.len() + KEY_BYTES).sum())?;

            // In the order of the revisions, so that each chunk is read once.
            for changed in first.into_values().collect::<BTreeSet<_>>() {
                let record = self.record(changed)?;
                let key = record.key.clone();
                let previous = record.previous()?;
                self.spend(previous.as_ref().map_or(0, |entry| entry.object.cost()))?;
                versions.insert(key, previous);
            }

            for record in self
                .in_memory(scope)
                .iter()
                .filter(|record| record.revision > revision)
            {
                if !versions.contains_key(&record.key) {
                    versions.insert(record.key.clone(), record.previous()?);
                }
            }
        }

        Ok(Some(self.now().rewritten(revision, &versions)))
    }

    /// Visits the changes of an object, newest first.
    ///
    /// # Errors
    /// The disk cannot be read, or the visitor fails.
    pub fn changes_of(&mut self, key: &Key, visit: RecordVisitor<'_>) -> io::Result<()> {
        let scope = HistoryScope::of(key);

        for record in self.in_memory(&scope).iter().rev() {
            self.spend(0)?;

            if !visit(record)? {
                return Ok(());
            }
        }

        let mut revisions = BTreeSet::new();

        self.revisions(&scope.parts(), Revision::ZERO, &mut |_, changed| {
            revisions.insert(changed);
        })?;

        for changed in revisions.into_iter().rev() {
            self.spend(0)?;

            if !visit(self.record(changed)?)? {
                return Ok(());
            }
        }

        self.older_changes_of(key, visit)
    }

    /// Visits all changes up to a revision, newest first. If deletions are included, all kept changes follow, in any order.
    ///
    /// # Errors
    /// The disk cannot be read, or the visitor fails.
    pub fn changes(&self, until: Revision, visit: RecordVisitor<'_>) -> io::Result<()> {
        if self.visit_generations(until, visit)? {
            self.older_changes(until, visit)?;
        }

        Ok(())
    }

    /// Visits the changes since the oldest state up to a revision, newest first. Returns whether the visitor wants more.
    pub(super) fn visit_generations(&self, until: Revision, visit: RecordVisitor<'_>) -> io::Result<bool> {
        let mut wants_more = |records: &[HistoryRecord]| {
            self.spend(0)?;

            for record in records.iter().rev().filter(|record| record.revision <= until) {
                if !visit(record)? {
                    return Ok::<_, io::Error>(false);
                }
            }

            Ok(true)
        };

        if !wants_more(&self.recent)? {
            return Ok(false);
        }

        for (extent, generation) in self
            .generations
            .iter()
            .rev()
            .filter(|(extent, _)| extent.from.revision < until)
        {
            let mut next = until.min(extent.until.revision).min(self.state.revision());

            while let chunk = generation.chunk(next)?
                && let Some(first) = chunk.first()
            {
                if !wants_more(&chunk)? {
                    return Ok(false);
                }

                next = Revision(first.revision.0 - 1);
            }
        }

        Ok(true)
    }

    /// The revision before the transaction that contains a change.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn before_transaction(&self, change: &HistoryRecord) -> io::Result<Revision> {
        if let Some(before) = change.before {
            return Ok(before);
        }

        let mut first = change.revision;

        self.visit_generations(change.revision, &mut |record| {
            let is_part = record.visible >= change.revision;
            first = if is_part { record.revision } else { first };
            Ok(is_part)
        })?;

        Ok(Revision(first.0.saturating_sub(1)))
    }

    pub(super) fn spend(&self, kept_bytes: usize) -> io::Result<()> {
        self.meter.as_ref().map_or(Ok(()), |meter| meter(kept_bytes))
    }

    /// A reader never sees half of a transaction.
    fn end_of_transaction(&mut self, revision: Revision) -> Revision {
        if let Ok(visible) = self.state.history().visible(revision) {
            return visible;
        }

        self.record(revision).map_or(revision, |record| record.visible)
    }

    fn in_memory(&self, scope: &HistoryScope<'_>) -> Vec<HistoryRecord> {
        let parts = scope.parts();

        if !FLEETING.contains(&scope.resource) {
            return self
                .recent
                .iter()
                .filter(|record| begins_with(&record.key, &parts))
                .cloned()
                .collect();
        }

        let changes = self
            .state
            .history()
            .iter()
            .filter(|change| begins_with(change.key(), &parts));

        changes
            .map(|change| {
                HistoryRecord::of(change, change.origin.as_ref().map_or(0, |origin| origin.time_us))
            })
            .collect()
    }

    /// Visits the changes on the disk after a revision. After a restart, the disk may be ahead of the state for a moment.
    pub(super) fn revisions(
        &self,
        parts: &[&str],
        after: Revision,
        visit: &mut dyn FnMut(&[u8], Revision),
    ) -> io::Result<()> {
        for (extent, generation) in self
            .generations
            .iter()
            .filter(|(extent, _)| extent.until.revision > after)
        {
            let wanted = after.next()..=extent.until.revision.min(self.state.revision());

            generation.revisions(parts, &mut |object, changed| {
                if wanted.contains(&changed) {
                    visit(object, changed);
                }
            })?;
        }

        Ok(())
    }

    pub(super) fn record(&mut self, revision: Revision) -> io::Result<&HistoryRecord> {
        let find = |records: &[HistoryRecord]| {
            records
                .binary_search_by_key(&revision, |record| record.revision)
                .ok()
        };

        if let Some(at) = find(&self.recent) {
            return Ok(&self.recent[at]);
        }

        if find(&self.chunk).is_none()
            && let Some((_, generation)) = self
                .generations
                .iter()
                .find(|(extent, _)| extent.until.revision >= revision)
        {
            self.chunk = generation.chunk(revision)?;
        }

        find(&self.chunk)
            .map(|at| &self.chunk[at])
            .ok_or_else(|| damaged(format!("revision {revision} is missing")))
    }
}
