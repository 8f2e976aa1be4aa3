//! Implements openraft's log with a [`LogBackend`] and a copy of the newest entries in memory.
//!
//! An append is readable at once, and durable when its callback is called. Applied entries are read again only for
//! members that are behind, so only a limited number of them stays in memory; the others are read from disk.

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use prost::Message as _;
use tokio::sync::oneshot;

use super::convert;
use super::floor::{OwnKnowledge, VoteFloor};
use super::tail::LogTail;
use super::types::{LogId, RaftEntry, TypeConfig, Vote};
use crate::alarm::PanicAlarm;
use crate::log::{LogBackend, LogOp, LogRecord, LogWriter};
use crate::raft_metrics::RaftMetrics;

/// Maximum size of the entries that are sent to another member at once. At least one entry is sent, and even the
/// largest one fits into a message.
const SENT_BYTES_MAX: usize = 8 << 20;

/// The log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    shared: Arc<LogStoreInner>,
}

struct LogStoreInner {
    tail: Mutex<LogTail>,
    /// Locked while a change is submitted, so that the last record on disk has all changes.
    vote_record: Mutex<VoteRecord>,
    writer: LogWriter,
    /// Maximum size of the entries that stay in memory after they were applied.
    held_bytes_max: usize,
    is_alone: Arc<AtomicBool>,
    raft_metrics: Arc<RaftMetrics>,
}

/// The vote and its floor, which are stored as one record.
#[derive(Default)]
struct VoteRecord {
    vote: Option<Vote>,
    floor: VoteFloor,
}

impl VoteRecord {
    /// A member without a vote has heard from no leader, and stores its floor with the first one.
    fn operations(&self) -> Vec<LogOp> {
        let Some(vote) = &self.vote else {
            return Vec::new();
        };

        let mut bytes = convert::record(&convert::vote(vote)).to_vec();
        bytes.extend(self.floor.to_stored().encode_to_vec());
        vec![LogOp::Vote(bytes.into())]
    }
}

impl LogStore {
    /// An empty log that is lost when the process ends.
    pub(crate) fn in_memory() -> Self {
        let tail = Mutex::default();
        let vote_record = Mutex::default();
        let writer = LogWriter::Discard;
        let held_bytes_max = usize::MAX;
        let (is_alone, raft_metrics) = Default::default();

        Self {
            shared: Arc::new(LogStoreInner {
                tail,
                vote_record,
                writer,
                held_bytes_max,
                is_alone,
                raft_metrics,
            }),
        }
    }

    /// Loads the log of a backend and starts the task that writes to it.
    pub(crate) fn open(
        mut backend: Box<dyn LogBackend>,
        held_bytes_max: usize,
        may_block: bool,
        alarm: PanicAlarm,
        raft_metrics: Arc<RaftMetrics>,
    ) -> io::Result<Self> {
        let tail = LogTail::recovered(backend.load()?)?;

        let vote_record = Mutex::new(VoteRecord {
            vote: tail.vote,
            floor: tail.floor,
        });

        let tail = Mutex::new(tail);
        let is_alone = Arc::<AtomicBool>::default();

        let writer = LogWriter::start(
            backend,
            may_block.then(|| is_alone.clone()),
            alarm,
            raft_metrics.clone(),
        );

        Ok(Self {
            shared: Arc::new(LogStoreInner {
                tail,
                vote_record,
                writer,
                held_bytes_max,
                is_alone,
                raft_metrics,
            }),
        })
    }

    /// Sets whether this member is the only one. No heartbeat and no append to another member then waits behind a sync.
    pub(super) fn set_alone(&self, is_alone: bool) {
        self.shared.is_alone.store(is_alone, Ordering::Relaxed);
    }

    pub(super) fn is_alone(&self) -> bool {
        self.shared.is_alone.load(Ordering::Relaxed)
    }

    /// Whether the log has a backend.
    pub(super) fn is_durable(&self) -> bool {
        !matches!(self.shared.writer, LogWriter::Discard)
    }

    /// Waits for pending writes and closes the backend.
    pub(crate) async fn close(&self) {
        self.shared.writer.close().await;
    }

