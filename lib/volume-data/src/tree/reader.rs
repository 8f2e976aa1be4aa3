//! Walks a tree that may be changing, and reads its files.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{self, FileType, OFlags, SeekFrom, Statx, StatxAttributes};
use rustix::io::Errno;

use super::entry::{self, FileEntry, FileEntryKind, InodeStamp};
use super::root::{self, ATTRIBUTE_BYTES_MAX, TreeRoot};
use crate::failure::{ErrorContext as _, Result, WorkerError, quoted};

/// The limit for all extended attributes of a file together.
const ATTRIBUTES_BYTES_MAX: usize = 1 << 20;
const CHANGED: &str = "it was changed while it was read";

/// Gets the entries of a walk, in the order of [`entry::compare`].
pub(crate) trait EntryVisitor {
    /// Returns the entry if it is known with this stamp, which saves reading its link and its attributes.
    fn known(&mut self, path: &[u8], stamp: &InodeStamp) -> Result<Option<FileEntry>>;

    fn found(&mut self, found: FoundEntry) -> Result<()>;

    /// Something else is mounted at this path, which is left out.
    fn mount(&mut self, path: &[u8]);
}

pub(crate) struct FoundEntry {
    pub entry: FileEntry,
    pub is_known: bool,
    /// The length of the content without its holes.
    pub data_bytes: u64,
}

pub(crate) struct VolumeWalk<'a> {
    pub root: &'a TreeRoot,
    /// If the tree may be changing, entries that disappear are left out. Otherwise they are errors.
    pub is_live: bool,
}

/// The content of a file: in the volume, or in a copy.
pub(crate) struct FileContents {
    file: Arc<File>,
    /// Where the content is in `file`.
    range: Range<u64>,
    /// For a file of the volume, the stamp that it must keep.
    expected: Option<(Arc<TreeRoot>, InodeStamp)>,
}

impl VolumeWalk<'_> {
    pub fn run(&self, visit: &mut dyn EntryVisitor) -> Result<()> {
        self.entry(visit, self.root.as_fd(), b".", &Bytes::new())
    }

    fn entry(
        &self,
        visit: &mut dyn EntryVisitor,
        parent: BorrowedFd<'_>,
        name: &[u8],
        path: &Bytes,
    ) -> Result<()> {
        let Some(status) = self.tolerate(root::status(parent, name), path)? else {
            return Ok(());
        };

        if status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT) && !path.is_empty() {
            visit.mount(path);
            return Ok(());
        }

        let stamp = self.root.stamp(&status);
        let known = visit.known(path, &stamp)?;
        let is_known = known.is_some();

        let read = || {
            Ok(FileEntry {
                path: path.clone(),
                kind: kind(parent, name, &status)?,
                stamp,
                attributes: attributes(parent, name)?,
            })
        };

        let Some(entry) = self.tolerate(known.map_or_else(read, Ok), path)? else {
            return Ok(());
        };

        let is_directory = entry.is_directory();
        let data_bytes = entry.bytes().min(status.stx_blocks.saturating_mul(512));

        visit.found(FoundEntry {
            entry,
            is_known,
            data_bytes,
        })?;

        if is_directory {
            self.directory(visit, parent, name, path)
        } else {
            Ok(())
        }
    }

    fn directory(
        &self,
        visit: &mut dyn EntryVisitor,
        parent: BorrowedFd<'_>,
        name: &[u8],
        path: &[u8],
    ) -> Result<()> {
        let Some(directory) = self.tolerate(root::open_directory(parent, name), path)? else {
            return Ok(());
        };

        for name in self.tolerate(root::names(&directory), path)?.unwrap_or_default() {
            self.entry(visit, directory.as_fd(), &name, &entry::join(path, &name)?)?;
        }

        Ok(())
    }

    fn tolerate<T>(&self, result: rustix::io::Result<T>, path: &[u8]) -> Result<Option<T>> {
        match result {
            // The entry is gone, or has another type by now.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::INVAL)
                if self.is_live && !path.is_empty() =>
            {
                Ok(None)
            }
            Err(Errno::TOOBIG) => Err(WorkerError::Limit(format!(
                "the extended attributes of {} exceed 1 MiB; remove some",
                quoted(path)
            ))),
            result => result.map(Some).cannot_at("read", path),
        }
    }
}

