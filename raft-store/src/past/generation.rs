//! One sled database with the changes of a range of revisions. sled does not return the space of removed keys, so old changes
//! go by removing a whole generation.
//!
//! ```text
//! c <first revision u64> <part u32>                     a part of a chunk of consecutive records
//! t <time of its first record i64> <first revision u64> empty; finds the chunk of a time
//! o <resource> 0 <namespace> 0 <name> 0 <revision u64>  this and further revisions of the object, 8 bytes each
//! ```
//!
//! The file `extent` says which revisions the database has. It is replaced after the data is synced, and everything beyond it
//! is ignored. There are no batches: sled holds a lock of the whole process during one, which the log would wait for.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use mvcc::{Key, Revision};

use super::record::{Record, damaged};
use crate::log::Database;

/// sled writes a page that is larger than a quarter of a segment to a file that it never syncs. A page has up to seventeen
/// parts, which stay below that.
const SEGMENT_BYTES: usize = 2 << 20;
const PART_BYTES: usize = 24 << 10;
/// A chunk ends with the record that exceeds this, so that most chunks are one part.
const CHUNK_BYTES: usize = 18 << 10;
/// Number of revisions in one value of the index.
const REVISIONS_MAX: usize = 512;
const EXTENT: &str = "extent";

/// A revision, and the time from which it was the newest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Mark {
    /// The revision.
    pub revision: Revision,
    /// Microseconds since 1970.
    pub time_us: i64,
}

/// The changes after `from`, up to and including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Extent {
    pub(super) from: Mark,
    pub(super) until: Mark,
}

pub(super) struct Generation {
    dir: PathBuf,
    handle: Mutex<Handle>,
}

enum Handle {
    Closed,
    Open(Database),
    Removed,
}

/// The beginning of the keys in the index: a resource, optionally followed by a namespace and a name.
pub(super) fn prefix(parts: &[&str]) -> Vec<u8> {
    let mut prefix = vec![b'o'];
    for part in parts {
        prefix.extend_from_slice(part.as_bytes());
        prefix.push(0);
    }
    prefix
}

fn numbered(tag: u8, first: u64, rest: &[u8]) -> Vec<u8> {
    [&[tag][..], &first.to_be_bytes(), rest].concat()
}

fn number(bytes: &[u8], at: usize) -> io::Result<u64> {
    let bytes = bytes.get(at..).and_then(<[u8]>::first_chunk).ok_or_else(|| damaged("a key is too short"))?;
    Ok(u64::from_be_bytes(*bytes))
}

impl Generation {
    /// A generation in a directory, which is created and opened with its first use.
    pub(super) fn at(dir: PathBuf) -> Self {
        Self { dir, handle: Mutex::new(Handle::Closed) }
    }

    pub(super) fn read_extent(dir: &Path) -> Option<Extent> {
        let text = fs::read_to_string(dir.join(EXTENT)).ok()?;
        let mut numbers = text.strip_prefix("1 ")?.split_whitespace();
        let mut mark = || {
            Some(Mark {
                revision: Revision(numbers.next()?.parse().ok()?),
                time_us: numbers.next()?.parse().ok()?,
            })
        };
        Some(Extent { from: mark()?, until: mark()? })
    }

    /// The size of the files.
    pub(super) fn bytes(&self) -> u64 {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum()
    }

    /// Adds the records after `known`, which is the end of the extent so far, and makes them durable.
    pub(super) fn append(&self, known: Revision, records: &[Record], extent: Extent) -> io::Result<()> {
        let tree = self.tree()?;
        remove_after(&tree, known)?;
        let (mut chunk, mut first) = (Vec::with_capacity(2 * CHUNK_BYTES), 0);
        let mut index: BTreeMap<&Key, Vec<u8>> = BTreeMap::new();
        for (at, record) in records.iter().enumerate() {
            index.entry(&record.key).or_default().extend(record.revision.0.to_be_bytes());
            record.encode(&mut chunk);
            if chunk.len() >= CHUNK_BYTES || at + 1 == records.len() {
                let Record { revision, time_us, .. } = records[first];
                for (part, bytes) in (0_u32..).zip(chunk.chunks(PART_BYTES)) {
                    tree.insert(numbered(b'c', revision.0, &part.to_be_bytes()), bytes)?;
                }
                tree.insert(numbered(b't', time_us.cast_unsigned(), &revision.0.to_be_bytes()), &[])?;
                chunk.clear();
                first = at + 1;
            }
        }
        for (key, revisions) in index {
            let object = prefix(&[&key.resource, &key.namespace, &key.name]);
            for revisions in revisions.chunks(8 * REVISIONS_MAX) {
                tree.insert([&object, &revisions[..8]].concat(), revisions)?;
            }
        }
        tree.flush()?;
        // sled's flush is not durable.
        File::open(self.dir.join("db"))?.sync_data()?;
        self.write_extent(extent)
    }

