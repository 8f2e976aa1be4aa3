//! The free space of the disk on which a store keeps its data, and the reserve for a full disk.
//!
//! The reserve is a file in the data directory whose space is allocated. On a full disk the store shortens it whenever
//! the log needs a new file, so that the space does not become available to other programs at once. The API accepts
//! only urgent writes from then on, until there is space again and the reserve is whole.

use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::watch;

use crate::volume::MountedFileSystem;

/// Size of the reserve: sixteen files of the log, which contain about thirty thousand small writes.
pub const RESERVE_BYTES: u64 = 64 << 20;

/// With less free space than this, the disk counts as full. A file of the log and the store's other files fit.
pub const FREE_BYTES_MIN: u64 = 16 << 20;

/// A disk that was full accepts writes again when it has this much more free space than the reserve needs. It differs
/// from [`FREE_BYTES_MIN`], so that the state does not change with every write.
const FREE_BYTES_AGAIN: u64 = 2 * FREE_BYTES_MIN;

/// The reserve is shortened by a multiple of this.
const STEP_BYTES: u64 = 4 << 20;

/// What a start takes from the reserve on a full disk.
const START_BYTES: u64 = 1 << 20;

const RESERVE: &str = "reserve";

/// The disk of a store is full.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceShortage {
    /// The full file system.
    pub volume: MountedFileSystem,
}

impl fmt::Display for SpaceShortage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "no space left on {}", self.volume)
    }
}

/// The space of one data directory.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    dir: PathBuf,
    /// Size that the reserve has had, which it has to reach again. The lock also protects the file.
    whole: Mutex<u64>,
    shortage: watch::Sender<Option<Arc<SpaceShortage>>>,
}

/// What to do about the current space.
#[derive(Debug, PartialEq, Eq)]
enum SpaceAction {
    Nothing,
    /// Refuse writes that are not urgent.
    Refuse,
    /// Allocate the missing part of the reserve.
    Refill,
    /// Accept all writes again.
    Accept,
}

/// Decides about the next step. `kept` is the size of the reserve.
fn next_step(free: u64, kept: u64, whole: u64, is_full: bool) -> SpaceAction {
    match is_full {
        _ if kept < RESERVE_BYTES && free >= RESERVE_BYTES - kept + FREE_BYTES_AGAIN => SpaceAction::Refill,
        false if free < FREE_BYTES_MIN => SpaceAction::Refuse,
        true if kept >= whole && free >= FREE_BYTES_AGAIN => SpaceAction::Accept,
        _ => SpaceAction::Nothing,
    }
}

/// Shortens the reserve in a directory if the disk has no space for the small files that a server writes before its store is
/// open, such as renewed certificates.
pub fn make_room_to_start(dir: &Path) {
    let space = DiskSpace::of(dir);
    let is_full = space.free_bytes().is_some_and(|free| free < START_BYTES / 2);

    if is_full
        && space.kept() > 0
        && let Err(error) = space.shorten(space.kept().saturating_sub(START_BYTES))
    {
        tracing::warn!(%error, "failed to release reserved space");
    }
}

impl DiskSpace {
    pub(crate) fn of(dir: &Path) -> Self {
        let space = Self {
            dir: dir.to_owned(),
            whole: Mutex::default(),
            shortage: watch::Sender::new(None),
        };

        *space.whole() = space.kept();
        space
    }

    /// Whether the disk is full.
    pub(crate) fn shortage(&self) -> Option<Arc<SpaceShortage>> {
        self.shortage.borrow().clone()
    }

    pub(crate) fn free_bytes(&self) -> Option<u64> {
        MountedFileSystem::free_bytes(&self.dir).ok()
    }

    /// Whether [`DiskSpace::check`] would do nothing. Does not wait for a write.
    pub(crate) fn is_settled(&self) -> bool {
        let (Ok(whole), Some(free)) = (self.whole.try_lock(), self.free_bytes()) else {
            return false;
        };

        matches!(
            next_step(free, self.kept(), *whole, self.shortage().is_some()),
            SpaceAction::Nothing
        )
    }

    /// Compares the free space with the limits, and allocates the reserve if it fits.
    pub(crate) fn check(&self) {
        let mut whole = self.whole();

        // Two steps may be due: to refill the reserve, and then to accept writes.
        for _ in 0..2 {
            let Some(free) = self.free_bytes() else { return };

            match next_step(free, self.kept(), *whole, self.shortage().is_some()) {
                SpaceAction::Nothing => return,
                SpaceAction::Refuse => return self.begin(),
                SpaceAction::Accept => return self.end(),
                SpaceAction::Refill => match self.refill() {
                    Ok(()) => *whole = RESERVE_BYTES,
                    Err(error) => {
                        // Some file systems cannot allocate space in advance.
                        tracing::debug!(%error, "failed to reserve space for a full disk");
                        *whole = self.kept();
                        return self.end();
                    }
                },
            }
        }
    }

