//! The top directory of a volume, and the only ways to open something below it.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use rustix::fs::{self, AtFlags, FileType, Mode, OFlags, RawDir, ResolveFlags, Statx, StatxFlags};
use rustix::io::Errno;

use super::entry::InodeStamp;
use crate::failure::{ErrorContext as _, Result};

const CONFINED: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_XDEV);

/// The kernel's limit for the names of a file's extended attributes, and for each value.
pub(super) const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;

pub(crate) struct TreeRoot {
    directory: OwnedFd,
    device: u64,
}

impl TreeRoot {
    pub fn open(path: &Path) -> Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;

        let open = || {
            let directory = fs::open(path, flags, Mode::empty())?;

            status(&directory, b"").map(|top| Self {
                directory,
                device: fs::makedev(top.stx_dev_major, top.stx_dev_minor),
            })
        };

        open().cannot(&format!("open the directory {}", path.display()))
    }

    /// Writes all changes of the file system to the disk. This also makes the next write to each mapped page update its inode.
    pub fn sync(&self) -> Result<()> {
        fs::syncfs(&self.directory).cannot("write the volume to the disk")
    }

    pub fn stamp(&self, status: &Statx) -> InodeStamp {
        InodeStamp::new(status, self.device)
    }

    pub fn stamp_of(&self, file: &File) -> io::Result<InodeStamp> {
        Ok(self.stamp(&status(file, b"")?))
    }
}

impl AsFd for TreeRoot {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.directory.as_fd()
    }
}

/// The inode of an entry of a directory, or for an empty name, that of the descriptor.
pub(super) fn status(directory: impl AsFd, name: &[u8]) -> rustix::io::Result<Statx> {
    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::EMPTY_PATH | AtFlags::NO_AUTOMOUNT;
    fs::statx(directory, name, flags, StatxFlags::BASIC_STATS)
}

pub(super) fn file_type(status: &Statx) -> FileType {
    FileType::from_raw_mode(status.stx_mode.into())
}

pub(super) fn open_directory(below: impl AsFd, path: &[u8]) -> rustix::io::Result<OwnedFd> {
    let path = if path.is_empty() { b"." } else { path };
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    unnoticed(|quiet| fs::openat2(&below, path, flags | quiet, Mode::empty(), CONFINED))
}

/// Opens a regular file. Opening a device or a FIFO has effects, so the type is checked first, through a descriptor without access.
pub(super) fn open_file(below: impl AsFd, path: &[u8], access: OFlags) -> io::Result<(File, Statx)> {
    let pinned = fs::openat2(
        below,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        CONFINED,
    )?;

    let status = status(&pinned, b"")?;

    if file_type(&status) != FileType::RegularFile {
        return Err(io::Error::other("it is not a regular file"));
    }

    let again = format!("/proc/self/fd/{}", pinned.as_raw_fd());

    Ok((
        unnoticed(|quiet| fs::open(&again, access | OFlags::CLOEXEC | quiet, Mode::empty()))?.into(),
        status,
    ))
}

/// The sorted names in a directory that has just been opened.
pub(super) fn names(directory: impl AsFd) -> rustix::io::Result<Vec<Box<[u8]>>> {
    let mut buffer = Vec::with_capacity(32 << 10);
    let mut entries = RawDir::new(directory, buffer.spare_capacity_mut());
    let mut names = Vec::new();

    while let Some(entry) = entries.next().transpose()? {
        let name = entry.file_name().to_bytes();

        if !matches!(name, b"." | b"..") {
            names.push(name.into());
        }
    }

    names.sort_unstable();

    // A name may appear twice if the directory changes meanwhile.
    names.dedup();
    Ok(names)
}

/// A path of an entry for the calls that take no directory. The caller must use those that do not follow a link at the end.
pub(super) fn path_through(directory: impl AsFd, name: &[u8]) -> PathBuf {
    Path::new(&format!("/proc/self/fd/{}", directory.as_fd().as_raw_fd())).join(OsStr::from_bytes(name))
}

/// The sorted names of the extended attributes.
pub(super) fn attribute_names(path: &Path) -> rustix::io::Result<Vec<Bytes>> {
    // The kernel allocates as much as it is offered, and most files have few attributes or none.
    let mut list = vec![0_u8; 256];

    let length = match fs::llistxattr(path, &mut list[..]) {
        Err(Errno::NOTSUP) => 0,
        Err(Errno::RANGE) => {
            list.resize(ATTRIBUTE_BYTES_MAX, 0);
            fs::llistxattr(path, &mut list[..])?
        }
        length => length?,
    };

    // Only xfs has these, as a second view of the access control lists.
    let is_kept = |name: &&[u8]| !name.is_empty() && !name.starts_with(b"trusted.SGI_ACL_");

    let mut names: Vec<_> = list[..length]
        .split(|byte| *byte == 0)
        .filter(is_kept)
        .map(Bytes::copy_from_slice)
        .collect();

    names.sort_unstable();
    Ok(names)
}

/// Leaves the time of the last access as it is, if the process may.
fn unnoticed(open: impl Fn(OFlags) -> rustix::io::Result<OwnedFd>) -> rustix::io::Result<OwnedFd> {
    match open(OFlags::NOATIME) {
        Err(Errno::PERM) => open(OFlags::empty()),
        opened => opened,
    }
}
