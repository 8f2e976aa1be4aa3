//! Builds a tree in an empty directory from steps that are not trusted.
//!
//! Directories get their owner, mode and attributes last, so that their entries inherit nothing and leave their times alone.
//! The first name of a file with several is also linked into a temporary directory, where the later ones find it.

use std::fs::File;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustix::fs::{
    self, AtFlags, FallocateFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use super::entry::{self, FileEntry, FileEntryKind, FileTime};
use super::root::{self, TreeRoot};
use crate::failure::{ErrorContext as _, Result, WorkerError};

/// The policy of the host assigns this attribute, and may refuse the value of another host.
const SELINUX: &[u8] = b"security.selinux";
const PRIVATE: Mode = Mode::RUSR.union(Mode::WUSR);

/// Identifies a file with several names.
pub(crate) type LinkKey = (u64, u64);

/// Nodes of different versions exchange these, so variants and fields must keep their order.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FileChange {
    /// Creates a directory.
    Directory(Bytes),
    /// Removes a path with all that is below it, if it exists.
    Remove(Bytes),
    /// Creates or replaces anything but a directory. A regular file stays open until `Close`.
    Create(FileEntry, Option<LinkKey>),
    /// Opens an existing regular file until `Close`.
    Patch(FileEntry),
    /// Writes at an offset of the open file.
    Data(u64, Bytes),
    Hole(Range<u64>),
    Close,
    /// Creates or replaces a further name of a file.
    Link(Bytes, LinkKey),
    /// Completes a directory. The top directory is the last step.
    Complete(FileEntry),
}

pub(crate) struct TreeWriter {
    root: TreeRoot,
    /// The directory of the last step.
    parent: Option<(Vec<u8>, Arc<OwnedFd>)>,
    open: Option<OpenFile>,
    /// The name of the temporary directory, which a sender cannot guess.
    links_name: String,
    links: Option<OwnedFd>,
    is_complete: bool,
}

struct OpenFile {
    file: File,
    entry: FileEntry,
    is_new: bool,
}

impl TreeWriter {
    pub fn new(path: &Path) -> Result<Self> {
        let root = TreeRoot::open(path)?;

        let names = root::open_directory(&root, b"")
            .and_then(root::names)
            .cannot_at("read", b"")?;

        if !names.is_empty() {
            return Err(WorkerError::Invalid(format!(
                "cannot fill the directory {}: it is not empty",
                path.display()
            )));
        }

        remove_attributes(&root::path_through(&root, b".")).cannot_at("prepare", b"")?;
        let links_name = format!(".kontiki-links-{:016x}", RandomState::new().hash_one(0));

        Ok(Self {
            root,
            parent: None,
            open: None,
            links_name,
            links: None,
            is_complete: false,
        })
    }

    /// Whether the tree is complete and on the disk.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether a step `Create` has had this key.
    pub fn has_link(&self, key: LinkKey) -> bool {
        self.links
            .as_ref()
            .is_some_and(|links| root::status(links, link_name(key).as_bytes()).is_ok())
    }

