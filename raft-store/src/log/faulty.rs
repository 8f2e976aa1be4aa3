//! A simulated disk with faults, for tests and the simulator. A power cut removes everything that was not synced.

use std::borrow::Cow;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use super::{LogBackend, LogOp, LogRecord, LogStats, MemBackend, RecoveredLog};

/// A fault of the next commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommitFault {
    /// The disk is full. Nothing is written.
    NoSpace,
    /// The sync fails. The kernel marks the data as written: it can be read until a power cut, but no later sync of the
    /// same files writes it, or anything after it, to the disk.
    InputOutput,
}

/// A simulated disk. It outlives the backends that write to it.
#[derive(Debug, Clone, Default)]
pub struct FaultyDisk {
    image: Arc<Mutex<FaultyDiskState>>,
}

#[derive(Debug, Default)]
struct FaultyDiskState {
    durable: MemBackend,
    /// Batches that were written but not synced, in order.
    volatile: Vec<Vec<LogOp>>,
    next: Option<CommitFault>,
    /// A sync has failed, and the files have not been replaced since.
    forgetful: bool,
    full: bool,
    /// Number of power cuts. A backend that was opened before the last one cannot write any more.
    incarnation: u64,
    commits: u64,
    reads: u64,
}

impl FaultyDisk {
    /// Fills the disk: every commit fails until [`FaultyDisk::free`].
    pub fn fill(&self) {
        self.image().full = true;
    }

    /// Another disk with the synced data of this one.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self {
            image: Arc::new(Mutex::new(FaultyDiskState {
                durable: self.image().durable.clone(),
                ..FaultyDiskState::default()
            })),
        }
    }

    /// Frees space on the disk.
    pub fn free(&self) {
        self.image().full = false;
    }

    /// Makes the next commit fail.
    pub fn inject(&self, fault: CommitFault) {
        self.image().next = Some(fault);
    }

    /// Cuts the power. Everything that was not synced is lost.
    pub fn cut_power(&self) {
        let mut image = self.image();
        image.volatile.clear();
        image.forgetful = false;
        image.incarnation += 1;
    }

    /// Cuts the power during a write. Of the operations that were not synced, the first ones survive.
    pub fn tear(&self, operations: usize) {
        let mut image = self.image();
        let volatile = std::mem::take(&mut image.volatile);

        for op in volatile.into_iter().flatten().take(operations) {
            image.durable.apply(op);
        }

        image.forgetful = false;
        image.incarnation += 1;
    }

    /// The number of commits.
    pub fn commits(&self) -> u64 {
        self.image().commits
    }

    /// The number of reads after the log was loaded.
    pub fn reads(&self) -> u64 {
        self.image().reads
    }

    fn image(&self) -> MutexGuard<'_, FaultyDiskState> {
        self.image.lock().expect("no panic while the lock is held")
    }
}

impl FaultyDiskState {
    fn sync(&mut self) {
        if self.forgetful {
            return;
        }

        for op in std::mem::take(&mut self.volatile).into_iter().flatten() {
            self.durable.apply(op);
        }
    }

    /// The log as a running system reads it, which includes writes that are not synced.
    fn seen(&self) -> Cow<'_, MemBackend> {
        let mut seen = Cow::Borrowed(&self.durable);

        for op in self.volatile.iter().flatten() {
            seen.to_mut().apply(op.clone());
        }

        seen
    }
}

/// A backend on a [`FaultyDisk`].
#[derive(Debug)]
pub struct FaultyBackend {
    disk: FaultyDisk,
    incarnation: u64,
    syncs: bool,
}

impl FaultyBackend {
    /// Opens a disk.
    pub fn open(disk: &FaultyDisk) -> Self {
        let incarnation = disk.image().incarnation;

        Self {
            disk: disk.clone(),
            incarnation,
            syncs: true,
        }
    }

    /// Opens a disk and never syncs it, like a store without the fdatasync. A durability test must fail with it;
    /// otherwise it proves nothing.
    pub fn open_without_sync(disk: &FaultyDisk) -> Self {
        Self {
            syncs: false,
            ..Self::open(disk)
        }
    }
}

impl LogBackend for FaultyBackend {
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()> {
        let mut image = self.disk.image();

        if image.incarnation != self.incarnation {
            return Err(io::Error::other("the simulated computer has no power"));
        }

        image.commits += 1;
        let fault = image.next.take();

        if image.full || fault == Some(CommitFault::NoSpace) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        image.volatile.push(ops);

        if fault == Some(CommitFault::InputOutput) {
            image.forgetful = true;
            return Err(io::Error::other("input/output error"));
        }

        if self.syncs {
            image.sync();
        }

        Ok(())
    }

    /// Behaves like the log in a directory: syncs the writes of an earlier owner, and after a failed sync replaces the
    /// files.
    fn load(&mut self) -> io::Result<RecoveredLog> {
        let mut image = self.disk.image();

        if self.syncs {
            if image.forgetful && image.full {
                return Err(io::ErrorKind::StorageFull.into());
            }

            image.forgetful = false;
            image.sync();
        }

        image.seen().into_owned().load()
    }

    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        let mut image = self.disk.image();

        if image.incarnation != self.incarnation {
            return Err(io::Error::other("the simulated computer has no power"));
        }

        image.reads += 1;
        Ok(image.seen().range(&indexes))
    }

    fn stats(&self) -> LogStats {
        LogStats::default()
    }

    fn is_inline(&self) -> bool {
        true
    }
}
