//! A folder with files at any depth, which are written whole and never changed. It is in a directory or in an object store, as
//! in [`crate::files`]. All functions block.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Component, Path, PathBuf};

use command::machine;
use hyper::body::Bytes;
use jiff::Timestamp;
use raft_store::Env;
use rustix::fs::StatFs;

use crate::bucket::Bucket;
use crate::files::{is_url, write_and_rename};
use crate::free_space::{BackupContent, check_room};

/// The folder of a directory for files that are being written. It keeps what a killed process has left.
pub const UNFINISHED: &str = "unfinished";

/// The folder. It need not exist. Paths in it are relative, and `""` is the folder itself.
#[derive(Clone, Debug)]
pub struct BackupFolder(pub PathBuf);

/// What a listing reports about one file. The content is not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupFile {
    /// The path relative to the top of the tree.
    pub path: String,
    /// The size of the file, as the listing reports it.
    pub bytes: u64,
    /// When it was written, by the clock of the storage.
    pub modified: Timestamp,
}

impl BackupFolder {
    /// The names of the folders directly in it, sorted.
    pub fn folders(&self) -> io::Result<Vec<String>> {
        let mut names = match Bucket::of(&self.0)? {
            Some((bucket, prefix)) => bucket.folders(&prefix)?,
            None => {
                let folders = entries(&self.0)?
                    .into_iter()
                    .filter(|(_, metadata)| metadata.is_dir());

                folders.map(|(name, _)| name).collect()
            }
        };

        names.sort();
        Ok(names)
    }

    /// The files at any depth in a folder.
    pub fn list(&self, folder: &str) -> io::Result<Vec<BackupFile>> {
        let inside = |folder: &str, name: &str| format!("{folder}/{name}").trim_start_matches('/').to_owned();
        let mut files = Vec::new();

        if let Some((bucket, prefix)) = Bucket::of(&self.join(folder)?)? {
            for object in bucket.below(&prefix)? {
                let name = object
                    .location
                    .as_ref()
                    .strip_prefix(prefix.as_ref())
                    .unwrap_or_default();

                let modified =
                    Timestamp::from_second(object.last_modified.timestamp()).unwrap_or(Timestamp::MAX);

                files.push(BackupFile {
                    path: inside(folder, name.trim_start_matches('/')),
                    bytes: object.size,
                    modified,
                });
            }

            return Ok(files);
        }

        let mut open = vec![folder.to_owned()];

        while let Some(folder) = open.pop() {
            for (name, metadata) in entries(&self.join(&folder)?)? {
                let modified = Timestamp::try_from(metadata.modified()?).unwrap_or(Timestamp::MAX);

                let path = inside(&folder, &name);

                if metadata.is_dir() {
                    open.push(path);
                } else {
                    files.push(BackupFile {
                        path,
                        bytes: metadata.len(),
                        modified,
                    });
                }
            }
        }

        Ok(files)
    }

    /// Reads a file, or exactly a range of it.
    pub fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let path = self.join(path)?;
        let length = range.as_ref().map(|range| range.end.saturating_sub(range.start));

        let short = || {
            io::Error::new(
                ErrorKind::UnexpectedEof,
                format!("{} is too short", path.display()),
            )
        };

        match (Bucket::of(&path)?, range.zip(length)) {
            (_, Some((_, 0))) => Ok(Bytes::new()),
            (Some((bucket, name)), None) => bucket.read(&name, None),
            (Some((bucket, name)), Some((range, length))) => Some(bucket.read(&name, Some(range))?)
                .filter(|part| part.len() as u64 == length)
                .ok_or_else(short),
            (None, None) => fs::read(machine::path(&path)?).map(Bytes::from),
            (None, Some((range, length))) => {
                let file = File::open(machine::path(&path)?)?;

                if range.end > file.metadata()?.len() {
                    return Err(short());
                }

                let mut part = vec![0; usize::try_from(length).map_err(io::Error::other)?];
                file.read_exact_at(&mut part, range.start).map(|()| part.into())
            }
        }
    }

    /// Writes a file durably, and completely or not at all.
    pub fn put(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let path = self.join(path)?;

        if let Some((bucket, name)) = Bucket::of(&path)? {
            return bucket.put(&name, content);
        }

        let path = machine::path(&path)?;
        let folder = self.0.join(UNFINISHED);
        let dir = path.parent().unwrap_or(&path);
        let folder = machine::path(&folder)?;
        let unfinished = folder.join(format!("{:016x}", Env::system().random.next()));
        create_durably(dir)?;
        machine::create_directory(&folder)?;

        write_and_rename(&unfinished, &path, &|file| file.write_all(content))
    }

    /// As [`Self::put`], but fails rather than fill the disk of a directory.
    pub fn put_leaving_room(&self, path: &str, content: &[u8]) -> io::Result<()> {
        if let Some(disk) = file_system(&self.0)? {
            check_room(&disk, content.len() as u64, BackupContent::Data)?;
        }

        self.put(path, content)
    }

    /// Removes a file durably, if it exists.
    pub fn remove(&self, path: &str) -> io::Result<()> {
        let path = self.join(path)?;

        let removed = match Bucket::of(&path)? {
            Some((bucket, name)) => bucket.delete(&name),
            None => {
                let path = machine::path(&path)?;
                fs::remove_file(&path).and_then(|()| durable::sync_directory(durable::directory_of(&path)))
            }
        };

        or_default(removed)
    }

    /// Removes the folder if it has no files at any depth, and fails otherwise.
    pub fn remove_empty(&self) -> io::Result<()> {
        if Bucket::of(&self.0)?.is_some() {
            return Ok(());
        }

        self.folders()?
            .iter()
            .try_for_each(|name| Self(self.0.join(name)).remove_empty())?;

        or_default(fs::remove_dir(machine::path(&self.0)?))
    }

    fn join(&self, path: &str) -> io::Result<PathBuf> {
        let is_inside = Path::new(path)
            .components()
            .all(|part| matches!(part, Component::Normal(_)));

        if !is_inside {
            return Err(io::Error::new(
                ErrorKind::InvalidInput,
                format!("{path} is outside the folder"),
            ));
        }

        if path.is_empty() {
            return Ok(self.0.clone());
        }

        Ok(self.0.join(path))
    }
}

