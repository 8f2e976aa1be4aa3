//! Bounds the archives of one server. A client that keeps rewriting large objects must not fill the destination.
//!
//! An archive that has its share of the budget ends early with a new backup. The oldest archives are then given up. One snapshot
//! for each interval of the schedule stays, so the reach of `--keep` remains, with fewer moments in it.

use std::path::Path;

use command::failure::Failure;
use jiff::{SignedDuration, Timestamp};

use crate::archive;
use crate::folder::{Backup, failed};
use crate::free_space::{self, BackupContent};
use crate::tree::file_system;

/// The budget in a bucket or on a large disk. It holds a week of the Leases and Events of thousands of nodes.
pub(crate) const ARCHIVES_BYTES_MAX: u64 = 32 << 30;
/// The same for the backups that a server writes beside its data without a schedule.
pub(crate) const LOCAL_ARCHIVES_BYTES_MAX: u64 = 1 << 30;
/// The archives take at most one part in this many of a disk.
const DISK_PARTS: u64 = 10;
/// The budget holds at least this many archives, so that giving up one does not cost most of the moments.
const ARCHIVES_MIN: u64 = 4;
/// Keeps a nearly full disk from causing a new backup every few seconds.
const ARCHIVE_BYTES_MIN: u64 = 1 << 20;
/// Bounds the time and the requests of a restore.
const ARCHIVE_BYTES_MAX: u64 = 512 << 20;

/// The room for the archives of a server in one destination.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArchiveBudget {
    bytes: u64,
    /// What the disk had left for backups.
    spare: u64,
}

/// A scheduled backup as [`plan`] sees it.
#[derive(Clone, Copy, Debug)]
struct MeasuredBackup {
    time: Timestamp,
    /// The size of its archive, and of its snapshot if it was begun early.
    extra_bytes: u64,
}

/// What is given up of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Removal {
    Archive,
    /// The backup was begun early.
    Backup,
}

impl ArchiveBudget {
    /// A disk that reports no size does not lower `bytes_max`.
    pub(crate) fn of(directory: &Path, bytes_max: u64) -> Self {
        let disk = file_system(directory).ok().flatten();
        let capacity = disk.as_ref().map(free_space::capacity).filter(|bytes| *bytes > 0);

        Self {
            bytes: capacity.map_or(bytes_max, |bytes| bytes_max.min(bytes / DISK_PARTS)),
            spare: disk.map_or(u64::MAX, |disk| free_space::spare(&disk, BackupContent::Objects)),
        }
    }

    /// The length at which an archive ends. It leaves room for the next backup, and is no less than a snapshot takes.
    pub(crate) fn share(self, backup: &Backup) -> u64 {
        let of_spare = ARCHIVE_BYTES_MIN.max(self.spare / ARCHIVES_MIN);
        self.usual_share().min(of_spare).max(backup.bytes)
    }

    /// The length that an archive does not exceed although no new backup succeeds.
    pub(crate) fn archive_bytes_max(self, backup: &Backup) -> u64 {
        self.bytes.max(2 * backup.bytes)
    }

    /// Gives up the oldest archives until the budget and the disk have room for a further one. `own` are the scheduled backups of
    /// a server, in the order in which it wrote them. The last one stays whole. It blocks.
    pub(crate) fn make_room(
        self,
        directory: &Path,
        own: &[&Backup],
        every: SignedDuration,
    ) -> Result<(), Failure> {
        let mut measured = Vec::<MeasuredBackup>::new();

        for backup in own {
            let path = backup.archive();
            let archive_bytes = archive::stored_bytes(&path).map_err(|error| failed(&path, &error))?;
            let is_early = measured
                .last()
                .is_some_and(|before| is_within(every, before.time, backup.time));

            measured.push(MeasuredBackup {
                time: backup.time,
                extra_bytes: archive_bytes + if is_early { backup.bytes } else { 0 },
            });
        }

        let disk = file_system(directory).map_err(|error| failed(directory, &error))?;

        let used: u64 = measured.iter().map(|one| one.extra_bytes).sum();
        let beyond_budget = (used + self.usual_share()).saturating_sub(self.bytes);

        let removable = used - measured.last().map_or(0, |last| last.extra_bytes);
        let wanted = self.usual_share().min(removable / 2);
        let beyond_disk = disk.map_or(0, |disk| {
            free_space::shortage(&disk, wanted, BackupContent::Objects)
        });

        // If other files have filled the disk, the archives would be lost in vain.
        let excess = if beyond_disk <= removable {
            beyond_budget.max(beyond_disk)
        } else {
            beyond_budget
        };

        for (backup, removal) in own.iter().zip(plan(&measured, every, excess)) {
            match removal {
                Removal::Archive => backup.remove_archive()?,
                Removal::Backup => backup.remove()?,
            }

            if !backup.is_archive_removed {
                tracing::warn!(
                    name = backup.name,
                    budget = self.bytes,
                    "gave up the oldest archive of changes to make room"
                );
            }
        }

        Ok(())
    }

    fn usual_share(self) -> u64 {
        ARCHIVE_BYTES_MAX.min(self.bytes / ARCHIVES_MIN)
    }
}

/// What to remove of the first backups, to free `excess` bytes.
fn plan(backups: &[MeasuredBackup], every: SignedDuration, mut excess: u64) -> Vec<Removal> {
    let mut removals = Vec::new();
    let mut kept: Option<Timestamp> = None;

    for backup in &backups[..backups.len().saturating_sub(1)] {
        if excess == 0 {
            break;
        }

        if kept.is_some_and(|kept| is_within(every, kept, backup.time)) {
            removals.push(Removal::Backup);
        } else {
            removals.push(Removal::Archive);
            kept = Some(backup.time);
        }

        excess = excess.saturating_sub(backup.extra_bytes);
    }

    removals
}

/// The clock may have been set back.
fn is_within(every: SignedDuration, earlier: Timestamp, later: Timestamp) -> bool {
    later.duration_since(earlier).abs() < every
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_archives_go_first_and_one_snapshot_of_each_interval_stays() {
        use Removal::{Archive, Backup};

        let backups =
            [(0, 0), (60, 5), (70, 100), (80, 100), (125, 100), (130, 100)].map(|(second, extra_bytes)| {
                MeasuredBackup {
                    time: Timestamp::constant(second, 0),
                    extra_bytes,
                }
            });

        for (excess, expected) in [
            (0, &[][..]),
            (5, &[Archive, Archive]),
            (6, &[Archive, Archive, Backup]),
            (1000, &[Archive, Archive, Backup, Backup, Archive]),
        ] {
            assert_eq!(plan(&backups, SignedDuration::from_mins(1), excess), expected);
        }
    }
}
