//! The boundary to the disk: makes log records durable. Disk faults are injected only here.
//!
//! A [`LogBackend`] stores opaque records by index and does not depend on Raft. It guarantees that a batch for which
//! [`LogBackend::commit`] has returned `Ok` survives any crash, and that an incomplete batch leaves at most a prefix.
//!
//! Upstream: `go.etcd.io/etcd/server/v3/storage/wal`.

mod database;
mod direct;
mod disk;
mod faulty;
mod frame;
mod inspect;
mod lock;
mod memory;
mod rebuild;
mod segment;
mod segment_list;
mod sled;
mod spans;
#[cfg(test)]
mod tests;
mod writer;

use std::io;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use database::SledDatabase;
pub use disk::DiskLog;
pub use faulty::{CommitFault, FaultyBackend, FaultyDisk};
pub use inspect::DamagedStoreFile;
pub(crate) use inspect::{inspect, inspect_open};
pub use memory::MemBackend;
pub(crate) use writer::LogWriter;

/// Checks that no other process uses the log in a directory. A directory that does not exist is free.
pub(crate) fn check_unused(dir: &Path) -> io::Result<()> {
    match lock::take(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Decodes the frames at the beginning of a log into batches.
pub(crate) fn frames(bytes: &Bytes) -> io::Result<Vec<Vec<LogOp>>> {
    let mut position = frame::FramePosition::default();
    let mut offset = 0;
    let mut batches = Vec::new();

    while let Some((next, ops, length)) = frame::read(&bytes.slice(offset..), position)? {
        position = next;
        offset += length;
        batches.push(ops);
    }

    Ok(batches)
}

/// Encodes batches as the first frames of a log.
pub(crate) fn framed(batches: &[Vec<LogOp>]) -> Bytes {
    let mut position = frame::FramePosition::default();
    let mut frame = Vec::new();
    let mut all = Vec::new();

    for ops in batches {
        position = frame::write(&mut frame, position, ops);
        all.extend_from_slice(&frame);
    }

    all.into()
}

/// The error for damaged data. Damage is never repaired by guessing: the member has to be replaced.
fn damaged(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// One encoded log entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    /// The log index.
    pub index: u64,
    /// The encoded entry. Backends do not interpret it.
    pub bytes: Bytes,
}

/// A change to the stored log. Several are committed together, in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogOp {
    /// Adds records with consecutive indexes at the end.
    Append(Vec<LogRecord>),
    /// Removes every record at or after an index.
    Truncate {
        /// The first index to remove.
        from: u64,
    },
    /// Removes every record at or below an index, and stores the position.
    Purge {
        /// The last index to remove.
        through: u64,
        /// The encoded log position of that index.
        marker: Bytes,
    },
    /// Replaces the vote.
    Vote(Bytes),
    /// Replaces the committed position. The stored one may be older than the real one, but never newer.
    Committed(Bytes),
}

/// Adds an operation to a batch, and merges consecutive appends into one. The committed position is moved to the end of
/// the batch, because it may be stored late but not early.
fn join(ops: &mut Vec<LogOp>, op: LogOp) {
    let committed = ops.pop_if(|last| matches!(last, LogOp::Committed(_)));

    let committed = match (ops.last_mut(), op) {
        (_, newer @ LogOp::Committed(_)) => Some(newer),
        (Some(LogOp::Append(records)), LogOp::Append(more)) => {
            records.extend(more);
            committed
        }
        (_, op) => {
            ops.push(op);
            committed
        }
    };

    ops.extend(committed);
}

/// The stored log, as it is found when a backend is opened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecoveredLog {
    /// The last vote.
    pub vote: Option<Bytes>,
    /// The last committed position that was stored.
    pub committed: Option<Bytes>,
    /// The position of the last purge.
    pub purged: Option<Bytes>,
    /// The records after the last purge, without gaps.
    pub records: Vec<LogRecord>,
}

/// Statistics of a backend.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogStats {
    /// Size on disk in bytes.
    pub disk_bytes: u64,
    /// Number of files that sled has written outside of its main file. They are not synced, so this must be 0.
    pub stray_files: u64,
}

/// Durable storage for the log. It has one owner at a time.
pub trait LogBackend: Send {
    /// Writes a batch. After `Ok` the batch survives any crash. After an error no further batch is accepted until the
    /// backend is opened again.
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()>;

    /// Reads the whole log. Must be called before the first commit. The returned data survives any crash, even if a
    /// previous owner could not sync it, because Raft relies on it.
    fn load(&mut self) -> io::Result<RecoveredLog>;

    /// Reads the existing records of a range, in order. Used for records that are no longer in memory.
    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>>;

    /// The statistics.
    fn stats(&self) -> LogStats;

    /// Whether commits run in the calling task, because they do not block. A simulation needs this: with a separate
    /// thread, a run would depend on the scheduler.
    fn is_inline(&self) -> bool;

    /// The duration of the next commit of a simulated disk. Commits then run in a task that sleeps this long before
    /// each of them.
    fn pause(&self) -> Option<Duration> {
        None
    }
}