/// The file system that has or would get a directory; `None` for a URL.
pub fn file_system(path: &Path) -> io::Result<Option<StatFs>> {
    if is_url(path) {
        return Ok(None);
    }

    let path = machine::path(path)?;

    Ok(Some(rustix::fs::statfs(
        path.ancestors().find(|folder| folder.exists()).unwrap_or(&path),
    )?))
}

/// What a directory has, without what is removed meanwhile. Links are not followed.
fn entries(dir: &Path) -> io::Result<Vec<(String, fs::Metadata)>> {
    let Some(listing) = or_default(fs::read_dir(machine::path(dir)?).map(Some))? else {
        return Ok(Vec::new());
    };

    let mut found = Vec::new();

    for entry in listing {
        let entry = entry?;

        if let Some(metadata) = or_default(entry.metadata().map(Some))?
            && let Ok(name) = entry.file_name().into_string()
        {
            found.push((name, metadata));
        }
    }

    Ok(found)
}

fn create_durably(dir: &Path) -> io::Result<()> {
    let missing = dir.ancestors().take_while(|folder| !folder.exists()).count();
    machine::create_directory(dir)?;

    for parent in dir.ancestors().skip(1).take(missing) {
        durable::sync_directory(parent)?;
    }

    Ok(())
}

fn or_default<T: Default>(result: io::Result<T>) -> io::Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_written_listed_read_and_removed_beside_the_backups_of_objects() {
        let dir = std::env::temp_dir().join(format!("kontiki-tree-{}", std::process::id()));
        let tree = BackupFolder(dir.join("volumes/pvc-a"));

        let paths = |folder| {
            let mut paths: Vec<_> = tree
                .list(folder)
                .unwrap()
                .into_iter()
                .map(|file| file.path)
                .collect();

            paths.sort();
            paths
        };

        assert!(paths("").is_empty());
        tree.put("data/ab/abc", b"012345").unwrap();
        tree.put("config", b"c").unwrap();
        assert_eq!(paths(""), ["config", "data/ab/abc"]);
        assert_eq!(paths("data"), ["data/ab/abc"]);
        assert_eq!(BackupFolder(dir.join("volumes")).folders().unwrap(), ["pvc-a"]);
        assert!(crate::folder::list(&dir).unwrap().is_empty());

        assert_eq!(tree.read("data/ab/abc", Some(2..6)).unwrap(), "2345");

        for (path, range, kind) in [
            ("data/ab/abc", Some(2..u64::MAX), ErrorKind::UnexpectedEof),
            ("data/ab/other", None, ErrorKind::NotFound),
            ("../pvc-a/config", None, ErrorKind::InvalidInput),
            ("/config", None, ErrorKind::InvalidInput),
        ] {
            assert_eq!(tree.read(path, range).unwrap_err().kind(), kind, "{path}");
        }

        // A write that fails leaves nothing.
        assert!(tree.put("data", b"a folder has this name").is_err());
        assert!(paths(UNFINISHED).is_empty());
        assert!(tree.remove_empty().is_err());

        for path in ["config", "config", "data/ab/abc"] {
            tree.remove(path).unwrap();
        }

        BackupFolder(dir.clone()).remove_empty().unwrap();
        assert!(!dir.exists());
    }
}
