//! The state machine: it applies one committed command and returns its outcome.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::bases::Bases;
use crate::entry::{Change, ChangeKind, CommandOutcome, Entry, REFUSED_BY_LEVEL};
use crate::feature::{self, Feature};
use crate::hash::{HashForm, StateHash};
use crate::history::{Compacted, RecentHistory};
use crate::precondition;
use crate::types::{CommandBody, Key, Revision, StoredObject, Term, Transaction, WriteOperation};
use crate::view::View;

/// Identifies a proposal, so that the member that proposed it finds the outcome when it applies the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct ProposalId(pub u128);

/// A command as the log carries it. The proposer has computed everything that `apply` needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Command {
    /// Random, chosen by the proposer.
    pub proposal: ProposalId,
    /// The feature level that the command needs. It is refused while the replicated level is lower.
    pub feature_level: u32,
    /// What the command does.
    pub body: CommandBody,
}

impl Command {
    /// A command that needs the feature level of its content.
    pub fn new(proposal: ProposalId, body: CommandBody) -> Self {
        Self {
            proposal,
            feature_level: feature::level_of(&body),
            body,
        }
    }
}

/// The result of a command.
#[derive(Debug, Clone)]
pub struct ApplyResult {
    /// The answer for the proposer.
    pub outcome: CommandOutcome,
    /// The changes for watchers, in order of revision.
    pub changes: Vec<Arc<Change>>,
}

/// Objects, history and indexes. A clone is a frozen copy that costs a few reference counts.
#[derive(Debug, Clone)]
pub struct StoreState {
    view: View,
    history: RecentHistory,
    feature_level: u32,
    /// Absent in a branch, whose versions are not kept for long.
    bases: Option<Bases>,
}

impl Default for StoreState {
    fn default() -> Self {
        Self::restored(0, Revision::ZERO, Revision::ZERO, [], [])
    }
}

impl StoreState {
    /// Rebuilds a state from the records of a snapshot. The indexes are not among the records: they are computed from
    /// the objects.
    pub fn restored(
        feature_level: u32,
        revision: Revision,
        compacted: Revision,
        entries: impl IntoIterator<Item = Arc<Entry>>,
        changes: impl IntoIterator<Item = Arc<Change>>,
    ) -> Self {
        let view = View::restored(revision, entries.into_iter().collect::<Vec<_>>());
        let history = RecentHistory::restored(compacted, changes);

        Self {
            view,
            history,
            feature_level,
            bases: Some(Bases::default()),
        }
        .hashed_in(HashForm::at(feature_level))
    }

    /// A private state with the objects of a view and no history, whose next change follows `revision`. Transactions can be
    /// tried on it.
    pub fn branch(mut view: View, revision: Revision) -> Self {
        view.advance(revision);

        Self {
            view,
            history: RecentHistory::restored(revision, []),
            feature_level: 0,
            bases: None,
        }
    }

    /// The same objects without history, at a revision that is not below this one.
    #[must_use]
    pub fn advanced(&self, revision: Revision) -> Self {
        Self {
            feature_level: self.feature_level,
            ..Self::branch(self.view.clone(), revision.max(self.revision()))
        }
    }

    /// The same state with a hash of another form than its feature level has, or of that form again.
    #[must_use]
    pub fn hashed_in(mut self, form: HashForm) -> Self {
        self.view.hash_in(form);
        self
    }

    /// The state at its newest revision.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Recent changes.
    pub fn history(&self) -> &RecentHistory {
        &self.history
    }

    /// The newest revision.
    pub fn revision(&self) -> Revision {
        self.view.revision()
    }

    /// The replicated feature level.
    pub fn feature_level(&self) -> u32 {
        self.feature_level
    }

    /// Whether the replicated level allows a feature. `apply` must not depend on anything else to decide between old
    /// and new behaviour.
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// The order-independent hash of every object.
    pub fn hash(&self) -> StateHash {
        self.view.hash()
    }

    /// The state at an earlier revision.
    pub fn view_at(&self, revision: Revision) -> Result<View, Compacted> {
        self.view.rewound(&self.history, revision)
    }

    /// Applies one committed command. Total and deterministic: a refused command is reported as a [`CommandOutcome`], never
    /// as an `Err` or a panic.
    pub fn apply(&mut self, command: &Command, term: Term) -> ApplyResult {
        let revision_before = self.revision();
        let oldest_before = self.history.oldest();
        let level_before = self.feature_level;

        let result = if command.feature_level > self.feature_level {
            refused(REFUSED_BY_LEVEL, None)
        } else {
            match &command.body {
                CommandBody::Transact(transaction) => self.transact(transaction, term),
                CommandBody::Compact(at) => self.compact(*at),
                CommandBody::RaiseFeatureLevel { level, .. } => self.raise_feature_level(*level),
            }
        };

        assert_eq!(
            self.revision().0,
            revision_before.0 + result.changes.len() as u64,
            "every change has one revision, without gaps"
        );

        assert_eq!(
            self.history.newest(),
            self.revision(),
            "history ends at the newest revision"
        );

        assert!(
            self.feature_level >= level_before,
            "the feature level never goes down"
        );

        debug_assert!(
            self.history.oldest() >= oldest_before,
            "the compaction point never goes back"
        );

        debug_assert!(
            self.history.oldest() <= self.revision(),
            "the compaction point is not above the revision"
        );

        self.view.check_totals();

        result
    }

