//! Preserves the content of changed files during the pause: as clones inside the volume's file system, or as copies on the host.
//!
//! A clone takes no time, but while it exists, each block that the application overwrites takes new space in the volume. If the free
//! space runs low, all clones are given up, so that the job fails and not the application.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::jobs::{ScratchSpace, SourceVolume};
use crate::tree::{FileContents, FileEntry, TreeRoot};

/// A smaller file is copied faster than a file is created and the original is synced.
const CLONE_BYTES_MIN: u64 = 256 << 10;
/// Each clone takes a descriptor.
const CLONES_MAX: usize = 2048;
/// Copying this much takes a fraction of a second, and is preferred to clones that may have to be given up.
const QUICK_COPY_BYTES_MAX: u64 = 256 << 20;
/// The time is checked after each part of a copy.
const PART_BYTES: u64 = 16 << 20;
const BLOCK_BYTES: u64 = 4096;
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Where a captured file is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CaptureSlot {
    /// At this offset of the spool file, with its holes.
    Spool(u64),
    Clone(usize),
}

/// The capture of all volumes of a job.
pub(super) struct JobCapture {
    scratch: ScratchSpace,
    spool: Arc<File>,
    spool_length: u64,
    copied_bytes: u64,
    /// For each volume, if its file system has clones.
    clones: Vec<Option<Arc<Clones>>>,
}

pub(super) struct VolumeCapture<'a> {
    capture: &'a mut JobCapture,
    clones: Option<Arc<Clones>>,
    kept: Vec<Option<Arc<File>>>,
    cloned_bytes: u64,
    began: Instant,
    pause_max: Duration,
}

/// The captured files of one volume.
pub(super) struct CapturedFiles {
    spool: Arc<File>,
    clones: Option<Arc<Clones>>,
    kept: Mutex<Vec<Option<Arc<File>>>>,
}

struct Clones {
    directory: PathBuf,
    /// The free space that the clones leave to the application.
    reserve_bytes: u64,
    files: Mutex<Vec<Weak<File>>>,
    is_given_up: AtomicBool,
}

impl JobCapture {
    pub fn new(scratch: &ScratchSpace, sources: &[&SourceVolume]) -> Result<Self> {
        let spool = tempfile::tempfile_in(&scratch.directory);
        let spool = Arc::new(spool.cannot(&format!("create a file in {}", scratch.directory.display()))?);

        let clones = sources
            .iter()
            .map(|source| Clones::start(source.reflinks.as_ref()?).ok())
            .collect();

        Ok(Self {
            scratch: scratch.clone(),
            spool,
            spool_length: 0,
            copied_bytes: 0,
            clones,
        })
    }

    pub fn can_clone(&self, volume: usize) -> bool {
        self.clones[volume].is_some()
    }

    pub fn check_room(&self, bytes: u64) -> Result<()> {
        let needed = self.copied_bytes + bytes;

        if needed <= self.scratch.bytes_max {
            return Ok(());
        }

        Err(WorkerError::Limit(format!(
            "the files that are being written need at least {} MiB in {}, which has room for {} MiB; free space on that disk",
            needed.div_ceil(1 << 20),
            self.scratch.directory.display(),
            self.scratch.bytes_max >> 20,
        )))
    }

    pub fn of_volume(&mut self, volume: usize, began: Instant, pause_max: Duration) -> VolumeCapture<'_> {
        let clones = self.clones[volume].clone();

        VolumeCapture {
            capture: self,
            clones,
            kept: Vec::new(),
            cloned_bytes: 0,
            began,
            pause_max,
        }
    }
}

