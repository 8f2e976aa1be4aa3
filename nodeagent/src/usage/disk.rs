//! Use of file systems and directories.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_objects::datasets::Dataset;
use parking_lot::Mutex;

use crate::tree::{self, WalkEntry, WalkVisitor};

/// How long the size of a directory is reused; upstream's period.
const KEPT: Duration = Duration::from_secs(60);
/// How long the figures of a storage driver are shown. The agent asks for them once a minute.
const REPORT_KEPT: Duration = Duration::from_mins(3);
/// Most files that are counted for one directory. Larger directories have no size.
const FILES_MAX: u64 = 200_000;

/// A file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FsStats {
    pub capacity: u64,
    pub available: u64,
    pub used: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

/// What a directory or a container occupies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: u64,
    pub inodes: u64,
}

/// A built-in volume that is a plain directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VolumeUse {
    pub used: DiskUsage,
    /// The size of the volume in bytes, if it is known.
    pub size: Option<u64>,
}

impl DiskUsage {
    pub fn plus(self, other: DiskUsage) -> DiskUsage {
        DiskUsage {
            bytes: self.bytes + other.bytes,
            inodes: self.inodes + other.inodes,
        }
    }
}

/// The file system that contains the path.
pub fn file_system(path: &Path) -> Option<FsStats> {
    let stat = rustix::fs::statvfs(path).ok()?;

    Some(FsStats {
        capacity: stat.f_blocks * stat.f_frsize,
        available: stat.f_bavail * stat.f_frsize,
        used: stat.f_blocks.saturating_sub(stat.f_bfree) * stat.f_frsize,
        inodes: stat.f_files,
        inodes_free: stat.f_ffree,
    })
}

/// The sizes of directories that were counted recently.
#[derive(Debug, Default)]
pub struct DiskUsageCache {
    counted: Mutex<BTreeMap<PathBuf, (Instant, Option<DiskUsage>)>>,
    /// What storage drivers have said about their volumes.
    reported: Mutex<BTreeMap<PathBuf, (Instant, FsStats)>>,
    volumes: Mutex<Option<Arc<BTreeMap<Dataset, VolumeUse>>>>,
}

impl DiskUsageCache {
    /// Stores the use of all built-in volumes that are directories.
    pub fn set_volumes(&self, volumes: BTreeMap<Dataset, VolumeUse>) {
        *self.volumes.lock() = Some(Arc::new(volumes));
    }

    /// The use of the built-in volumes that are directories; `None` until all have been measured.
    pub fn volumes(&self) -> Option<Arc<BTreeMap<Dataset, VolumeUse>>> {
        self.volumes.lock().clone()
    }

    /// Stores the figures that a storage driver has given for the volume at `path`.
    pub fn report(&self, path: &Path, figures: FsStats, now: Instant) {
        let mut reported = self.reported.lock();
        reported.retain(|_, (at, _)| now.duration_since(*at) < REPORT_KEPT);
        reported.insert(path.to_owned(), (now, figures));
    }

    /// The recent figures of a storage driver for the volume at `path`.
    pub fn reported(&self, path: &Path, now: Instant) -> Option<FsStats> {
        let (at, figures) = *self.reported.lock().get(path)?;

        (now.duration_since(at) < REPORT_KEPT).then_some(figures)
    }

    /// The size of a directory without other file systems that are mounted below it; `None` if it does not exist or has too
    /// many files.
    pub fn of(&self, directory: &Path, now: Instant) -> Option<DiskUsage> {
        let is_recent = |at: Instant| now.duration_since(at) < KEPT;

        if let Some((at, size)) = self.counted.lock().get(directory)
            && is_recent(*at)
        {
            return *size;
        }

        let size = count(directory, FILES_MAX).ok();
        let mut known = self.counted.lock();
        known.retain(|_, (at, _)| is_recent(*at));
        known.insert(directory.to_owned(), (now, size));
        size
    }
}

/// The size of a file or a directory now. The error has what was counted until then; a directory with more than `files_max`
/// files is one.
pub fn count(directory: &Path, files_max: u64) -> Result<DiskUsage, (DiskUsage, io::Error)> {
    let mut counter = DiskUsageCounter {
        size: DiskUsage::default(),
        device: None,
        files_max,
    };

    let walked = tree::walk(directory, &mut counter);

    walked
        .map(|()| counter.size)
        .map_err(|error| (counter.size, error))
}

struct DiskUsageCounter {
    size: DiskUsage,
    device: Option<u64>,
    files_max: u64,
}

impl WalkVisitor for DiskUsageCounter {
    fn enter(&mut self, found: &WalkEntry<'_>) -> io::Result<bool> {
        // In an overlay of two file systems, the files have other device numbers than their directories.
        let is_directory = rustix::fs::FileType::from_raw_mode(found.stat.st_mode).is_dir();

        if *self.device.get_or_insert(found.stat.st_dev) != found.stat.st_dev && is_directory {
            return Ok(false);
        }

        self.size = self.size.plus(DiskUsage {
            bytes: found.stat.st_blocks.unsigned_abs() * 512,
            inodes: 1,
        });

        if self.size.inodes > self.files_max {
            Err(io::Error::other("too many files"))
        } else {
            Ok(true)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_reused_for_a_minute() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let sizes = DiskUsageCache::default();
        let now = Instant::now();
        std::fs::create_dir(folder.path().join("a")).expect("created");
        std::fs::write(folder.path().join("a/b"), [1; 5000]).expect("written");
        let first = sizes.of(folder.path(), now).expect("a size");
        assert!(first.inodes == 3 && first.bytes >= 5000, "{first:?}");
        std::fs::write(folder.path().join("c"), "").expect("written");

        assert_eq!(
            sizes.of(folder.path(), now + Duration::from_secs(59)),
            Some(first)
        );

        let later = sizes
            .of(folder.path(), now + Duration::from_secs(60))
            .expect("a size");

        assert_eq!(later.inodes, 4);
        assert_eq!(sizes.of(&folder.path().join("nope"), now), None);
    }
}
