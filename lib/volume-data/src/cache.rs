//! Keeps on a server's disk the files that each backup of a volume reads: the snapshots, the index, and the packs of directories.
//!
//! Without it, a backup would download two files for each backup that is kept. The name of such a file is the hash of its content,
//! so a copy is never outdated. Which files exist, and their sizes, is always asked of the storage.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::Id;

use crate::requests::{RepositoryFileKind, hash, id_of};
use crate::storage::RepositoryStorage;

/// The limit for one volume, because a node chooses what it reads. It holds the index of about four terabytes.
const BYTES_MAX: u64 = 256 << 20;

/// Says whether the disk has room for this many further bytes.
pub type HasRoom = Box<dyn Fn(u64) -> bool + Send + Sync>;

/// A storage with its cache, for one backup. A cache that cannot be read or written only costs requests.
pub struct CachedStorage {
    storage: Arc<dyn RepositoryStorage>,
    directory: PathBuf,
    has_room: HasRoom,
    /// The size of each file that this backup has used.
    used: Mutex<BTreeMap<Id, u64>>,
}

impl CachedStorage {
    /// The directory belongs to one repository, and need not exist.
    pub fn new(storage: Arc<dyn RepositoryStorage>, directory: PathBuf, has_room: HasRoom) -> Self {
        Self {
            storage,
            directory,
            has_room,
            used: Mutex::default(),
        }
    }

    /// Removes the files that this backup has not needed. It blocks.
    pub fn trim(&self) {
        let used: BTreeSet<_> = self.used.lock().keys().map(|id| self.path(*id)).collect();
        let present = fs::read_dir(&self.directory).into_iter().flatten().flatten();

        present
            .map(|file| file.path())
            .filter(|path| !used.contains(path))
            .for_each(|path| drop(fs::remove_file(path)));
    }

    fn sizes(&self) -> BTreeMap<Id, u64> {
        let present = fs::read_dir(&self.directory).into_iter().flatten().flatten();

        present
            .filter_map(|file| Some((id_of(file.file_name().to_str()?)?, file.metadata().ok()?.len())))
            .collect()
    }

    fn path(&self, id: Id) -> PathBuf {
        self.directory.join(id.to_hex().as_str())
    }

    /// It is not synced, because each read compares the hash.
    fn keep(&self, id: Id, content: &[u8]) {
        let mut used = self.used.lock();
        let bytes = content.len() as u64;

        if used.values().sum::<u64>() + bytes <= BYTES_MAX && (self.has_room)(bytes) && hash(content) == id {
            let created = fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.directory);

            if created.and_then(|()| fs::write(self.path(id), content)).is_ok() {
                used.insert(id, bytes);
            }
        }
    }
}

impl RepositoryStorage for CachedStorage {
    /// The copy of a file that the storage has truncated would hide that from a repair, so it is dropped.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        let listed = self.storage.list(directory)?;
        let copies = self.sizes();

        for (path, bytes) in &listed {
            if let Some(id) = id_of(path)
                && copies.get(&id).is_some_and(|copy| copy != bytes)
            {
                // Another backup may have removed it.
                let _ = fs::remove_file(self.path(id));
            }
        }

        Ok(listed)
    }

    /// A backup reads only the packs of directories as a whole.
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let Some(id) = id_of(path).filter(|_| range.is_none()) else {
            return self.storage.read(path, range);
        };

        if let Some(content) = fs::read(self.path(id)).ok().filter(|content| hash(content) == id) {
            self.used.lock().insert(id, content.len() as u64);
            return Ok(content.into());
        }

        self.storage
            .read(path, None)
            .inspect(|content| self.keep(id, content))
    }

    /// The server cannot tell the packs of directories from the others. The next backup downloads them once.
    fn put(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.storage.put(path, content.clone())?;
        let id = id_of(path).filter(|_| !path.starts_with(RepositoryFileKind::Pack.directory()));
        id.into_iter().for_each(|id| self.keep(id, &content));
        Ok(())
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.storage.remove(path)
    }
}