    /// Size of the entries that are not purged, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.tail().bytes()
    }

    /// The last entry, or the last purged one if the log is empty.
    pub(super) fn last(&self) -> Option<LogId> {
        self.tail().last()
    }

    /// The last entry that is known to be committed.
    pub(super) fn committed(&self) -> Option<LogId> {
        self.tail().committed
    }

    /// The entry at an index, if it is in memory.
    pub(super) fn held(&self, index: u64) -> Option<RaftEntry> {
        let (_, mut entries) = self.tail().range(&(index..=index));
        entries.pop()
    }

    /// The term of the stored vote, and the last entry.
    pub(super) fn knowledge(&self) -> OwnKnowledge {
        let tail = self.tail();

        OwnKnowledge {
            term: tail.vote.map_or(0, |vote| vote.leader_id.term),
            last: tail.last(),
        }
    }

    /// The stored floor.
    pub(super) fn floor(&self) -> VoteFloor {
        self.vote_record().floor
    }

    /// Stores a floor, unless the stored one is at least as high.
    pub(super) async fn save_floor(&self, floor: VoteFloor) -> io::Result<()> {
        let committing = {
            let mut record = self.vote_record();

            if !floor.is_above(&record.floor) {
                return Ok(());
            }

            record.floor = floor;
            let operations = record.operations();
            self.commit(move || operations)
        };

        committing.await
    }

    /// The last purged entry.
    pub(super) fn purged(&self) -> Option<LogId> {
        self.tail().purged
    }

    /// The last index to purge so that at most this many bytes and entries remain.
    pub(crate) fn purge_point(&self, bytes_max: usize, entries_max: usize) -> Option<u64> {
        self.tail().purge_point(bytes_max, entries_max)
    }

    /// Releases applied entries from memory if there are more than the limit allows.
    pub(super) fn applied(&self, through: u64) {
        let released = self.tail().release(through, self.shared.held_bytes_max);

        // Dropping large entries takes time, so the lock must not be held.
        drop(released);
    }

    fn tail(&self) -> MutexGuard<'_, LogTail> {
        self.shared.tail.lock().expect("no panic while the lock is held")
    }

    fn vote_record(&self) -> MutexGuard<'_, VoteRecord> {
        self.shared
            .vote_record
            .lock()
            .expect("no panic while the lock is held")
    }

    /// Submits operations at once. The future waits until they are durable.
    fn commit(
        &self,
        build: impl FnOnce() -> Vec<LogOp> + Send + 'static,
    ) -> impl Future<Output = io::Result<()>> {
        let (sender, receiver) = oneshot::channel();

        let done = Box::new(move |result| {
            // The receiver is dropped if the engine stops in the meantime.
            let _ = sender.send(result);
        });

        self.shared.writer.submit(build, None, done);

        async {
            receiver
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the log has been closed")))
        }
    }
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (older, entries) = self.tail().range(&range);

        if older.is_empty() {
            return Ok(entries);
        }

        let records = self.shared.writer.read(older.clone()).await?;

        // Entries that were purged in the meantime are left out, as if the request had come later.
        let first = older.start.max(self.tail().first());
        let found = records.into_iter().filter(|record| record.index >= first);
        let mut reader = mvcc::decode::TransactionDecoder::default();

        let found = found
            .map(|record| convert::read_log_record(record, &mut reader))
            .collect::<io::Result<Vec<RaftEntry>>>()?;

        if found.len() as u64 != older.end.saturating_sub(first) {
            return Err(convert::damaged("an entry of the log is missing on disk"));
        }

        Ok(found.into_iter().chain(entries).collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let end = self.tail().limited(start..end, SENT_BYTES_MAX);
        self.try_get_log_entries(start..end).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.tail().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let tail = self.tail();

        Ok(LogState {
            last_purged_log_id: tail.purged,
            last_log_id: tail.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let stored = self.tail().vote;

        debug_assert!(
            stored.is_none_or(|stored| stored.leader_id.term <= vote.leader_id.term),
            "the term only grows"
        );

        let committing = {
            let mut record = self.vote_record();
            record.vote = Some(*vote);
            let operations = record.operations();
            self.commit(move || operations)
        };

        committing.await?;
        self.tail().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.tail().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.tail().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<RaftEntry> = entries.into_iter().collect();

        let (committed, bytes) = {
            let mut tail = self.tail();
            let before = tail.bytes();
            entries.iter().for_each(|entry| tail.push(entry.clone()));
            (tail.committed, tail.bytes() - before)
        };

        let build = move || {
            let committed =
                committed.map(|log_id| LogOp::Committed(convert::record(&convert::position(&log_id))));

            let records = entries.iter().map(record).collect();
            [LogOp::Append(records)].into_iter().chain(committed).collect()
        };

        let raft_metrics = self.shared.raft_metrics.clone();
        let began = std::time::Instant::now();
        let (ending, ended) = self.is_alone().then(oneshot::channel::<()>).unzip();

        let done = move |result| {
            raft_metrics.append.observe(began.elapsed().as_secs_f64());
            callback.io_completed(result);
            drop(ending);
        };

        self.shared.writer.submit(build, Some(bytes), Box::new(done));

        // An engine without other members has nothing to do meanwhile. If it waits here, it commits the entries in the same round
        // of its loop, which saves a third of its work.
        if let Some(ended) = ended {
            let _ = ended.await;
        }

        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let from = last.map_or(0, |last| last.index() + 1);
        self.tail().truncate_after(last);
        self.commit(move || vec![LogOp::Truncate { from }]).await
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        self.tail().purge(log_id);

        let op = LogOp::Purge {
            through: log_id.index(),
            marker: convert::record(&convert::position(&log_id)),
        };

        self.commit(move || vec![op]).await
    }
}

fn record(entry: &RaftEntry) -> LogRecord {
    LogRecord {
        index: entry.log_id.index(),
        bytes: convert::entry_record(entry),
    }
}