    fn write_extent(&self, Extent { from, until }: Extent) -> io::Result<()> {
        let unfinished = self.dir.join("extent.new");
        let mut file = File::create(&unfinished)?;
        let text = format!("1 {} {} {} {}\n", from.revision, from.time_us, until.revision, until.time_us);
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(unfinished, self.dir.join(EXTENT))
    }

    /// The records of the last chunk that begins at or before a revision.
    pub(super) fn chunk(&self, revision: Revision) -> io::Result<Vec<Record>> {
        let tree = self.tree()?;
        let last = tree.range(vec![b'c']..=numbered(b'c', revision.0, &[0xff; 4])).next_back().transpose()?;
        let Some((key, _)) = last else { return Ok(Vec::new()) };
        let mut chunk = Vec::new();
        for part in tree.scan_prefix(numbered(b'c', number(&key, 1)?, &[])).values() {
            chunk.extend_from_slice(&part?);
        }
        Record::decode_all(chunk.into())
    }

    /// The first revision of the last chunk that begins at or before a time.
    pub(super) fn chunk_at(&self, time_us: i64) -> io::Result<Option<Revision>> {
        let range = vec![b't']..=numbered(b't', time_us.cast_unsigned(), &[0xff; 8]);
        let last = self.tree()?.range(range).next_back().transpose()?;
        last.map(|(key, _)| number(&key, 9).map(Revision)).transpose()
    }

    /// Visits each change of the objects below a prefix, with a value that identifies its object.
    pub(super) fn revisions(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], Revision)) -> io::Result<()> {
        for found in self.tree()?.scan_prefix(prefix) {
            let (key, revisions) = found?;
            let object = &key[..key.len().saturating_sub(8)];
            revisions
                .as_chunks()
                .0
                .iter()
                .for_each(|bytes| visit(object, Revision(u64::from_be_bytes(*bytes))));
        }
        Ok(())
    }

    /// Closes the database. It is opened again when it is read.
    pub(super) fn close(&self) {
        let mut handle = self.handle();
        if matches!(*handle, Handle::Open(_)) {
            *handle = Handle::Closed;
        }
    }

    pub(super) fn remove(&self) {
        *self.handle() = Handle::Removed;
        if let Err(error) = fs::remove_dir_all(&self.dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, dir = %self.dir.display(), "failed to remove old history");
        }
    }

    fn tree(&self) -> io::Result<sled::Tree> {
        let mut handle = self.handle();
        if matches!(*handle, Handle::Closed) {
            fs::create_dir_all(&self.dir)?;
            *handle = Handle::Open(Database::open(&self.dir, SEGMENT_BYTES)?);
            for file in ["conf", "db", "."] {
                File::open(self.dir.join(file))?.sync_all()?;
            }
        }
        match &*handle {
            Handle::Open(database) => Ok(sled::Tree::clone(database)),
            _ => {
                Err(io::Error::new(io::ErrorKind::NotFound, "this part of the history was removed just now"))
            }
        }
    }

    /// A panic of sled while the database is opened leaves it closed.
    fn handle(&self) -> std::sync::MutexGuard<'_, Handle> {
        self.handle.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

/// Removes the chunks that an interrupted write has left. Its entries in the index stay true, because the same changes follow.
fn remove_after(tree: &sled::Tree, known: Revision) -> io::Result<()> {
    for (tag, at) in [(b'c', 1), (b't', 9)] {
        while let Some((key, _)) = tree.range([tag]..[tag + 1]).next_back().transpose()?
            && number(&key, at)? > known.0
        {
            tree.remove(key)?;
        }
    }
    Ok(())
}
