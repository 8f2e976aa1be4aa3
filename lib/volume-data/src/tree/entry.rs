//! What is known of a file apart from its content, and the rules for paths.
//!
//! A path is relative to the top directory of the volume, whose own path is empty.

use std::cmp::Ordering;

use bytes::Bytes;
use rustix::fs::{Statx, StatxTimestamp, makedev};
use serde::{Deserialize, Serialize};

use crate::failure::{Result, WorkerError, quoted};

/// The kernel resolves no longer path in one call, and restic restores none.
const PATH_BYTES_MAX: usize = 4000;
/// A walk keeps each directory above its position open.
const DEPTH_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FileEntry {
    pub path: Bytes,
    pub kind: FileEntryKind,
    pub stamp: InodeStamp,
    /// Names and values, sorted. They include access control lists and capabilities.
    pub attributes: Vec<(Bytes, Bytes)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum FileEntryKind {
    File,
    Directory,
    Symlink(Bytes),
    Fifo,
    Socket,
    BlockDevice(u64),
    CharacterDevice(u64),
}

/// The fields of an inode. Any change of a file also changes them, unless it falls into the same tick of the clock as the one
/// before, or is a write to a mapped page that is already dirty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InodeStamp {
    /// 0 for the device of the top directory, whose number may change with each mount. Subvolumes of btrfs have other ones.
    pub device: u64,
    pub inode: u64,
    pub links: u64,
    /// The permission bits.
    pub mode: u32,
    pub user: u32,
    pub group: u32,
    pub bytes: u64,
    pub modified: FileTime,
    pub changed: FileTime,
}

/// Seconds and nanoseconds since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FileTime(pub i64, pub u32);

impl FileEntry {
    pub fn is_directory(&self) -> bool {
        self.kind == FileEntryKind::Directory
    }

    /// The length of the content.
    pub fn bytes(&self) -> u64 {
        if self.kind == FileEntryKind::File {
            self.stamp.bytes
        } else {
            0
        }
    }

    /// Whether the inode has other names.
    pub fn is_linked(&self) -> bool {
        self.stamp.links > 1 && !self.is_directory()
    }

    /// Whether a path is below this entry.
    pub fn contains(&self, path: &[u8]) -> bool {
        self.path.is_empty()
            || path
                .strip_prefix(&*self.path)
                .is_some_and(|rest| rest.starts_with(b"/"))
    }
}

impl InodeStamp {
    pub fn new(status: &Statx, top_device: u64) -> Self {
        let time = |time: StatxTimestamp| FileTime(time.tv_sec, time.tv_nsec);
        let device = makedev(status.stx_dev_major, status.stx_dev_minor);

        Self {
            device: if device == top_device { 0 } else { device },
            inode: status.stx_ino,
            links: status.stx_nlink.into(),
            mode: u32::from(status.stx_mode) & 0o7777,
            user: status.stx_uid,
            group: status.stx_gid,
            bytes: status.stx_size,
            modified: time(status.stx_mtime),
            changed: time(status.stx_ctime),
        }
    }
}

impl From<jiff::Timestamp> for FileTime {
    fn from(time: jiff::Timestamp) -> Self {
        let nanoseconds = time.subsec_nanosecond();

        Self(
            time.as_second() - i64::from(nanoseconds < 0),
            nanoseconds.rem_euclid(1_000_000_000).unsigned_abs(),
        )
    }
}

/// The order of a walk: a directory is followed by its entries, which are sorted by name.
pub(crate) fn compare(a: &[u8], b: &[u8]) -> Ordering {
    if a == b {
        Ordering::Equal
    } else {
        components(a).cmp(components(b))
    }
}

/// The path of an entry of a directory.
pub(crate) fn join(directory: &[u8], name: &[u8]) -> Result<Bytes> {
    if !is_name(name) {
        return Err(WorkerError::Invalid(format!(
            "{} has an entry with the invalid name {:?}",
            quoted(directory),
            name.escape_ascii().to_string()
        )));
    }

    let path = if directory.is_empty() {
        name.to_vec()
    } else {
        [directory, b"/", name].concat()
    };

    check_bounds(&path).map(|()| path.into())
}

/// Checks a path from another host, and returns its directory and its name.
pub(super) fn split(path: &[u8]) -> Result<(&[u8], &[u8])> {
    check_bounds(path)?;

    if !components(path).all(is_name) {
        return Err(WorkerError::Invalid(format!(
            "the path of {} is invalid",
            quoted(path)
        )));
    }

    Ok(path
        .iter()
        .rposition(|byte| *byte == b'/')
        .map_or((&[][..], path), |at| (&path[..at], &path[at + 1..])))
}

fn check_bounds(path: &[u8]) -> Result<()> {
    // A shorter path has no room for too many components.
    if path.len() > PATH_BYTES_MAX || (path.len() > 2 * DEPTH_MAX && components(path).count() > DEPTH_MAX) {
        let bounds = format!("more than {DEPTH_MAX} directories or {PATH_BYTES_MAX} bytes");

        return Err(WorkerError::Limit(format!(
            "the path {} has {bounds}; move or remove it",
            quoted(path)
        )));
    }

    Ok(())
}

fn components(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

fn is_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..") && !name.contains(&b'/') && !name.contains(&0)
}
