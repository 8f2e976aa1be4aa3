//! The files of a tar archive or of a directory, by their names. No name and no link leads outside.
//!
//! An archive is untrusted, so it is never unpacked. A file is a range of bytes in the archive, and a link is resolved in
//! the table of its entries instead of in the file system of the host.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::compression::BoxedReader;
use crate::error::{ArchiveError, shown};

/// Number of links between a name and its file. Docker and Podman write one.
const LINKS_MAX: usize = 8;

pub(crate) enum ArchiveFiles {
    /// An archive without compression, and its entries.
    Tar(Arc<File>, BTreeMap<String, ArchiveEntry>),
    /// The path has no links.
    Directory(PathBuf),
}

pub(crate) enum ArchiveEntry {
    File {
        offset: u64,
        size: u64,
    },
    /// The name of the target; `None` if it is outside the archive.
    Link(Option<String>),
    /// A device, a pipe or a sparse file.
    Other,
}

/// The bytes of one file, which can be read several times.
#[derive(Clone, Debug)]
pub(crate) struct EntryContent {
    storage: ContentLocation,
    pub(crate) size: u64,
}

#[derive(Clone, Debug)]
enum ContentLocation {
    Tar(Arc<File>, u64),
    /// It is opened for each reader, because images can have more blobs than a process may open.
    Path(PathBuf),
    Memory(Bytes),
}

/// A part of a file, with its own position.
struct FileSection {
    file: Arc<File>,
    position: u64,
    end: u64,
}

impl ArchiveFiles {
    /// `None` if there is no such file.
    pub(crate) fn find(&self, name: &str) -> Result<Option<EntryContent>, ArchiveError> {
        let wrong = |what: &str| ArchiveError::Damaged(format!("{} {what}", shown(name)));
        let mut path = within("", name).ok_or_else(|| wrong("is a path outside the archive"))?;

        let (file, entries) = match self {
            Self::Tar(file, entries) => (file, entries),
            Self::Directory(root) => return in_directory(root, &path),
        };

        for _ in 0..=LINKS_MAX {
            match entries.get(&path) {
                None => return Ok(None),
                Some(&ArchiveEntry::File { offset, size }) => {
                    return Ok(Some(EntryContent {
                        storage: ContentLocation::Tar(file.clone(), offset),
                        size,
                    }));
                }
                Some(ArchiveEntry::Link(Some(target))) => path.clone_from(target),
                Some(ArchiveEntry::Link(None)) => {
                    return Err(wrong("is a link that leads outside the archive"));
                }
                Some(ArchiveEntry::Other) => return Err(wrong("is not a regular file")),
            }
        }

        Err(wrong(&format!("leads through more than {LINKS_MAX} links")))
    }

    /// The name of an archive within this one, which a user may have packed a second time.
    pub(crate) fn inner_archive(&self) -> Option<&str> {
        let Self::Tar(_, entries) = self else { return None };
        let is_archive = |name: &&String| name.contains(".tar") && !name.ends_with("layer.tar");
        entries.keys().find(is_archive).map(String::as_str)
    }
}

impl EntryContent {
    pub(crate) fn in_memory(bytes: Vec<u8>) -> Self {
        Self {
            size: bytes.len() as u64,
            storage: ContentLocation::Memory(bytes.into()),
        }
    }

    pub(crate) fn open(&self) -> io::Result<BoxedReader> {
        let section = |file, position: u64| {
            Box::new(FileSection {
                file,
                position,
                end: position + self.size,
            })
        };

        Ok(match &self.storage {
            ContentLocation::Tar(file, offset) => section(file.clone(), *offset),
            ContentLocation::Path(path) => section(Arc::new(File::open(path)?), 0),
            ContentLocation::Memory(bytes) => Box::new(io::Cursor::new(bytes.clone())),
        })
    }

    /// Equal for two names of the same file; `None` for what is not in a file.
    pub(crate) fn identity(&self) -> Option<(PathBuf, u64)> {
        match &self.storage {
            ContentLocation::Tar(_, offset) => Some((PathBuf::new(), *offset)),
            ContentLocation::Path(path) => Some((path.clone(), 0)),
            ContentLocation::Memory(_) => None,
        }
    }
}

impl Read for FileSection {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = buffer
            .len()
            .min(usize::try_from(self.end - self.position).unwrap_or(usize::MAX));

        let count = self.file.read_at(&mut buffer[..wanted], self.position)?;

        if count == 0 && wanted > 0 {
            return Err(io::Error::other("the file has become shorter"));
        }

        self.position += count as u64;
        Ok(count)
    }
}

/// The name that a relative path has when it starts in a folder of the archive. `None` if it leaves the archive.
pub(crate) fn within(folder: &str, path: &str) -> Option<String> {
    let mut parts = Vec::new();

    for part in folder.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            name => parts.push(name),
        }
    }

    (!path.starts_with('/')).then(|| parts.join("/"))
}

fn in_directory(root: &std::path::Path, name: &str) -> Result<Option<EntryContent>, ArchiveError> {
    let unreadable = |error: io::Error| {
        ArchiveError::Read(io::Error::new(error.kind(), format!("{}: {error}", shown(name))))
    };

    let path = match root.join(name).canonicalize() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        path => path.map_err(unreadable)?,
    };

    if !path.starts_with(root) {
        return Err(ArchiveError::refused(
            format!("{} is a link that leads outside the directory", shown(name)),
            "if you trust its links: tar -chf - -C DIRECTORY . | kontiki image push -",
        ));
    }

    let metadata = path.metadata().map_err(unreadable)?;

    if !metadata.is_file() {
        return Err(ArchiveError::Damaged(format!(
            "{} is not a regular file",
            shown(name)
        )));
    }

    Ok(Some(EntryContent {
        storage: ContentLocation::Path(path),
        size: metadata.len(),
    }))
}