    pub fn apply(&mut self, step: FileChange) -> Result<()> {
        match (step, &self.open) {
            (FileChange::Data(offset, bytes), Some(open)) => open
                .file
                .write_all_at(&bytes, offset)
                .cannot_at("write", &open.entry.path),
            (FileChange::Hole(range), Some(open)) => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                let length = range.end.saturating_sub(range.start);
                fs::fallocate(&open.file, flags, range.start, length).cannot_at("write", &open.entry.path)
            }
            (FileChange::Close, Some(_)) => self.close(),
            (FileChange::Directory(path), None) => self.at(&path, "create", |parent, name| {
                Ok(fs::mkdirat(parent, name, Mode::RWXU)?)
            }),
            (FileChange::Remove(path), None) => self.at(&path, "remove", remove),
            (FileChange::Create(entry, key), None) => self.create(entry, key),
            (FileChange::Patch(entry), None) if entry.kind == FileEntryKind::File => {
                let (file, _) = self.at(&entry.path, "open", |parent, name| {
                    root::open_file(parent, name, OFlags::WRONLY)
                })?;

                self.open = Some(OpenFile {
                    file,
                    entry,
                    is_new: false,
                });

                Ok(())
            }
            (FileChange::Link(path, key), None) => self.link(&path, key),
            (FileChange::Complete(entry), None) if entry.is_directory() => self.complete(&entry),
            _ => Err(WorkerError::Invalid(
                "the files arrive in an invalid order".to_owned(),
            )),
        }
    }

    /// Runs an operation on the entry of a directory. That directory is not removed by it, and so can stay open.
    fn at<T>(
        &mut self,
        path: &[u8],
        operation: &str,
        run: impl FnOnce(BorrowedFd<'_>, &[u8]) -> io::Result<T>,
    ) -> Result<T> {
        let (directory, name) = entry::split(path)?;

        let parent = match &self.parent {
            Some((open, parent)) if open == directory => parent.clone(),
            _ => {
                let parent =
                    Arc::new(root::open_directory(&self.root, directory).cannot_at("open", directory)?);

                self.parent = Some((directory.to_vec(), parent.clone()));
                parent
            }
        };

        run(parent.as_fd(), name).cannot_at(operation, path)
    }

    fn create(&mut self, entry: FileEntry, key: Option<LinkKey>) -> Result<()> {
        let file = self.at(&entry.path, "create", |parent, name| {
            let file = replacing(parent, name, || create(parent, name, &entry.kind))?;

            if file.is_none() {
                set_metadata(parent, name, &entry)?;
            }

            Ok(file)
        })?;

        if let Some(key) = key {
            let links = self.links().cannot("create a directory for hard links")?;

            let keep = |parent: BorrowedFd<'_>, name: &[u8]| {
                Ok(fs::linkat(
                    parent,
                    name,
                    &links,
                    link_name(key),
                    AtFlags::empty(),
                )?)
            };

            self.at(&entry.path, "link", keep)?;
        }

        self.open = file.map(|file| OpenFile {
            file,
            entry,
            is_new: true,
        });

        Ok(())
    }

    fn close(&mut self) -> Result<()> {
        let OpenFile { file, entry, is_new } = self.open.take().expect("checked by the caller");

        self.at(&entry.path, "write", |parent, name| {
            // Truncating would make ext4 allocate the blocks of each small file at once.
            if file.metadata()?.len() != entry.stamp.bytes {
                file.set_len(entry.stamp.bytes)?;
            }

            if !is_new {
                remove_attributes(&root::path_through(parent, name))?;
            }

            set_metadata(parent, name, &entry)
        })
    }

    fn link(&mut self, path: &[u8], key: LinkKey) -> Result<()> {
        let links = self.links().cannot("create a directory for hard links")?;

        self.at(path, "link", |parent, name| {
            Ok(replacing(parent, name, || {
                fs::linkat(&links, link_name(key), parent, name, AtFlags::empty())
            })?)
        })
    }

    fn links(&mut self) -> io::Result<OwnedFd> {
        if let Some(links) = &self.links {
            return links.try_clone();
        }

        fs::mkdirat(&self.root, &self.links_name, Mode::RWXU)?;

        self.links
            .insert(root::open_directory(&self.root, self.links_name.as_bytes())?)
            .try_clone()
    }

    fn complete(&mut self, entry: &FileEntry) -> Result<()> {
        if !entry.path.is_empty() {
            return self.at(&entry.path, "complete", |parent, name| {
                set_metadata(root::open_directory(parent, name)?.as_fd(), b".", entry)
            });
        }

        remove(self.root.as_fd(), self.links_name.as_bytes())
            .cannot("remove the directory for hard links")?;

        set_metadata(self.root.as_fd(), b".", entry).cannot_at("complete", b"")?;
        self.root.sync().map(|()| self.is_complete = true)
    }
}

