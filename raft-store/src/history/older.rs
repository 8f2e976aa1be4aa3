//! Reads the time before the oldest state from the [kept](super::kept) changes. Namespaces reach back to different times there,
//! so every answer is checked to be exact, and refused otherwise.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mvcc::{Entry, Key, Revision, View};

use super::kept::{ChangeGroup, KeptChanges, NAMESPACES};
use super::mark::RevisionTime;
use super::reader::{HistoryReader, HistoryScope, KEY_BYTES, RecordVisitor, begins_with};
use super::record::HistoryRecord;
use super::{EVIDENCE, FLEETING};

/// What the kept changes say about a scope at a revision.
enum OlderScope {
    /// The version of each object; `None` if it did not exist.
    Exact(BTreeMap<Key, Option<Arc<Entry>>>),
    /// A change that matters may be missing.
    Incomplete,
    /// The revision is within a transaction that ends with this one.
    WithinTransaction(Revision),
}

impl HistoryReader {
    /// The oldest state from which on every change of a scope is known.
    pub fn oldest_of(&self, scope: HistoryScope<'_>) -> RevisionTime {
        match &self.older.changes {
            Some(kept) if !FLEETING.contains(&scope.resource) => {
                kept.complete_after(&groups_of(kept, scope)).min(self.oldest)
            }
            _ => self.oldest,
        }
    }

    /// The oldest state from which on every change in a namespace, and of the namespace itself, is known.
    pub fn oldest_in(&self, namespace: &str) -> RevisionTime {
        self.older.changes.as_ref().map_or(self.oldest, |kept| {
            kept.complete_after(&groups_in(kept, namespace)).min(self.oldest)
        })
    }

    /// Like [`Self::revision_at`], but also before the oldest state. A view at such a revision is as at that time, or refused.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn kept_revision_at(&self, resource: &str, time_us: i64) -> io::Result<Option<Revision>> {
        if time_us >= self.oldest.time_us || FLEETING.contains(&resource) {
            return self.revision_at(resource, time_us);
        }