fn kind(parent: BorrowedFd<'_>, name: &[u8], status: &Statx) -> rustix::io::Result<FileEntryKind> {
    let device = fs::makedev(status.stx_rdev_major, status.stx_rdev_minor);

    Ok(match root::file_type(status) {
        FileType::RegularFile => FileEntryKind::File,
        FileType::Directory => FileEntryKind::Directory,
        FileType::Symlink => {
            FileEntryKind::Symlink(fs::readlinkat(parent, name, Vec::new())?.into_bytes().into())
        }
        FileType::Fifo => FileEntryKind::Fifo,
        FileType::Socket => FileEntryKind::Socket,
        FileType::BlockDevice => FileEntryKind::BlockDevice(device),
        FileType::CharacterDevice => FileEntryKind::CharacterDevice(device),
        FileType::Unknown => return Err(Errno::NOTSUP),
    })
}

fn attributes(parent: BorrowedFd<'_>, name: &[u8]) -> rustix::io::Result<Vec<(Bytes, Bytes)>> {
    let path = root::path_through(parent, name);
    let mut attributes = Vec::new();
    let mut value = Vec::new();
    let mut bytes = 0;

    for name in root::attribute_names(&path)? {
        value.resize(ATTRIBUTE_BYTES_MAX, 0_u8);

        let length = match fs::lgetxattr(&path, &*name, &mut value[..]) {
            Err(Errno::NODATA) => continue,
            length => length?,
        };

        bytes += name.len() + length;

        if bytes > ATTRIBUTES_BYTES_MAX {
            return Err(Errno::TOOBIG);
        }

        attributes.push((name, Bytes::copy_from_slice(&value[..length])));
    }

    Ok(attributes)
}

impl FileContents {
    /// Opens the file of an entry. [`Self::verify`] says whether it still has the content that it had for the entry.
    pub fn open(root: &Arc<TreeRoot>, entry: &FileEntry) -> io::Result<Self> {
        let (file, status) = root::open_file(&**root, &entry.path, OFlags::RDONLY)?;

        if status.stx_ino != entry.stamp.inode {
            return Err(io::Error::other(CHANGED));
        }

        Ok(Self {
            file: Arc::new(file),
            range: 0..entry.bytes(),
            expected: Some((root.clone(), entry.stamp)),
        })
    }

    pub fn of_copy(file: Arc<File>, range: Range<u64>) -> Self {
        Self {
            file,
            range,
            expected: None,
        }
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }

    /// Fills the buffer.
    pub fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file
            .read_exact_at(buffer, self.range.start + offset)
            .map_err(|error| match error.kind() {
                io::ErrorKind::UnexpectedEof => io::Error::other(CHANGED),
                _ => error,
            })
    }

    /// The first part from this offset on that is no hole.
    pub fn next_data(&self, offset: u64) -> io::Result<Option<Range<u64>>> {
        let Range { start: base, end } = self.range;

        if base + offset >= end {
            return Ok(None);
        }

        let start = match fs::seek(&*self.file, SeekFrom::Data(base + offset)) {
            Err(Errno::NXIO) => return Ok(None),
            start => start?,
        };

        if start >= end {
            return Ok(None);
        }

        // The data may have become a hole between the two calls, and the caller must advance anyway.
        let hole = fs::seek(&*self.file, SeekFrom::Hole(start))?.clamp(start + 1, end);
        Ok(Some(start - base..hole - base))
    }

    /// Checks that what has been read was the content of the entry.
    pub fn verify(&self) -> io::Result<()> {
        let is_intact = match &self.expected {
            Some((root, stamp)) => root.stamp_of(&self.file)? == *stamp,
            None => self.file.metadata()?.len() >= self.range.end,
        };

        if is_intact {
            Ok(())
        } else {
            Err(io::Error::other(CHANGED))
        }
    }
}
