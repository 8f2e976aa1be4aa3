//! Copies the history to a member that lacks it. The copy goes backwards from the oldest revision of the receiver, one page
//! after the other, and each generation of the sender becomes one of the receiver.
//!
//! A generation gets its extent when it is complete. An interrupted copy therefore leaves nothing that a start would read.

use std::io;
use std::sync::Arc;

use mvcc::Revision;
use proto::peer::HistoryReply;

use super::generation::{HistoryGeneration, RevisionRange};
use super::kept::KeptKind;
use super::mark::RevisionTime;
use super::reader::HistoryReader;
use super::record::{HistoryRecord, StorableChange as _, damaged};
use super::{FREE_BYTES_MIN, History, micros};

/// A page ends with the record that exceeds this size.
pub(super) const PAGE_BYTES: usize = 1 << 20;

/// A generation that is being received. It is removed if it is dropped before it is complete.
pub(crate) struct IncomingGeneration {
    history: Arc<History>,
    /// `None` once it belongs to the history.
    generation: Option<Arc<HistoryGeneration>>,
    /// The changes that have arrived.
    extent: RevisionRange,
}

/// The result of storing a page.
pub(crate) enum PageOutcome {
    /// The generation needs more pages.
    Incomplete(IncomingGeneration),
    /// The history now reaches further back.
    Complete,
    /// The sender has nothing older, or the history has no use for it any more.
    NotNeeded,
}

impl HistoryReader {
    /// The newest changes up to a revision, as far as one generation has them.
    pub(crate) fn page(&self, until: Revision) -> io::Result<HistoryReply> {
        let starts = self
            .generations
            .iter()
            .flat_map(|(extent, _)| [extent.from, extent.until]);

        let Some(start) = starts
            .chain([self.oldest])
            .filter(|start| start.revision < until)
            .max()
        else {
            return Ok(HistoryReply {
                after: until.0,
                ..HistoryReply::default()
            });
        };

        let mut encoded = Vec::new();
        let mut bytes = 0;
        let mut after = start.revision;

        self.changes(until, &mut |record| {
            if record.revision <= start.revision {
                return Ok(false);
            }

            if bytes >= PAGE_BYTES {
                after = record.revision;
                return Ok(false);
            }

            let mut fields = Vec::new();
            record.encode(&mut fields);
            bytes += fields.len();
            encoded.push(fields);
            Ok(true)
        })?;

        encoded.reverse();
        let start_time_us = (after == start.revision).then_some(start.time_us);

        Ok(HistoryReply {
            after: after.0,
            start_time_us,
            changes: encoded.concat().into(),
            ..HistoryReply::default()
        })
    }
}

impl IncomingGeneration {
    /// Prepares the generation before the oldest one; `None` if the history has all that the limits allow. Blocks on the disk.
    pub(crate) fn begin(history: &Arc<History>) -> Option<Self> {
        let _writing = history.writing.lock();
        let oldest = history.oldest();
        let generation_bytes = history.retention().bytes / u64::from(super::GENERATIONS);
        let dir = history.dir.as_deref()?;

        if !history.lacks_older() || !history.has_room_for(generation_bytes) {
            return None;
        }

        // One of them may have the name that the copy gets.
        history.inventory().drop_stranded();
        history.remove_dropped(dir);

        let generation = Some(Arc::new(HistoryGeneration::at(HistoryGeneration::folder(
            dir,
            oldest.revision,
        ))));

        Some(Self {
            history: history.clone(),
            generation,
            extent: RevisionRange {
                from: oldest,
                until: oldest,
            },
        })
    }

    /// The revision with which the next page has to end.
    pub(crate) fn wanted(&self) -> Revision {
        self.extent.from.revision
    }

    /// Stores the next page. Blocks on the disk.
    pub(crate) fn take(mut self, page: HistoryReply) -> io::Result<PageOutcome> {
        let history = self.history.clone();
        let after = Revision(page.after);
        let _writing = history.writing.lock();
        let generation = self.generation.clone().expect("a complete copy takes no page");

        if after >= self.wanted() || !history.has_room_for(generation.bytes()) {
            return Ok(PageOutcome::NotNeeded);
        }

        let records = self.checked(after, HistoryRecord::decode_all(page.changes)?)?;
        generation.insert(&records, history.compression())?;

        let first_us = records
            .first()
            .map_or(self.extent.from.time_us, |record| record.time_us);

        let time_us = page.start_time_us.unwrap_or(first_us).min(first_us);

        self.extent.from = RevisionTime {
            revision: after,
            time_us,
        };

        if page.start_time_us.is_none() {
            generation.close();
            return Ok(PageOutcome::Incomplete(self));
        }

        generation.commit(self.extent)?;
        generation.close();
        let mut inventory = history.inventory();

        // The history may have begun again meanwhile.
        if inventory.oldest() != self.extent.until || inventory.is_behind {
            return Ok(PageOutcome::NotNeeded);
        }

        inventory.generations.insert(0, (self.extent, generation));
        self.generation = None;
        Ok(PageOutcome::Complete)
    }

    /// Verifies the order of a page. The clock of the sender may be ahead, and time must not decrease in the history.
    fn checked(&self, after: Revision, mut records: Vec<HistoryRecord>) -> io::Result<Vec<HistoryRecord>> {
        let mut next = RevisionTime {
            revision: self.wanted().next(),
            ..self.extent.from
        };

        for record in records.iter_mut().rev() {
            if record.revision <= after || record.revision >= next.revision {
                return Err(damaged(format!("revision {} is out of order", record.revision)));
            }

            record.time_us = record.time_us.min(next.time_us);

            next = RevisionTime {
                revision: record.revision,
                time_us: record.time_us,
            };
        }

        Ok(records)
    }
}

impl Drop for IncomingGeneration {
    fn drop(&mut self) {
        self.generation.iter().for_each(|generation| generation.remove());
    }
}

impl History {
    /// Whether the retention reaches further back than the generations, and older changes could be added.
    pub(super) fn lacks_older(&self) -> bool {
        let oldest = self.oldest();
        let is_behind = self.inventory().is_behind;

        oldest.revision > Revision::ZERO
            && !is_behind
            && self.now_us() - oldest.time_us < micros(self.retention().age)
    }

    /// Whether the history is kept on a disk that has room for more.
    pub(super) fn can_grow(&self) -> bool {
        self.retention().keeps_any()
            && !self.is_failing()
            && self
                .dir
                .as_deref()
                .is_some_and(|dir| self.free_bytes(dir) >= 2 * FREE_BYTES_MIN)
    }

    /// Whether the limits and the disk allow a further generation of this size.
    fn has_room_for(&self, bytes: u64) -> bool {
        let retention = self.retention();

        // The kept changes of the sender count only together with all of its generations. So a member that lacks them also uses
        // the room for growth, until its next write.
        let bytes_max = if self.kept(KeptKind::Deletions).is_some() {
            retention.fitting_bytes()
        } else {
            retention.bytes
        };

        self.can_grow() && self.bytes().saturating_add(bytes) <= bytes_max
    }
}