    /// Makes sure that a number of bytes can be written, if necessary by shortening the reserve. Returns whether there
    /// is enough space now.
    pub(crate) fn make_room(&self, bytes: u64) -> bool {
        let _whole = self.whole();

        // If the space is unknown, the write itself will show whether there is enough.
        let Ok(free) = MountedFileSystem::free_bytes(&self.dir) else {
            return true;
        };

        if free >= bytes {
            return true;
        }

        self.begin();
        let kept = self.kept();

        if free + kept < bytes {
            return false;
        }

        let lent = (bytes - free).next_multiple_of(STEP_BYTES).min(kept);
        let lent = self.shorten(kept - lent);

        lent.inspect_err(|error| tracing::warn!(%error, "failed to release reserved space"))
            .is_ok()
    }

    /// Records that the disk is full.
    fn begin(&self) {
        if self.shortage().is_some() {
            return;
        }

        let shortage = SpaceShortage {
            volume: MountedFileSystem::of(&self.dir),
        };

        tracing::error!("{shortage}: accepting only deletions, leases and the status of nodes and pods");
        self.shortage.send_replace(Some(Arc::new(shortage)));
    }

    /// Records that the disk has space again.
    fn end(&self) {
        if self.shortage.send_replace(None).is_some() {
            tracing::info!(dir = %self.dir.display(), "disk has space again, accepting all writes");
        }
    }

    fn refill(&self) -> io::Result<()> {
        let kept = self.kept();

        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(0o600)
            .open(self.path())?;

        // xfs wants free space for the whole range, also for the blocks that the file has.
        let missing = RESERVE_BYTES.saturating_sub(kept);
        let filled = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), kept, missing);

        filled.map_err(|error| {
            // An incomplete allocation would use up the space that the log needs.
            let _ = file.set_len(kept);
            error.into()
        })
    }

    /// The sync makes the released space available.
    fn shorten(&self, bytes: u64) -> io::Result<()> {
        let file = File::options().write(true).open(self.path())?;
        file.set_len(bytes)?;
        file.sync_all()
    }

    fn kept(&self) -> u64 {
        fs::metadata(self.path()).map_or(0, |file| file.len())
    }

    fn path(&self) -> PathBuf {
        self.dir.join(RESERVE)
    }

    fn whole(&self) -> MutexGuard<'_, u64> {
        self.whole.lock().expect("no panic while the lock is held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn writes_are_refused_until_the_reserve_is_whole_again() {
        // Free space, size of the reserve and its former size in MiB, and whether the disk counts as full.
        for (free, kept, whole, is_full, step) in [
            (500, 0, 0, false, SpaceAction::Refill),
            (500, 64, 64, false, SpaceAction::Nothing),
            (20, 64, 64, false, SpaceAction::Nothing),
            (15, 64, 64, false, SpaceAction::Refuse),
            (20, 64, 64, true, SpaceAction::Nothing),
            (40, 64, 64, true, SpaceAction::Accept),
            (39, 56, 64, true, SpaceAction::Nothing),
            (40, 56, 64, true, SpaceAction::Refill),
            // A disk that is too small for the reserve.
            (31, 0, 0, true, SpaceAction::Nothing),
            (40, 0, 0, true, SpaceAction::Accept),
        ] {
            let next = next_step(free * MIB, kept * MIB, whole * MIB, is_full);

            assert_eq!(
                next, step,
                "{free} free, {kept} of {whole} reserved, full: {is_full}"
            );
        }
    }

    #[test]
    fn the_reserve_is_released_in_parts() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let space = DiskSpace::of(dir.path());

        if space.refill().is_err() {
            skipped::report!("the file system cannot allocate space in advance");
            return;
        }

        assert_eq!(space.kept(), RESERVE_BYTES);
        assert!(space.make_room(1), "there is space");
        assert_eq!((space.kept(), space.shortage()), (RESERVE_BYTES, None));

        assert!(!space.make_room(u64::MAX), "more than there is");
        assert_eq!(space.kept(), RESERVE_BYTES, "releasing it would not have helped");
        assert!(space.shortage().is_some());
        space.shorten(0).expect("writable");
        space.check();
        assert_eq!((space.kept(), space.shortage()), (RESERVE_BYTES, None));
    }
}
