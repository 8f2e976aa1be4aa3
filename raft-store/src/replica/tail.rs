//! The part of the log that is in memory: its bounds, the size of every entry, and the newest entries themselves.

use std::collections::VecDeque;
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use super::convert;
use super::floor::VoteFloor;
use super::types::{LogId, RaftEntry, Vote};
use crate::log::RecoveredLog;

#[derive(Default)]
pub(super) struct LogTail {
    pub(super) vote: Option<Vote>,
    /// The floor that was stored with the vote when the log was opened.
    pub(super) floor: VoteFloor,
    /// The committed position. It is saved with the next append and does not need a sync of its own, because a voter
    /// that restarts waits for the leader's commit index before it answers.
    pub(super) committed: Option<LogId>,
    pub(super) purged: Option<LogId>,
    /// Index of the first entry that is not purged.
    first: u64,
    /// The sizes of all entries from `first` on, and their sum.
    weights: VecDeque<u32>,
    bytes: usize,
    /// The newest of these entries, and the sum of their sizes.
    entries: VecDeque<RaftEntry>,
    held_bytes: usize,
    /// The last entry that is only on disk.
    released: Option<LogId>,
}

impl LogTail {
    pub(super) fn recovered(recovered: RecoveredLog) -> io::Result<Self> {
        let purged = recovered
            .purged
            .map(convert::read_record)
            .transpose()?
            .map(convert::read_position);

        let floor = recovered.vote.clone().map(convert::read_record).transpose()?;

        let mut tail = Self {
            floor: floor.map(VoteFloor::read).unwrap_or_default(),
            vote: recovered
                .vote
                .map(convert::read_record)
                .transpose()?
                .map(convert::read_vote),
            committed: recovered
                .committed
                .map(convert::read_record)
                .transpose()?
                .map(convert::read_position),
            purged,
            first: purged.map_or(0, |purged| purged.index() + 1),
            ..Self::default()
        };

        let mut reader = mvcc::decode::TransactionDecoder::default();

        for record in recovered.records {
            tail.push(convert::read_log_record(record, &mut reader)?);
        }

        Ok(tail)
    }

    /// Size of the entries that are not purged, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Index of the first entry that is not purged.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// The last entry, or the last purged one if the log is empty.
    pub(super) fn last(&self) -> Option<LogId> {
        self.entries
            .back()
            .map(|entry| entry.log_id)
            .or(self.released.max(self.purged))
    }

    pub(super) fn push(&mut self, entry: RaftEntry) {
        if self.weights.is_empty() {
            self.first = entry.log_id.index();
        }

        assert_eq!(entry.log_id.index(), self.end(), "the log has no gaps");

        assert!(
            Some(entry.log_id) > self.purged,
            "a purged entry is never written again"
        );

        let weight = weight(&entry);
        self.bytes += weight as usize;
        self.held_bytes += weight as usize;
        self.weights.push_back(weight);
        self.entries.push_back(entry);
    }

    /// The entries of a range that are in memory, and the indexes before them that are only on disk.
    pub(super) fn range(&self, range: &impl RangeBounds<u64>) -> (Range<u64>, Vec<RaftEntry>) {
        let start = match range.start_bound() {
            Bound::Included(start) => *start,
            Bound::Excluded(start) => start + 1,
            Bound::Unbounded => 0,
        };

        let end = match range.end_bound() {
            Bound::Included(end) => end + 1,
            Bound::Excluded(end) => *end,
            Bound::Unbounded => u64::MAX,
        };

        let held = self.held();
        let start = start.clamp(self.first, self.end());
        let end = end.clamp(start, self.end());
        let at = |index: u64| offset(index.saturating_sub(held));
        let entries = self.entries.range(at(start)..at(end)).cloned().collect();
        (start..end.min(held).max(start), entries)
    }

    /// Shortens a range so that its entries are not larger than `bytes_max`, but keeps at least one. Returns its end.
    pub(super) fn limited(&self, indexes: Range<u64>, bytes_max: usize) -> u64 {
        let start = indexes.start.clamp(self.first, self.end());
        let mut bytes = 0;

        let fitting = self
            .weights
            .range(offset(start - self.first)..)
            .take_while(|weight| {
                bytes += **weight as usize;
                bytes <= bytes_max
            });

        let most = offset(indexes.end.saturating_sub(start));
        indexes.end.min(start + fitting.take(most).count().max(1) as u64)
    }

    /// The last index to purge so that at most this many bytes and entries remain.
    pub(super) fn purge_point(&self, bytes_max: usize, entries_max: usize) -> Option<u64> {
        let mut bytes = 0;

        let kept = self.weights.iter().rev().take(entries_max).take_while(|weight| {
            bytes += **weight as usize;
            bytes <= bytes_max
        });

        let gone = self.weights.len() - kept.count();
        Some(self.first + gone.checked_sub(1)? as u64)
    }

