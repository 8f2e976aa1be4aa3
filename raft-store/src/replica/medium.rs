//! The storage of a store: a log backend and the storage for snapshots.

use std::fmt;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;

use super::memory_snapshot::MemorySnapshot;
use super::snapshot::SnapshotStorage;
use crate::log::{self, DiskLog, LogBackend};
use crate::space::DiskSpace;

/// The folders of a data directory.
pub(crate) const LOG: &str = "raft";
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// Space that opening a log may need, mostly for the first file.
const OPENING_BYTES: u64 = 8 << 20;

/// The storage of a store.
pub struct RaftStorage {
    /// `None` if the log is only kept in memory.
    pub(crate) backend: Option<Box<dyn LogBackend>>,
    pub(crate) snapshots: SnapshotStorage,
}

/// Checks that no other process uses the store in a directory.
///
/// # Errors
/// It is in use ([`io::ErrorKind::ResourceBusy`]), or it cannot be read.
pub fn check_unused(dir: &Path) -> io::Result<()> {
    log::check_unused(&dir.join(LOG))
}

impl RaftStorage {
    /// Uses `raft/` and `snapshots/` in a directory. Only the owner can read them.
    pub fn in_dir(dir: &Path) -> io::Result<Self> {
        Self::within(dir, &Arc::new(DiskSpace::of(dir)))
    }

    /// As [`RaftStorage::in_dir`]. On a full disk, the log uses the reserve of `space`.
    pub(crate) fn within(dir: &Path, space: &Arc<DiskSpace>) -> io::Result<Self> {
        match Self::opened(dir, space) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && space.make_room(OPENING_BYTES) => {
                Self::opened(dir, space)
            }
            opened => opened,
        }
    }

    fn opened(dir: &Path, space: &Arc<DiskSpace>) -> io::Result<Self> {
        let log = dir.join(LOG);
        let snapshots = dir.join(SNAPSHOTS);

        for path in [dir, &log, &snapshots] {
            DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        }

        let backend: Box<dyn LogBackend> = Box::new(DiskLog::open(&log)?.with_reserve(space.clone()));

        Ok(Self {
            backend: Some(backend),
            snapshots: SnapshotStorage::in_dir(&snapshots)?,
        })
    }

    /// Keeps everything in memory. The data is lost when the process ends.
    pub fn in_memory() -> Self {
        Self {
            backend: None,
            snapshots: SnapshotStorage::nowhere(),
        }
    }

    /// Uses a log backend that the caller provides, and keeps snapshots in memory.
    pub fn new(backend: Box<dyn LogBackend>, memory_snapshot: &MemorySnapshot) -> Self {
        Self {
            backend: Some(backend),
            snapshots: SnapshotStorage::Memory(memory_snapshot.open()),
        }
    }
}

impl fmt::Debug for RaftStorage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Medium")
            .field("snapshots", &self.snapshots)
            .finish_non_exhaustive()
    }
}
