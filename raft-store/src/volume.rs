//! The file system that a path is on, with the names that an administrator knows.

use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use values::mountinfo;

/// The mode of the files of the store, before the umask. It is the one that sled and `File::create` use.
pub(crate) const FILE_MODE: u32 = 0o666;

/// A mounted file system.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountedFileSystem {
    /// The device, such as `/dev/sda1`, or the type of a file system without one.
    pub device: String,
    /// Where it is mounted.
    pub mount: PathBuf,
}

impl fmt::Display for MountedFileSystem {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} (mounted at {})", self.device, self.mount.display())
    }
}

impl MountedFileSystem {
    /// The file system of a path. If the path does not exist, that of its closest existing parent.
    pub fn of(path: &Path) -> Self {
        let existing = path.ancestors().find_map(|path| fs::canonicalize(path).ok());
        let path = existing.unwrap_or_else(|| PathBuf::from("/"));
        let mounts = fs::read(mountinfo::PATH).unwrap_or_default();

        found(&mounts, &path).unwrap_or_else(|| Self {
            device: "the disk".into(),
            mount: path,
        })
    }

    /// The space in bytes that this process can still use on the file system of a directory. Some file systems keep a
    /// part of it for root.
    ///
    /// # Errors
    /// The directory does not exist, or the file system does not answer.
    pub fn free_bytes(dir: &Path) -> io::Result<u64> {
        let found = rustix::fs::statvfs(dir)?;

        // ext4 reports up to this many blocks as free that it keeps even from root, for its own metadata.
        let of_root = found.f_bfree.saturating_sub(4096).max(found.f_bavail);

        let blocks = if rustix::process::geteuid().is_root() {
            of_root
        } else {
            found.f_bavail
        };

        Ok(blocks * found.f_frsize)
    }
}

/// The mount with the longest path that contains `path`. Of several at one place, the last one is visible.
fn found(mounts: &[u8], path: &Path) -> Option<MountedFileSystem> {
    mountinfo::containing(mounts, path).map(|mount| MountedFileSystem {
        device: mount.source,
        mount: mount.point,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_innermost_mount_contains_a_path() {
        let mounts = "\
22 28 0:21 / /proc rw,relatime - proc proc rw
28 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw
31 28 7:1 / /my\\040data rw - ext4 /dev/loop1 rw
32 31 0:50 / /my\\040data rw - tmpfs tmpfs rw";

        let of = |path: &str| found(mounts.as_bytes(), Path::new(path)).map(|volume| volume.to_string());

        assert_eq!(
            of("/my data/raft").as_deref(),
            Some("tmpfs (mounted at /my data)")
        );

        assert_eq!(of("/my database").as_deref(), Some("/dev/vda (mounted at /)"));
        assert_eq!(found(b"incomplete", Path::new("/")), None);
    }
}