    /// Releases entries up to an index from memory until at most `bytes_max` remain there. They are still in the log on
    /// disk. The caller drops the returned entries outside of the lock.
    pub(super) fn release(&mut self, through: u64, bytes_max: usize) -> Vec<RaftEntry> {
        let mut gone = Vec::new();

        while self.held_bytes > bytes_max
            && let Some(entry) = self.entries.pop_front_if(|first| first.log_id.index() <= through)
        {
            self.released = Some(entry.log_id);
            self.held_bytes -= weight(&entry) as usize;
            gone.push(entry);
        }

        self.check();
        gone
    }

    /// Removes all entries after `last`.
    pub(super) fn truncate_after(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |last| last.index() + 1).max(self.first);

        while self.end() > end {
            self.bytes -= self.weights.pop_back().map_or(0, |weight| weight as usize);

            if let Some(entry) = self.entries.pop_back() {
                self.held_bytes -= weight(&entry) as usize;
            }
        }

        self.released = self.released.min(last);
        self.check();
    }

    pub(super) fn purge(&mut self, through: LogId) {
        while self.first <= through.index()
            && let Some(weight) = self.weights.pop_front()
        {
            self.bytes -= weight as usize;
            self.first += 1;
        }

        self.first = self.first.max(through.index() + 1);

        while let Some(entry) = self
            .entries
            .pop_front_if(|first| first.log_id.index() <= through.index())
        {
            self.held_bytes -= weight(&entry) as usize;
        }

        self.purged = self.purged.max(Some(through));
        self.check();
    }

    /// Checks what must hold after entries were removed.
    fn check(&self) {
        assert!(
            self.entries.len() <= self.weights.len(),
            "an entry in memory is also in the log"
        );

        assert!(
            self.held_bytes <= self.bytes,
            "the size of the log includes the entries in memory"
        );

        assert!(
            !self.weights.is_empty() || self.bytes == 0,
            "an empty log has no size"
        );

        assert!(
            self.purged.is_none_or(|purged| purged.index() < self.first),
            "the log begins after the purged entries"
        );
    }

    /// The index after the last entry.
    fn end(&self) -> u64 {
        self.first + self.weights.len() as u64
    }

    /// Index of the first entry in memory.
    fn held(&self) -> u64 {
        self.end() - self.entries.len() as u64
    }
}

fn offset(index: u64) -> usize {
    usize::try_from(index).expect("an index into memory")
}

/// The size of an entry in the log, estimated without encoding it.
fn weight(entry: &RaftEntry) -> u32 {
    /// Position, checksum and key of an entry.
    const OVERHEAD: usize = 64;

    let payload = match &entry.payload {
        openraft::EntryPayload::Normal(proposal) => crate::proposal::cost(proposal.command()),
        openraft::EntryPayload::Blank | openraft::EntryPayload::Membership(_) => 0,
    };

    u32::try_from(payload + OVERHEAD).expect("a transaction is far below 4 GiB")
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;
    use openraft::entry::RaftEntry as _;

    use super::*;

    fn at(index: u64) -> LogId {
        convert::read_position(proto::store::LogPosition {
            term: 1,
            leader: 0,
            index,
        })
    }

    #[test]
    fn a_range_is_limited_to_a_size() {
        let mut tail = LogTail::default();

        for index in 0..20 {
            tail.push(RaftEntry::new(at(index), EntryPayload::Blank));
        }

        let three = 3 * tail.bytes() / 20;
        assert_eq!(tail.limited(0..10, three), 3);
        assert_eq!(tail.limited(0..2, three), 2);
        assert_eq!(tail.limited(18..25, three), 20);
        assert_eq!(tail.limited(5..10, 0), 6);
        tail.release(15, 0);
        tail.purge(at(7));
        assert_eq!(tail.limited(5..20, three), 11);
        assert_eq!(tail.limited(12..20, three), 15);
    }

    /// Only applied entries are released, and these are never truncated. The last entry would be known even then.
    #[test]
    fn the_last_entry_is_known_if_it_is_only_on_disk() {
        let mut tail = LogTail::default();
        (0..20).for_each(|index| tail.push(RaftEntry::new(at(index), EntryPayload::Blank)));
        tail.release(19, 0);
        assert_eq!(tail.last(), Some(at(19)));
        tail.truncate_after(Some(at(12)));
        assert_eq!(tail.last(), Some(at(12)));
        tail.push(RaftEntry::new(at(13), EntryPayload::Blank));
        assert_eq!((tail.last(), tail.first()), (Some(at(13)), 0));
        tail.purge(at(13));
        assert_eq!((tail.last(), tail.first(), tail.bytes()), (Some(at(13)), 14, 0));
    }
}
