//! The disk of a computer: a [`FaultyDisk`] with a speed. Its power can be cut in the middle of a commit.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use raft_store::log::{
    CommitFault, FaultyBackend, FaultyDisk, LogBackend, LogOp, LogRecord, LogStats, RecoveredLog,
};
use tokio_util::sync::CancellationToken;

use crate::bugs::StoreBug;
use crate::forgery;
use crate::tally::{DISKS, TIMES};
use crate::trace::TraceRecorder;

/// The disk. Clones share its state.
#[derive(Debug, Clone)]
pub struct SimDisk {
    faulty: FaultyDisk,
    settings: Arc<Mutex<DiskSettings>>,
    recorder: TraceRecorder,
    bug: Option<StoreBug>,
}

#[derive(Debug)]
struct DiskSettings {
    /// Cancelled when the power is cut.
    power: CancellationToken,
    pause: Duration,
    /// If set, the power is cut during the next commit, and this number of its operations survives.
    cut_in_commit: Option<usize>,
    failed_once: bool,
}

impl SimDisk {
    /// Creates an empty disk without power.
    pub fn new(pause: Duration, recorder: &TraceRecorder, bug: Option<StoreBug>) -> Self {
        let power = CancellationToken::new();
        power.cancel();

        let settings = DiskSettings {
            power,
            pause,
            cut_in_commit: None,
            failed_once: false,
        };

        let settings = Arc::new(Mutex::new(settings));

        Self {
            faulty: FaultyDisk::default(),
            settings,
            recorder: recorder.clone(),
            bug,
        }
    }

    /// Another disk without power, with what this one has synced.
    #[must_use]
    pub fn copy(&self) -> Self {
        Self {
            faulty: self.faulty.copy(),
            ..Self::new(self.settings().pause, &self.recorder, self.bug)
        }
    }

    /// Switches the power on. The token is cancelled when the power is cut.
    pub fn power_on(&self) -> CancellationToken {
        let power = CancellationToken::new();
        self.settings().power = power.clone();
        power
    }

    /// Cuts the power. Returns false if it was already off.
    pub fn cut(&self, torn: usize) -> bool {
        let power = self.settings().power.clone();
        let was_on = !power.is_cancelled();

        if was_on {
            self.faulty.tear(torn);
            power.cancel();
        }

        was_on
    }

    /// Cuts the power in the middle of the next commit.
    pub fn cut_in_commit(&self, torn: usize) {
        self.settings().cut_in_commit = Some(torn);
    }

    /// Fills the disk.
    pub fn fill(&self) {
        self.faulty.fill();
    }

    /// Frees the disk.
    pub fn free(&self) {
        self.faulty.free();
    }

    /// Fails the next commit between its write and its sync.
    pub fn fail_sync(&self) {
        self.faulty.inject(CommitFault::InputOutput);
    }

    /// Sets how long a commit takes.
    pub fn set_pause(&self, pause: Duration) {
        self.settings().pause = pause;
    }

    /// Removes all faults that have not taken effect yet.
    pub fn heal(&self, pause: Duration) {
        self.free();
        self.settings().cut_in_commit = None;
        self.set_pause(pause);
    }

    /// Opens the disk for a store that was started while `power` was on.
    pub fn open(&self, power: &CancellationToken) -> io::Result<Box<dyn LogBackend>> {
        if power.is_cancelled() {
            return Err(io::Error::other("the power is off"));
        }

        if self.bug == Some(StoreBug::NeverRecovers) && self.settings().failed_once {
            return Err(io::Error::other("the disk has failed once"));
        }

        let skips = matches!(self.bug, Some(StoreBug::SyncSkipped | StoreBug::TermRepeated));

        let open = if skips {
            FaultyBackend::open_without_sync
        } else {
            FaultyBackend::open
        };

        Ok(Box::new(SimLogBackend {
            disk: self.clone(),
            inner: open(&self.faulty),
            power: power.clone(),
        }))
    }

    fn count(&self, what: &'static str) {
        self.recorder.count(DISKS, what, TIMES);
    }

    fn settings(&self) -> MutexGuard<'_, DiskSettings> {
        self.settings.lock().expect("no panic while the lock is held")
    }
}

struct SimLogBackend {
    disk: SimDisk,
    inner: FaultyBackend,
    power: CancellationToken,
}

impl LogBackend for SimLogBackend {
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()> {
        if self.power.is_cancelled() {
            return Err(io::Error::other("the power is off"));
        }

        let mut ops: Vec<LogOp> = ops.into_iter().flat_map(split).collect();

        if self.disk.bug == Some(StoreBug::VoteForgotten) {
            ops.retain(|op| !matches!(op, LogOp::Vote(_)));
        }

        let cut = self.disk.settings().cut_in_commit.take();

        let Some(torn) = cut else {
            let committed = self.inner.commit(ops);
            self.disk.settings().failed_once |= committed.is_err();

            self.disk.count(match &committed {
                Ok(()) => "committed",
                Err(error) if error.kind() == io::ErrorKind::StorageFull => "no space",
                Err(_) => "sync failed",
            });

            return committed;
        };

        self.disk.fail_sync();
        let committed = self.inner.commit(ops);
        self.disk.cut(torn);

        self.disk.count(if torn == 0 {
            "cut by the power, whole"
        } else {
            "cut by the power, torn"
        });

        committed
    }

    fn load(&mut self) -> io::Result<RecoveredLog> {
        let mut recovered = self.inner.load()?;
        self.disk.count("log read");

        if matches!(
            self.disk.bug,
            Some(StoreBug::ReplayUnguarded | StoreBug::StatesNotCompared)
        ) {
            recovered.records = recovered.records.into_iter().map(forgery::unguarded).collect();
        }

        Ok(recovered)
    }

    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        if self.power.is_cancelled() {
            return Err(io::Error::other("the power is off"));
        }

        self.disk.count("entries read again");
        self.inner.read(indexes)
    }

    fn stats(&self) -> LogStats {
        self.inner.stats()
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn pause(&self) -> Option<Duration> {
        Some(self.disk.settings().pause)
    }
}

/// Splits an operation into one per record, so that a commit can be torn between any two records.
fn split(op: LogOp) -> Vec<LogOp> {
    match op {
        LogOp::Append(records) => records
            .into_iter()
            .map(|record| LogOp::Append(vec![record]))
            .collect(),
        other => vec![other],
    }
}
