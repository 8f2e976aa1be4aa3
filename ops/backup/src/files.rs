//! The operations on the files of backups. A path is that of this host, which for a local cluster is the [`machine`], or a URL such as `s3://bucket/folder/name`.
//!
//! An archive has two forms because a file can grow and an object in a bucket cannot: it is one file in a directory, and a
//! series of parts in a bucket. Users copy backups between the two, so both forms can be read in both places.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use command::machine;
use raft_store::Env;

use crate::bucket::{ArchiveAppender, Bucket};
pub use crate::bucket::{InvalidBucketUrl, is_url, validate_url};

/// A temporary file that has not changed for this long has no writer. Several hosts with different clocks can share a directory.
const WRITE_PAUSE_MAX: Duration = Duration::from_hours(24);

/// Writes the content of a file.
pub(crate) type WriteContent<'a> = &'a dyn Fn(&mut dyn Write) -> io::Result<()>;

/// An archive that is being written.
pub(crate) enum ArchiveSink {
    File(PathBuf),
    Parts(ArchiveAppender),
}

/// Upgrade from 0.5.0: servers write plain archives until the commit, because that release reads no others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArchiveFormat {
    Plain,
    Encrypted,
}

/// The files in a folder.
pub(crate) fn list(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match Bucket::of(dir)? {
        Some((bucket, prefix)) => Ok(bucket
            .names(&prefix)?
            .into_iter()
            .map(|name| dir.join(name))
            .collect()),
        None => fs::read_dir(machine::path(dir)?)?
            .map(|entry| Ok(dir.join(entry?.file_name())))
            .collect(),
    }
}

/// Opens a file in a directory or in an object store for reading.
pub fn open(path: &Path) -> io::Result<Box<dyn Read>> {
    match Bucket::of(path)? {
        Some((bucket, name)) => bucket.open(&name),
        None => Ok(Box::new(BufReader::new(File::open(machine::path(path)?)?))),
    }
}

/// The length of a file.
pub(crate) fn size(path: &Path) -> io::Result<u64> {
    match Bucket::of(path)? {
        Some((bucket, name)) => bucket.size(&name),
        None => Ok(fs::metadata(machine::path(path)?)?.len()),
    }
}

/// As [`write`], for bytes that are in memory.
pub(crate) fn put(path: &Path, bytes: &[u8]) -> io::Result<()> {
    match Bucket::of(path)? {
        Some((bucket, name)) => bucket.put(&name, bytes),
        None => write(path, &|file| file.write_all(bytes)).map(drop),
    }
}

/// Writes a file completely or not at all, and returns its length.
pub(crate) fn write(path: &Path, content: WriteContent<'_>) -> io::Result<u64> {
    if let Some((bucket, name)) = Bucket::of(path)? {
        return bucket.write(&name, content);
    }

    let path = &*machine::path(path)?;

    // A command and the schedule can write one description at the same time.
    let unfinished = path.with_extension(format!("{:016x}.unfinished", Env::system().random.next()));
    let dir = path.parent().unwrap_or(path);

    machine::create_directory(dir)?;
    write_and_rename(&unfinished, path, content)?;

    Ok(fs::metadata(path)?.len())
}

/// Writes a private file under the unused name `unfinished`, and durably renames it to `path`.
///
/// Several hosts write into one directory of backups. On a mount such as NFS with `nolock`, one does not see the locks of another,
/// so the temporary names are random.
pub(crate) fn write_and_rename(unfinished: &Path, path: &Path, content: WriteContent<'_>) -> io::Result<()> {
    durable::write_through(unfinished, path, durable::PRIVATE, |file| {
        machine::give(unfinished);

        let mut writer = BufWriter::new(file);
        content(&mut writer)?;
        writer.flush()
    })
}

/// Removes the temporary files that [`write`] has left in a directory when its process was killed. A failure only wastes space.
pub(crate) fn remove_unfinished(dir: &Path) {
    if is_url(dir) {
        return;
    }

    let Ok(paths) = list(dir) else {
        return;
    };

    for path in paths {
        if is_temporary(&path)
            && is_abandoned(&path)
            && let Err(error) = remove(&path)
        {
            tracing::warn!(file = %path.display(), %error, "cannot remove the file of an interrupted backup");
        }
    }
}

