//! The recent changes, oldest first: one for each revision after the compaction point.
//!
//! This module decides at which revisions a read or a watch may still start. It never decides when to compact: that is
//! a replicated command, so that every member keeps the same history.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/cacher`.

use std::sync::Arc;

use imbl::Vector;

use crate::entry::{Change, ChangeKind};
use crate::marks::InterestBloom;
use crate::types::{Interest, Revision};

/// The requested revision has been compacted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the requested revision has been compacted, the oldest available is {oldest}")]
pub struct Compacted {
    /// The oldest revision at which a read or a watch may start.
    pub oldest: Revision,
}

/// Recent changes. Cheap to clone; a clone never changes.
#[derive(Debug, Clone, Default)]
pub struct RecentHistory {
    /// The changes from revision `compacted + 1` on, without gaps.
    changes: Vector<(InterestBloom, Arc<Change>)>,
    compacted: Revision,
    bytes: usize,
}

impl RecentHistory {
    pub(crate) fn restored(compacted: Revision, changes: impl IntoIterator<Item = Arc<Change>>) -> Self {
        let mut history = Self {
            compacted,
            ..Self::default()
        };

        for change in changes {
            history.push(change);
        }

        history
    }

    /// The oldest revision at which a read or a watch may start: the compaction point.
    pub fn oldest(&self) -> Revision {
        self.compacted
    }

    /// The revision of the newest change, or the compaction point if there is none.
    pub fn newest(&self) -> Revision {
        Revision(self.compacted.0 + self.changes.len() as u64)
    }

    /// The number of changes.
    pub fn len(&self) -> usize {
        self.changes.len()
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// The memory that the changes are counted with, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// All changes, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<Change>> {
        self.changes.iter().map(|(_, change)| change)
    }

    /// The change of one revision.
    pub fn at(&self, revision: Revision) -> Option<&Arc<Change>> {
        let index = revision.0.checked_sub(self.compacted.0 + 1)?;

        self.changes
            .get(usize::try_from(index).ok()?)
            .map(|(_, change)| change)
    }

    /// The changes after a revision, oldest first. The revision may lie inside a transaction; the rest of the
    /// transaction is then included.
    pub fn after(
        &self,
        revision: Revision,
    ) -> Result<impl DoubleEndedIterator<Item = &Arc<Change>>, Compacted> {
        if revision < self.compacted {
            return Err(Compacted {
                oldest: self.compacted,
            });
        }

        Ok(self.between(revision, self.newest()))
    }

    /// The changes after a revision that concern an interest, oldest first.
    pub fn concerning(
        &self,
        interest: &Interest,
        after: Revision,
    ) -> Result<impl Iterator<Item = &Arc<Change>>, Compacted> {
        let start = after.0.checked_sub(self.compacted.0).ok_or(Compacted {
            oldest: self.compacted,
        })?;

        // A loop over slices is several times faster than the iterator of the vector, and after a restart each watch runs it.
        let mut skipped = usize::try_from(start).unwrap_or(usize::MAX);

        let later = self.changes.leaves().map(move |leaf| {
            let rest = leaf.get(skipped..).unwrap_or_default();
            skipped = skipped.saturating_sub(leaf.len());
            rest
        });

        let wanted = InterestBloom::of_interest(interest);

        let marked = later.flat_map(move |leaf| leaf.iter().filter(move |(marks, _)| marks.include(wanted)));

        Ok(marked
            .map(|(_, change)| change)
            .filter(|change| interest.concerns(change)))
    }

    /// The changes in `after + 1 ..= until`. `after` must not be below the compaction point.
    pub(crate) fn between(
        &self,
        after: Revision,
        until: Revision,
    ) -> impl DoubleEndedIterator<Item = &Arc<Change>> {
        assert!(
            after >= self.compacted,
            "changes below the compaction point are not available"
        );

        let start = usize::try_from(after.0 - self.compacted.0).expect("an index into memory");
        let end = usize::try_from(until.0 - self.compacted.0).expect("an index into memory");
        let end = end.min(self.changes.len());
        (start..end).map(|index| &self.changes[index].1)
    }

    /// The revision that a reader at `at` sees: the last revision of the transaction that contains `at`.
    pub fn visible(&self, at: Revision) -> Result<Revision, Compacted> {
        if at < self.compacted {
            return Err(Compacted {
                oldest: self.compacted,
            });
        }

        Ok(self.at(at).map_or(at.min(self.newest()), |change| change.visible))
    }

    /// The revision at which to compact so that at most this many bytes and changes remain. It is never below the
    /// current compaction point.
    pub fn compaction_point(&self, bytes_max: usize, changes_max: usize) -> Revision {
        let mut at = Revision(self.newest().0.saturating_sub(changes_max as u64)).max(self.compacted);

        let mut bytes = self.bytes
            - self
                .between(self.compacted, at)
                .map(|change| change.cost())
                .sum::<usize>();

        while bytes > bytes_max {
            let Some(change) = self.at(at.next()) else { break };
            bytes -= change.cost();
            at = change.revision;
        }

        at
    }

    /// Asserts that the changes form whole transactions without gaps, and that the size and the filters agree with them.
    pub(crate) fn check(&self) {
        let mut revision = self.compacted;
        let mut transaction_end = self.compacted;
        let mut bytes = 0;

        for (bloom, change) in &self.changes {
            if revision < transaction_end {
                assert_eq!(
                    change.visible, transaction_end,
                    "a transaction becomes visible as a whole"
                );
            }

            revision = revision.next();
            transaction_end = change.visible;
            bytes += change.cost();

            assert_eq!(change.revision, revision, "history has no gaps");

            assert_eq!(
                change.previous.is_none(),
                change.kind == ChangeKind::Created,
                "only a creation replaces no version"
            );

            assert!(
                bloom.include(InterestBloom::of_change(change)),
                "the filter of a change hides it from no watcher"
            );
        }

        assert_eq!(transaction_end, revision, "history ends with a whole transaction");
        assert_eq!(
            self.bytes, bytes,
            "the size of the history is that of its changes"
        );
    }

    pub(crate) fn push(&mut self, change: Arc<Change>) {
        assert_eq!(change.revision, self.newest().next(), "history has no gaps");

        assert!(
            change.visible >= change.revision,
            "a change is visible at the end of its transaction"
        );

        self.bytes += change.cost();

        self.changes
            .push_back((InterestBloom::of_change(&change), change));
    }

    /// Removes every change at or below `at`, and the rest of the transaction that contains `at`: otherwise a reader at
    /// the compaction point would see half of that transaction.
    pub(crate) fn compact(&mut self, at: Revision) {
        let at = self.at(at).map_or(at.min(self.newest()), |change| change.visible);

        while self.compacted < at {
            let (_, change) = self.changes.pop_front().expect("a change for each revision");
            self.bytes -= change.cost();
            self.compacted = change.revision;
        }

        assert!(
            !self.changes.is_empty() || self.bytes == 0,
            "an empty history has no size"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the size of the history is that of its changes")]
    fn the_check_finds_a_wrong_size() {
        let history = RecentHistory {
            bytes: 1,
            ..RecentHistory::default()
        };

        history.check();
    }
}