impl VolumeCapture<'_> {
    pub fn check_time(&self) -> Result<()> {
        if self.began.elapsed() < self.pause_max {
            return Ok(());
        }

        Err(WorkerError::Limit(format!(
            "the pods were paused for {} s, which was not enough to list the files and copy the changed ones ({} MiB so far); \
             use a volume with the file system xfs and free space, where they need no copy",
            self.pause_max.as_secs(),
            self.capture.copied_bytes >> 20,
        )))
    }

    pub fn take(&mut self, root: &Arc<TreeRoot>, entry: &FileEntry, data_bytes: u64) -> Result<CaptureSlot> {
        if entry.bytes() == 0 {
            return Ok(CaptureSlot::Spool(0));
        }

        let contents = FileContents::open(root, entry).cannot_at("read", &entry.path)?;

        let slot = match self.try_clone(&contents, data_bytes) {
            Some(slot) => slot,
            None => self.copy(&contents, &entry.path)?,
        };

        contents.verify().cannot_at("capture", &entry.path).map(|()| slot)
    }

    pub fn finish(self) -> Result<CapturedFiles> {
        self.check_time()?;
        let spool = self.capture.spool.clone();

        spool
            .set_len(self.capture.spool_length)
            .cannot("extend the copy of the changed files")?;

        Ok(CapturedFiles {
            spool,
            clones: self.clones,
            kept: Mutex::new(self.kept),
        })
    }

    /// If cloning fails for any reason, the file is copied.
    fn try_clone(&mut self, contents: &FileContents, bytes: u64) -> Option<CaptureSlot> {
        let clones = self
            .clones
            .as_ref()
            .filter(|_| bytes >= CLONE_BYTES_MIN && self.kept.len() < CLONES_MAX)?;

        let room = space(&clones.directory)
            .ok()?
            .0
            .checked_sub(2 * clones.reserve_bytes)?;

        let is_quick =
            self.capture.copied_bytes + bytes <= QUICK_COPY_BYTES_MAX.min(self.capture.scratch.bytes_max);

        if self.cloned_bytes + bytes > room && is_quick {
            return None;
        }

        let clone = Arc::new(tempfile::tempfile_in(&clones.directory).ok()?);
        rustix::fs::ioctl_ficlone(&*clone, contents.file()).ok()?;
        clones.files.lock().push(Arc::downgrade(&clone));
        self.cloned_bytes += bytes;
        self.kept.push(Some(clone));
        Some(CaptureSlot::Clone(self.kept.len() - 1))
    }

    fn copy(&mut self, contents: &FileContents, path: &[u8]) -> Result<CaptureSlot> {
        // Holes survive only at the borders of blocks.
        let alignment = if contents.bytes() > BLOCK_BYTES {
            BLOCK_BYTES
        } else {
            1
        };

        let base = self.capture.spool_length.next_multiple_of(alignment);
        self.capture.spool_length = base + contents.bytes();
        let mut offset = 0;

        while let Some(data) = contents.next_data(offset).cannot_at("read", path)? {
            for start in data.clone().step_by(PART_BYTES as usize) {
                let bytes = PART_BYTES.min(data.end - start);
                self.check_time().and_then(|()| self.capture.check_room(bytes))?;

                let copied = copy_part(
                    (contents.file(), start),
                    (&self.capture.spool, base + start),
                    bytes,
                );

                copied.cannot_at("make a temporary copy of", path)?;
                self.capture.copied_bytes += bytes;
            }

            offset = data.end;
        }

        Ok(CaptureSlot::Spool(base))
    }
}

/// The kernel copies, so the data does not pass through this process.
fn copy_part((mut from, start): (&File, u64), (mut to, offset): (&File, u64), bytes: u64) -> io::Result<()> {
    from.seek(SeekFrom::Start(start))?;
    to.seek(SeekFrom::Start(offset))?;

    if io::copy(&mut from.take(bytes), &mut to)? == bytes {
        Ok(())
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

impl CapturedFiles {
    /// A clone is freed when its contents are dropped.
    pub fn open(&self, slot: CaptureSlot, bytes: u64) -> io::Result<FileContents> {
        match slot {
            CaptureSlot::Spool(base) => Ok(FileContents::of_copy(self.spool.clone(), base..base + bytes)),
            CaptureSlot::Clone(number) => {
                let clone = self.kept.lock()[number].take().ok_or(io::ErrorKind::NotFound)?;
                Ok(FileContents::of_copy(clone, 0..bytes))
            }
        }
    }

    pub fn check(&self) -> Result<()> {
        match self
            .clones
            .as_ref()
            .filter(|clones| clones.is_given_up.load(Ordering::SeqCst))
        {
            None => Ok(()),
            Some(clones) => Err(WorkerError::Limit(format!(
                "the copy was given up because less than {} MiB of the volume were free; enlarge the volume",
                clones.reserve_bytes >> 20
            ))),
        }
    }
}

impl Clones {
    /// Fails if the file system has no clones. Otherwise a thread watches its free space until the result is dropped.
    fn start(directory: &Path) -> io::Result<Arc<Self>> {
        rustix::fs::ioctl_ficlone(
            tempfile::tempfile_in(directory)?,
            tempfile::tempfile_in(directory)?,
        )?;

        // The lower bound is what an application writes between two checks.
        let reserve_bytes = (space(directory)?.1 / 20).clamp(32 << 20, 1 << 30);
        let directory = directory.to_owned();
        let is_given_up = AtomicBool::new(false);

        let clones = Arc::new(Self {
            directory,
            reserve_bytes,
            files: Mutex::default(),
            is_given_up,
        });

        let watched = Arc::downgrade(&clones);

        std::thread::Builder::new().spawn(move || {
            while watched.upgrade().inspect(|clones| clones.watch()).is_some() {
                std::thread::sleep(WATCH_INTERVAL);
            }
        })?;

        Ok(clones)
    }

    fn watch(&self) {
        if space(&self.directory).is_ok_and(|(free, _)| free >= self.reserve_bytes) {
            return;
        }

        for clone in std::mem::take(&mut *self.files.lock())
            .iter()
            .filter_map(Weak::upgrade)
        {
            self.is_given_up.store(true, Ordering::SeqCst);

            // Its reader notices the length. If this fails, the clone is freed when it has been read.
            let _ = clone.set_len(0);
        }
    }
}

/// The free and the total bytes of a file system.
fn space(directory: &Path) -> io::Result<(u64, u64)> {
    let status = rustix::fs::statvfs(directory)?;

    Ok((
        status.f_bavail * status.f_frsize,
        status.f_blocks * status.f_frsize,
    ))
}