fn link_name((a, b): LinkKey) -> String {
    format!("{a}-{b}")
}

fn replacing<T>(
    parent: BorrowedFd<'_>,
    name: &[u8],
    create: impl Fn() -> rustix::io::Result<T>,
) -> rustix::io::Result<T> {
    match create() {
        Err(Errno::EXIST) => fs::unlinkat(parent, name, AtFlags::empty()).and_then(|()| create()),
        created => created,
    }
}

/// Fails if the name exists, and so follows no link.
fn create(parent: BorrowedFd<'_>, name: &[u8], kind: &FileEntryKind) -> rustix::io::Result<Option<File>> {
    let (file_type, device) = match kind {
        FileEntryKind::File => {
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            return fs::openat(parent, name, flags, PRIVATE).map(|file| Some(file.into()));
        }
        FileEntryKind::Symlink(target) => return fs::symlinkat(&**target, parent, name).map(|()| None),
        FileEntryKind::Directory => return Err(Errno::ISDIR),
        FileEntryKind::Fifo => (FileType::Fifo, 0),
        FileEntryKind::Socket => (FileType::Socket, 0),
        FileEntryKind::BlockDevice(device) => (FileType::BlockDevice, *device),
        FileEntryKind::CharacterDevice(device) => (FileType::CharacterDevice, *device),
    };

    fs::mknodat(parent, name, file_type, PRIVATE, device).map(|()| None)
}

/// The depth is bounded by that of the paths that were created.
fn remove(parent: BorrowedFd<'_>, name: &[u8]) -> io::Result<()> {
    match fs::unlinkat(parent, name, AtFlags::empty()) {
        Ok(()) | Err(Errno::NOENT) => Ok(()),
        Err(Errno::ISDIR) => {
            let directory = root::open_directory(parent, name)?;

            root::names(&directory)?
                .iter()
                .try_for_each(|name| remove(directory.as_fd(), name))?;

            Ok(fs::unlinkat(parent, name, AtFlags::REMOVEDIR)?)
        }
        Err(error) => Err(error.into()),
    }
}

/// The name must not be a symbolic link unless the entry is one, because changing the mode follows it. A change of the owner
/// removes capabilities and the bits for setuid and setgid, so it comes first.
fn set_metadata(parent: BorrowedFd<'_>, name: &[u8], entry: &FileEntry) -> io::Result<()> {
    let stamp = &entry.stamp;

    if stamp.user == u32::MAX || stamp.group == u32::MAX {
        return Err(io::Error::other("its owner is invalid"));
    }

    let user = Uid::from_raw(stamp.user);
    let group = Gid::from_raw(stamp.group);
    fs::chownat(parent, name, Some(user), Some(group), AtFlags::SYMLINK_NOFOLLOW)?;

    for (attribute, value) in &entry.attributes {
        match fs::lsetxattr(
            root::path_through(parent, name),
            &**attribute,
            value,
            XattrFlags::empty(),
        ) {
            Err(error) if attribute != SELINUX => {
                return Err(io::Error::other(format!(
                    "extended attribute {}: {error}",
                    attribute.escape_ascii()
                )));
            }
            _ => {}
        }
    }

    if !matches!(entry.kind, FileEntryKind::Symlink(_)) {
        fs::chmodat(
            parent,
            name,
            Mode::from_raw_mode(stamp.mode & 0o7777),
            AtFlags::empty(),
        )?;
    }

    let FileTime(seconds, nanoseconds) = stamp.modified;

    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: nanoseconds.into(),
    };

    Ok(fs::utimensat(
        parent,
        name,
        &Timestamps {
            last_access: time,
            last_modification: time,
        },
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}

fn remove_attributes(path: &Path) -> rustix::io::Result<()> {
    let names = root::attribute_names(path)?;

    names
        .iter()
        .filter(|name| *name != SELINUX)
        .try_for_each(|name| fs::lremovexattr(path, &**name))
}