/// The directory is a user's, so only the exact form of the names in [`write`] counts.
fn is_temporary(path: &Path) -> bool {
    let stem = path.to_str().and_then(|path| path.strip_suffix(".unfinished"));

    let Some((_, number)) = stem.and_then(|stem| stem.rsplit_once('.')) else {
        return false;
    };

    number.len() == 16 && number.bytes().all(|digit| digit.is_ascii_hexdigit())
}

fn is_abandoned(path: &Path) -> bool {
    let metadata = machine::path(path).and_then(fs::metadata);

    let Ok(modified) = metadata.and_then(|metadata| metadata.modified()) else {
        return false;
    };

    modified.elapsed().is_ok_and(|pause| pause > WRITE_PAUSE_MAX)
}

/// Removes a file or an archive, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    let is_archive = path.extension().is_some_and(|end| end == "archive");

    let removed = match Bucket::of(path)? {
        Some((bucket, name)) => bucket.remove(&name),
        None if is_archive && machine::path(path)?.is_dir() => fs::remove_dir_all(machine::path(path)?),
        None => fs::remove_file(machine::path(path)?),
    };

    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl ArchiveSink {
    /// Creates the archive of a backup with its first frames. In an object store, an empty one has no parts.
    pub(crate) fn create(path: &Path, frames: &[u8], format: ArchiveFormat) -> io::Result<Self> {
        if !is_url(path) {
            return put(path, frames).map(|()| Self::File(path.to_owned()));
        }

        let mut archive = Self::resume(path, 0, format)?;

        if !frames.is_empty() {
            archive.append(frames)?;
        }

        Ok(archive)
    }

    /// Continues an archive after this many bytes. It fails for one that was copied between a directory and a bucket.
    pub(crate) fn resume(path: &Path, length: u64, format: ArchiveFormat) -> io::Result<Self> {
        if let Some((bucket, prefix)) = Bucket::of(path)? {
            if length > 0 && bucket.names(&prefix)?.is_empty() {
                return Err(io::Error::other("the archive is one object, which cannot grow"));
            }

            let merges = format == ArchiveFormat::Encrypted;
            return Ok(Self::Parts(ArchiveAppender::new(bucket, prefix, length, merges)));
        }

        File::options()
            .write(true)
            .open(machine::path(path)?)?
            .set_len(length)?;

        Ok(Self::File(path.to_owned()))
    }

    /// Why parts that were merged cannot be removed.
    pub(crate) fn removal_error(&self) -> Option<&io::Error> {
        match self {
            Self::Parts(appender) => appender.removal_error.as_ref(),
            Self::File(_) => None,
        }
    }

    /// Returns only when the bytes are synced to the disk or stored in the bucket.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Parts(tail) => tail.append(bytes),
            // It is opened each time, so that its deletion is noticed.
            Self::File(path) => {
                let mut file = File::options().append(true).open(machine::path(path)?)?;
                file.write_all(bytes).and_then(|()| file.sync_data())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With one name for the temporary file, the second writer failed and removed the file of the first.
    #[test]
    fn two_writers_of_one_file_both_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("backup.json");

        write(&path, &|file| {
            put(&path, b"second").and_then(|()| file.write_all(b"first"))
        })
        .unwrap();

        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(list(dir.path()).unwrap(), [path]);
    }

    /// Each crash during a backup left a copy of the cluster that `--keep` did not apply to.
    #[test]
    fn only_old_temporary_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();

        let cases = [
            ("a.0123456789abcdef.unfinished", 25, false),
            ("b.0123456789abcdef.unfinished", 23, true),
            ("c.0123456789abcdef.snapshot", 25, true),
            ("notes.of-my-next-steps.unfinished", 25, true),
            ("notes.unfinished", 25, true),
        ];

        for (name, hours, _) in cases {
            let modified = std::time::SystemTime::now() - Duration::from_hours(hours);

            File::create(dir.path().join(name))
                .unwrap()
                .set_modified(modified)
                .unwrap();
        }

        remove_unfinished(dir.path());

        for (name, _, is_kept) in cases {
            assert_eq!(dir.path().join(name).exists(), is_kept, "{name}");
        }
    }
}
