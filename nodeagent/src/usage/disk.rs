//! Use of file systems and directories.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

/// How long the size of a directory is reused; upstream's period.
const KEPT: Duration = Duration::from_secs(60);
/// Most files that are counted for one directory. Larger directories have no size.
const FILES_MAX: u64 = 200_000;

/// A file system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileSystem {
    pub capacity: u64,
    pub available: u64,
    pub used: u64,
    pub inodes: u64,
    pub inodes_free: u64,
}

/// What a directory or a container occupies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    pub bytes: u64,
    pub inodes: u64,
}

impl Size {
    pub fn plus(self, other: Size) -> Size {
        Size { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// The file system that contains the path.
pub fn file_system(path: &Path) -> Option<FileSystem> {
    let stat = rustix::fs::statvfs(path).ok()?;
    Some(FileSystem {
        capacity: stat.f_blocks * stat.f_frsize,
        available: stat.f_bavail * stat.f_frsize,
        used: stat.f_blocks.saturating_sub(stat.f_bfree) * stat.f_frsize,
        inodes: stat.f_files,
        inodes_free: stat.f_ffree,
    })
}

/// The sizes of directories that were counted recently.
#[derive(Debug, Default)]
pub struct Sizes(Mutex<BTreeMap<PathBuf, (Instant, Option<Size>)>>);

impl Sizes {
    /// The size of a directory without other file systems that are mounted below it; `None` if it does not exist or has too
    /// many files.
    pub fn of(&self, directory: &Path, now: Instant) -> Option<Size> {
        let is_recent = |at: Instant| now.duration_since(at) < KEPT;
        if let Some((at, size)) = self.0.lock().expect("no panic while held").get(directory)
            && is_recent(*at)
        {
            return *size;
        }
        let size = count(directory, FILES_MAX);
        let mut known = self.0.lock().expect("no panic while held");
        known.retain(|_, (at, _)| is_recent(*at));
        known.insert(directory.to_owned(), (now, size));
        size
    }
}

/// The size of a directory now; `None` if it does not exist or has more than `files_max` files.
pub fn count(directory: &Path, files_max: u64) -> Option<Size> {
    let device = std::fs::symlink_metadata(directory).ok()?.dev();
    let (mut size, mut open) = (Size::default(), vec![directory.to_owned()]);
    while let Some(path) = open.pop() {
        // A file may be deleted in the meantime.
        let Ok(metadata) = std::fs::symlink_metadata(&path) else { continue };
        if metadata.dev() != device {
            continue;
        }
        size.bytes += metadata.blocks() * 512;
        size.inodes += 1;
        if size.inodes > files_max {
            return None;
        }
        if metadata.is_dir() {
            open.extend(std::fs::read_dir(&path).into_iter().flatten().flatten().map(|entry| entry.path()));
        }
    }
    Some(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_is_reused_for_a_minute() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let (sizes, now) = (Sizes::default(), Instant::now());
        std::fs::create_dir(folder.path().join("a")).expect("created");
        std::fs::write(folder.path().join("a/b"), [1; 5000]).expect("written");
        let first = sizes.of(folder.path(), now).expect("a size");
        assert!(first.inodes == 3 && first.bytes >= 5000, "{first:?}");
        std::fs::write(folder.path().join("c"), "").expect("written");
        assert_eq!(sizes.of(folder.path(), now + Duration::from_secs(59)), Some(first));
        let later = sizes.of(folder.path(), now + Duration::from_secs(60)).expect("a size");
        assert_eq!(later.inodes, 4);
        assert_eq!(sizes.of(&folder.path().join("nope"), now), None);
    }
}
