//! What remains of changes that leave the generations for their size before they have their age. Namespaces share the space
//! for them, so the writes of one cannot displace the past of another.
//!
//! ```text
//!              kept                     generations
//! shop         [from  c u   d u  until][from ... until][from ... until]
//! noisy                     lost│u u u
//! deletions    [from        d    until]
//! ```
//!
//! Each resource of each namespace knows the newest change that it has lost. A replaced version also names the revisions that
//! have created its object and written it, so a reader can tell whether a change is missing, and refuses then. What is kept
//! therefore decides what can be read, but never makes a result wrong.

mod download;
mod files;
mod kind;
mod packed;
mod shares;
mod table;

use std::io;

use mvcc::{ChangeKind, Key, Revision, View};

use super::EVIDENCE;
use super::generation::{HistoryGeneration, RevisionRange};
use super::mark::RevisionTime;
use super::record::{HistoryRecord, RecentChange};
pub(super) use download::KeptDownload;
pub(super) use files::{KeptChanges, KeptDraft, KeptLimits, remove};
pub(super) use kind::KeptKind;
pub(super) use shares::{ChangeGroup, NAMESPACES};
use shares::{NamespaceShares, ShareItem};

/// An undelete reads earlier versions of these objects even if they still exist.
const CONSULTED: [&str; 3] = [NAMESPACES, "persistentvolumes", "persistentvolumeclaims"];
/// The memory for the changes of each kind that the disk is too slow or too full for.
const UNWRITTEN_BYTES_MAX: u64 = 32 << 20;

/// The changes of each kind that are in no generation, and wait in memory.
#[derive(Default)]
pub(super) struct UnwrittenChanges([NamespaceShares<UnwrittenChange>; 2]);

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

fn selects(kind: KeptKind, record: &HistoryRecord, now: &View) -> bool {
    kind == KeptKind::Changes || is_needed_to_undelete(record, now)
}

/// Whether an undelete may need a change, judged by the present objects.
fn is_needed_to_undelete(record: &HistoryRecord, now: &View) -> bool {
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
        ChangeKind::Deleted => &**resource != EVIDENCE,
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

impl KeptDraft {
    /// Adds the selected changes of a generation.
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

                if selects(self.kind(), record, now) {
                    self.add(record, before)?;
                }
            }
        }

        Ok(())
    }

    /// Must be the only addition to this draft.
    pub(super) fn add_unwritten(&mut self, unwritten: &UnwrittenChanges) -> io::Result<()> {
        for (group, share) in &unwritten.0[self.kind() as usize].0 {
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
    /// Reads the changes of a generation, as far as they fit.
    pub(super) fn of_generation(
        generation: &HistoryGeneration,
        extent: RevisionRange,
        now: &View,
    ) -> io::Result<Self> {
        let mut unwritten = Self::default();
        let mut transactions = TransactionTracker::default();
        let mut added_bytes = 0;

        for first in generation.chunks()? {
            let mut chunk = generation.chunk(first)?;
            chunk.retain(|record| record.revision <= extent.until.revision);

            for mut record in chunk {
                let cost = record.detach();
                unwritten.push(&record, transactions.before(&record), cost, now);
                added_bytes += cost as u64;
            }

            if added_bytes >= UNWRITTEN_BYTES_MAX / 8 {
                added_bytes = 0;
                unwritten.trim();
            }
        }

        unwritten.trim();
        Ok(unwritten)
    }

    /// Adds the next changes, as far as they fit.
    pub(super) fn extend(&mut self, changes: impl IntoIterator<Item = RecentChange>, now: &View) {
        let mut transactions = TransactionTracker::default();

        for recent in changes {
            let record = HistoryRecord::of(&recent.change, recent.time_us);
            self.push(&record, transactions.before(&record), recent.cost, now);
        }

        self.trim();
    }

    fn push(&mut self, record: &HistoryRecord, before: Revision, cost: usize, now: &View) {
        let key = &record.key;

        for kind in KeptKind::ALL {
            if selects(kind, record, now) {
                let group = shares::group(&key.resource, &key.namespace, &key.name);
                let record = record.clone();
                self.0[kind as usize].push(group, UnwrittenChange { record, before, cost });
            }
        }
    }

    fn trim(&mut self) {
        for shares in &mut self.0 {
            shares.trim(UNWRITTEN_BYTES_MAX);
        }
    }
}

impl ShareItem for UnwrittenChange {
    fn bytes(&self) -> u64 {
        self.cost as u64
    }

    fn last(&self) -> RevisionTime {
        self.record.mark()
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