        self.older.has_found_time.store(true, Ordering::Relaxed);
        let newest = self.newest_kept(&|mark| mark.time_us <= time_us)?;
        Ok(newest.map(|mark| mark.revision.min(self.oldest.revision)))
    }

    /// The time of the newest kept change up to a revision before the oldest state.
    ///
    /// # Errors
    /// The disk cannot be read.
    pub fn kept_time_of(&self, revision: Revision) -> io::Result<Option<i64>> {
        let newest = self.newest_kept(&|mark| mark.revision <= revision)?;
        Ok(newest.map(|mark| mark.time_us))
    }

    /// The resources and namespaces that have changed between a revision and the oldest state. `None` if that is unknown.
    pub fn kept_scopes_after(&self, revision: Revision) -> Option<BTreeSet<(Arc<str>, Arc<str>)>> {
        let kept = self.older.changes.as_ref()?;

        let scope = |(namespace, resource): &ChangeGroup| {
            let namespace = if &**resource == NAMESPACES {
                ""
            } else {
                &**namespace
            };
            (resource.clone(), Arc::from(namespace))
        };

        let changed = kept
            .changed_after(revision)
            .filter(|(_, resource)| &**resource != EVIDENCE);

        (revision >= kept.complete_after(&[]).revision).then(|| changed.map(scope).collect())
    }

    /// Visits the changes in a namespace, and of the namespace itself, from a revision back to [`Self::oldest_in`], newest first.
    /// The visitor also gets those of other namespaces since the oldest state.
    ///
    /// # Errors
    /// The disk cannot be read, or the visitor fails.
    pub fn changes_in(&self, namespace: &str, until: Revision, visit: RecordVisitor<'_>) -> io::Result<()> {
        if !self.visit_generations(until, visit)? {
            return Ok(());
        }

        let Some(kept) = &self.older.changes else {
            return Ok(());
        };

        let wanted = self.oldest_in(namespace).revision.next()..=until.min(self.oldest.revision);
        let mut waiting = BTreeMap::<Revision, HistoryRecord>::new();

        // The blocks of several resources overlap. A change has its turn once no unread block can have a newer one.
        for block in kept.newest_first(&groups_in(kept, namespace), *wanted.end()) {
            self.spend(0)?;
            let records = block?;
            let newest = records.last().map_or(Revision::ZERO, |record| record.revision);

            for record in waiting.split_off(&newest).values().rev() {
                if !visit(record)? {
                    return Ok(());
                }
            }

            let records = records
                .into_iter()
                .filter(|record| wanted.contains(&record.revision));
            waiting.extend(records.map(|record| (record.revision, record)));
        }

        for record in waiting.values().rev() {
            if !visit(record)? {
                break;
            }
        }

        Ok(())
    }

    /// Visits the kept changes of an object, newest first. They have no gaps, unless deletions are included.
    pub(super) fn older_changes_of(&self, key: &Key, visit: RecordVisitor<'_>) -> io::Result<()> {
        let scope = HistoryScope::of(key);
        let complete_after = self.oldest_of(scope).revision;

        let sources = [
            (self.older.changes.as_ref(), complete_after, self.oldest.revision),
            (self.older.included_deletions(), Revision::ZERO, complete_after),
        ];

        for (kept, after, until) in sources {
            let Some(kept) = kept else { continue };

            let selects = |record: &HistoryRecord| {
                record.key == *key && (after.next()..=until).contains(&record.revision)
            };

            for group in groups_of(kept, scope) {
                if !self.visit_blocks(kept.of(&group, scope.name, after).rev(), &selects, visit)? {
                    return Ok(());
                }
            }
        }

        Ok(())
    }

    /// Visits all that is kept up to a revision, if deletions are included. A change may be visited twice.
    pub(super) fn older_changes(&self, until: Revision, visit: RecordVisitor<'_>) -> io::Result<()> {
        if !self.older.includes_deletions {
            return Ok(());
        }

        // A generation that still exists has its changes itself.
        let until = until.min(self.oldest.revision);

        for kept in self.older.changes.iter().chain(&self.older.deletions) {
            let groups: Vec<ChangeGroup> = kept.groups().cloned().collect();
            let blocks = kept.newest_first(&groups, until);

            if !self.visit_blocks(blocks, &|record| record.revision <= until, visit)? {
                break;
            }
        }

        Ok(())
    }

    /// Undoes the kept changes in the oldest state. `None` if a change that matters may be missing.
    pub(super) fn older_view(
        &mut self,
        scopes: &[HistoryScope<'_>],
        revision: Revision,
    ) -> io::Result<Option<View>> {
        self.older.check_written()?;

        // The revision of a time was found without the deletions, which may have further changes before that time.
        let is_by_time = self.older.has_found_time.load(Ordering::Relaxed);
        let deletions = self.older.included_deletions().filter(|_| !is_by_time);
        let sources: Vec<Arc<KeptChanges>> = self.older.changes.iter().chain(deletions).cloned().collect();

        if sources.is_empty() || self.oldest.revision > self.state.revision() {
            return Ok(None);
        }

        let Some(oldest) = self.view_at(scopes, self.oldest.revision)? else {
            return Ok(None);
        };

        let mut versions = BTreeMap::new();

        'scopes: for scope in scopes {
            for kept in &sources {
                match self.older_scope(kept, &oldest, *scope, revision)? {
                    OlderScope::Exact(found) => {
                        versions.extend(found);
                        continue 'scopes;
                    }
                    OlderScope::WithinTransaction(end) => return self.view_at(scopes, end),
                    OlderScope::Incomplete => {}
                }
            }

            return Ok(None);
        }

        Ok(Some(oldest.rewritten(revision, &versions)))
    }

    fn older_scope(
        &self,
        kept: &KeptChanges,
        oldest: &View,
        scope: HistoryScope<'_>,
        revision: Revision,
    ) -> io::Result<OlderScope> {
        if FLEETING.contains(&scope.resource) {
            return Ok(OlderScope::Incomplete);
        }

        let parts = scope.parts();
        let name = parts.get(2).copied();
        let groups = groups_of(kept, scope);
        let undone = revision.next()..=self.oldest.revision;
        let mut versions = BTreeMap::new();

        for block in groups.iter().flat_map(|group| kept.of(group, name, revision)) {
            self.spend(0)?;

            for record in block?.iter().filter(|record| undone.contains(&record.revision)) {
                if record.before.is_some_and(|before| before < revision) {
                    return Ok(OlderScope::WithinTransaction(record.visible));
                }

                if begins_with(&record.key, &parts) && !versions.contains_key(&record.key) {
                    let previous = record.previous()?;
                    self.spend(KEY_BYTES + previous.as_ref().map_or(0, |entry| entry.object.cost()))?;
                    versions.insert(record.key.clone(), previous);
                }
            }
        }

        let unchanged: Vec<_> = match parts[..] {
            [resource, namespace, name] => oldest.find(resource, namespace, name).into_iter().collect(),
            _ => oldest.list(scope.resource, scope.namespace, None).collect(),
        };

        for entry in unchanged {
            versions
                .entry(entry.object.key.clone())
                .or_insert_with(|| Some(entry.clone()));
        }

        for version in versions.values_mut() {
            version.take_if(|entry| entry.created > revision);
        }

        // A version that was written before the revision and replaced after it is the right one, whatever else is lost.
        let is_complete = revision >= kept.complete_after(&groups).revision
            || (name.is_some() && versions.values().any(Option::is_some));

        if is_complete
            && versions
                .values()
                .flatten()
                .all(|entry| entry.revision <= revision)
        {
            Ok(OlderScope::Exact(versions))
        } else {
            Ok(OlderScope::Incomplete)
        }
    }

    fn newest_kept(&self, is_early: &dyn Fn(RevisionTime) -> bool) -> io::Result<Option<RevisionTime>> {
        self.older.check_written()?;

        match &self.older.changes {
            Some(kept) => kept.newest(is_early, &|| self.spend(0)),
            None => Ok(None),
        }
    }

    /// Visits the selected changes of each block, newest first. Returns whether the visitor wants more.
    fn visit_blocks(
        &self,
        blocks: impl Iterator<Item = io::Result<Vec<HistoryRecord>>>,
        selects: &dyn Fn(&HistoryRecord) -> bool,
        visit: RecordVisitor<'_>,
    ) -> io::Result<bool> {
        for block in blocks {
            self.spend(0)?;

            for record in block?.iter().rev() {
                if selects(record) && !visit(record)? {
                    return Ok(false);
                }
            }
        }

        Ok(true)
    }
}

/// The groups that have the changes of a scope. The object of a namespace is kept with its contents.
fn groups_of(kept: &KeptChanges, scope: HistoryScope<'_>) -> Vec<ChangeGroup> {
    let namespace = if scope.resource == NAMESPACES {
        scope.namespace.and(scope.name)
    } else {
        scope.namespace
    };

    if let Some(namespace) = namespace {
        return vec![(namespace.into(), scope.resource.into())];
    }

    let groups = kept
        .groups()
        .filter(|(_, resource)| **resource == *scope.resource);
    groups.cloned().collect()
}

/// The groups that have the objects of a namespace. Its history is complete also if it has lost evidence.
fn groups_in(kept: &KeptChanges, namespace: &str) -> Vec<ChangeGroup> {
    let groups = kept
        .groups()
        .filter(|(own, resource)| **own == *namespace && &**resource != EVIDENCE);

    groups.cloned().collect()
}