    /// Asserts all invariants of the state. It reads every object and change, so only model tests and the simulator call it;
    /// [`StoreState::apply`] checks what a command has touched.
    ///
    /// # Panics
    /// An invariant does not hold, which is a bug in this crate.
    pub fn check(&self) {
        self.view.check();
        self.history.check();
        assert_eq!(
            self.history.newest(),
            self.revision(),
            "history ends at the newest revision"
        );

        let mut seen_keys = BTreeSet::new();

        for change in self.history.iter().rev() {
            if !seen_keys.insert(change.key()) {
                continue;
            }

            let stored = self.view.entry(change.key()).map(|entry| entry.revision);

            let expected = match change.kind {
                ChangeKind::Created | ChangeKind::Updated => Some(change.revision),
                ChangeKind::Deleted => None,
            };

            assert_eq!(stored, expected, "an object is as its newest change has left it");
        }
    }

    fn transact(&mut self, transaction: &Transaction, term: Term) -> ApplyResult {
        if let Err(failed) = precondition::check(&self.view, &self.history, transaction, term) {
            return refused(failed.precondition, failed.current);
        }

        // Each operation has its own revision, but readers see them all at the last one.
        let first = self.revision().next();
        let last = Revision(self.revision().0 + transaction.operations.len() as u64);

        let mut revision = self.revision();
        let mut changes = Vec::with_capacity(transaction.operations.len());

        for operation in &transaction.operations {
            revision = revision.next();

            let mut change = match operation {
                WriteOperation::Put(object) => self.change_of_put(object, revision, last),
                WriteOperation::Delete(_) => self.change_of_delete(operation.key(), revision, last),
            };

            debug_assert!(
                change
                    .previous
                    .as_ref()
                    .is_none_or(|previous| previous.revision < revision),
                "the revision of an object only grows"
            );

            change.origin = transaction.origin.clone();
            let change = Arc::new(change);

            self.view.redo(&change);
            self.history.push(change.clone());
            changes.push(change);
        }

        self.view.advance(last);

        let entries = changes.iter().map(|change| change.entry.clone()).collect();

        ApplyResult {
            outcome: CommandOutcome::Applied { first, last, entries },
            changes,
        }
    }

    fn change_of_put(&mut self, object: &StoredObject, revision: Revision, visible: Revision) -> Change {
        // The new version shares its strings with the one that it replaces, or else with a neighbor in key order.
        let (previous, similar) = match self.view.search(&object.key) {
            Some(Ok(stored)) => (Some(stored.clone()), &stored.object),
            Some(Err(neighbor)) => (None, &neighbor.object),
            None => (None, object),
        };

        let text = object.bytes.read();
        let previous_object = previous.as_ref().map(|previous| &previous.object);

        let bytes = match &mut self.bases {
            Some(bases) => bases.share(object, &text, previous_object),
            None => object.bytes.clone(),
        };

        let (kind, created) = match &previous {
            Some(previous) => (ChangeKind::Updated, previous.created),
            None => (ChangeKind::Created, revision),
        };

        let entry = Entry::with_text(object.sharing(similar, bytes), &text, revision, created);

        Change {
            revision,
            visible,
            kind,
            entry: Arc::new(entry),
            previous,
            origin: None,
        }
    }

    fn change_of_delete(&self, key: &Key, revision: Revision, visible: Revision) -> Change {
        let entry = self
            .view
            .get(key)
            .expect("the preconditions found the object to delete");

        Change {
            revision,
            visible,
            kind: ChangeKind::Deleted,
            previous: Some(entry.clone()),
            entry,
            origin: None,
        }
    }

    fn compact(&mut self, at: Revision) -> ApplyResult {
        self.history.compact(at);
        self.applied_without_changes()
    }

    fn raise_feature_level(&mut self, level: u32) -> ApplyResult {
        self.feature_level = self.feature_level.max(level);
        self.view.hash_in(HashForm::at(self.feature_level));
        self.applied_without_changes()
    }

    fn applied_without_changes(&self) -> ApplyResult {
        let first = self.revision().next();
        let last = self.revision();

        ApplyResult {
            outcome: CommandOutcome::Applied {
                first,
                last,
                entries: Vec::new(),
            },
            changes: Vec::new(),
        }
    }
}

fn refused(precondition: usize, current: Option<Arc<Entry>>) -> ApplyResult {
    ApplyResult {
        outcome: CommandOutcome::Refused {
            precondition,
            current,
        },
        changes: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "history ends at the newest revision")]
    fn the_check_finds_a_view_that_is_ahead_of_the_history() {
        let mut state = StoreState::default();
        state.view.advance(Revision(1));
        state.check();
    }
}
