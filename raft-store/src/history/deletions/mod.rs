//! What remains of changes that leave the history for its size before they have its age: those that are needed to undelete.
//! Namespaces share the space for them, so the writes of one cannot displace the deletions of another.
//!
//! ```text
//! deletions                generations
//! [from  d   u d    u u d  until][from ... until][from ... until]
//! ```
//!
//! Every deletion is kept, and some updates. A replaced version names the revisions that have created its object and written
//! it, so a reader can tell whether an update is missing, and refuses then. The choice of the updates therefore decides what
//! can be read, but never makes a result wrong.

mod files;
mod shares;
mod table;

use std::io;

use mvcc::{ChangeKind, Key, Revision, View};

use super::generation::{HistoryGeneration, RevisionRange, RevisionTime};
use super::record::{HistoryRecord, RecentChange};
pub(super) use files::{DeletionLimits, DeletionsDraft, KeptDeletions, remove};
use shares::{DeletionShares, NAMESPACES, ShareItem};

/// The folder within that of the history. It has no file `extent`, so versions that do not know it remove it when they start.
pub(super) const FOLDER: &str = "deletions";

/// An undelete reads earlier versions of these objects even if they still exist.
const CONSULTED: [&str; 3] = [NAMESPACES, "persistentvolumes", "persistentvolumeclaims"];
/// The memory for the changes that the disk was too slow for.
const UNWRITTEN_BYTES_MAX: u64 = 32 << 20;

/// The needed changes among those that have never reached a generation.
#[derive(Default)]
pub(super) struct UnwrittenChanges(DeletionShares<UnwrittenChange>);

struct UnwrittenChange {
    record: HistoryRecord,
    before: Revision,
    cost: usize,
}

/// Finds the revision before the transaction of each change, if it sees all changes in order.
#[derive(Default)]
struct TransactionTracker {
    before: Revision,
    visible: Revision,
}

/// Whether an undelete may need a change, judged by the present objects.
fn is_needed(record: &HistoryRecord, now: &View) -> bool {
    let Key {
        resource, namespace, ..
    } = &record.key;

    let is_terminating = || {
        let phase = now
            .find(NAMESPACES, "", namespace)
            .and_then(|entry| entry.object.attribute("status.phase"));

        phase.is_some_and(|phase| &**phase == "Terminating")
    };

    match record.kind {
        ChangeKind::Deleted => true,
        // Its origin says whether a namespace continues an earlier one.
        ChangeKind::Created => &**resource == NAMESPACES,
        ChangeKind::Updated => {
            now.entry(&record.key)
                .is_none_or(|present| present.created > record.revision)
                || CONSULTED.contains(&&**resource)
                || is_terminating()
        }
    }
}

impl DeletionsDraft {
    /// Adds the needed changes of a generation.
    pub(super) fn add_generation(
        &mut self,
        generation: &HistoryGeneration,
        extent: RevisionRange,
        now: &View,
    ) -> io::Result<()> {
        let mut transactions = TransactionTracker::default();

        for first in generation.chunks()? {
            for record in generation
                .chunk(first)?
                .iter()
                .filter(|record| record.revision <= extent.until.revision)
            {
                let before = transactions.before(record);

                if is_needed(record, now) {
                    self.add(record, before)?;
                }
            }
        }

        Ok(())
    }

    /// Must be the only addition to this draft.
    pub(super) fn add_unwritten(&mut self, unwritten: &UnwrittenChanges) -> io::Result<()> {
        for (group, share) in &unwritten.0.0 {
            if let Some(lost) = share.lost {
                self.lose(group.clone(), lost);
            }

            share
                .items
                .iter()
                .try_for_each(|change| self.add(&change.record, change.before))?;
        }

        Ok(())
    }
}

impl UnwrittenChanges {
    /// Adds the needed ones of the next changes, as far as they fit.
    pub(super) fn extend(&mut self, changes: impl IntoIterator<Item = RecentChange>, now: &View) {
        let mut transactions = TransactionTracker::default();

        for RecentChange {
            change,
            time_us,
            cost,
        } in changes
        {
            let record = HistoryRecord::of(&change, time_us);
            let key = change.key();
            let before = transactions.before(&record);

            if is_needed(&record, now) {
                let group = shares::group(&key.resource, &key.namespace, &key.name);
                self.0.push(group, UnwrittenChange { record, before, cost });
            }
        }

        self.0.trim(UNWRITTEN_BYTES_MAX);
    }
}

impl ShareItem for UnwrittenChange {
    fn bytes(&self) -> u64 {
        self.cost as u64
    }

    fn last(&self) -> RevisionTime {
        RevisionTime {
            revision: self.record.revision,
            time_us: self.record.time_us,
        }
    }
}

impl TransactionTracker {
    fn before(&mut self, record: &HistoryRecord) -> Revision {
        if record.revision > self.visible {
            self.before = Revision(record.revision.0 - 1);
            self.visible = record.visible;
        }

        self.before
    }
}
