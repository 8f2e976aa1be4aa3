//! One sled database with the changes of a range of revisions. sled does not return the space of removed keys, so old changes
//! go by removing a whole generation.
//!
//! ```text
//! c <first revision u64> <part u32>                     a part of a `chunk` of consecutive records
//! t <time of its first record i64> <first revision u64> empty; finds the chunk of a time
//! n, o                                                  the index of objects, see `index`
//! ```
//!
//! The file `extent` names the format and the revisions that the database has. It is replaced after the data is synced, and
//! everything beyond it is ignored. There are no batches: sled holds a lock of the whole process during one, which the log
//! would wait for.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mvcc::Revision;
use parking_lot::Mutex;

use super::chunk::{self, ChunkCompression};
use super::index;
use super::mark::RevisionTime;
use super::record::{HistoryRecord, RecentChange, StorableChange, damaged};
use crate::log::SledDatabase;
use crate::volume::FILE_MODE;

/// sled writes a page that is larger than a quarter of a segment to a file that it never syncs. A page has up to seventeen
/// parts, which stay below that.
const SEGMENT_BYTES: usize = 2 << 20;
const PART_BYTES: usize = 24 << 10;
/// Whatever its limit, each of the 256 shards of sled's cache keeps the pages of its last 64 accesses. Closing the database
/// frees them, which is done after this many bytes of pages may have been cached.
const CACHED_BYTES_MAX: usize = 8 << 20;
const EXTENT: &str = "extent";

/// The changes after `from`, up to and including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RevisionRange {
    pub(super) from: RevisionTime,
    pub(super) until: RevisionTime,
}

pub(super) struct HistoryGeneration {
    dir: PathBuf,
    handle: Mutex<DatabaseHandle>,
    /// An estimate of the cache that the writes since the database was opened have filled.
    cached_bytes: AtomicUsize,
}

enum DatabaseHandle {
    Closed,
    Open(Arc<SledDatabase>),
    Removed,
}

fn numbered(tag: u8, first: u64, rest: &[u8]) -> Vec<u8> {
    [&[tag][..], &first.to_be_bytes(), rest].concat()
}

fn number(bytes: &[u8], at: usize) -> io::Result<u64> {
    let bytes = bytes
        .get(at..)
        .and_then(<[u8]>::first_chunk)
        .ok_or_else(|| damaged("a key is too short"))?;

    Ok(u64::from_be_bytes(*bytes))
}

impl HistoryGeneration {
    /// A generation in a directory, which is created and opened with its first use.
    pub(super) fn at(dir: PathBuf) -> Self {
        Self {
            dir,
            handle: Mutex::new(DatabaseHandle::Closed),
            cached_bytes: AtomicUsize::new(0),
        }
    }

    /// The folder of a generation that is created with the changes up to a revision. The names sort in the order of revisions.
    pub(super) fn folder(dir: &Path, until: Revision) -> PathBuf {
        dir.join(format!("{:020}", until.0))
    }

    /// `None` for a generation that is incomplete or damaged.
    pub(super) fn read_extent(dir: &Path) -> Option<RevisionRange> {
        let text = fs::read_to_string(dir.join(EXTENT)).ok()?;
        let database_bytes = fs::metadata(dir.join("db")).ok()?.len();

        // sled would begin an empty database, in which no object seems to have changed.
        if database_bytes == 0 || !text.ends_with('\n') {
            return None;
        }

        let mut numbers = ["3 ", "2 ", "1 "]
            .iter()
            .find_map(|format| text.strip_prefix(format))?
            .split_whitespace();

        let mut mark = || {
            Some(RevisionTime {
                revision: Revision(numbers.next()?.parse().ok()?),
                time_us: numbers.next()?.parse().ok()?,
            })
        };

        Some(RevisionRange {
            from: mark()?,
            until: mark()?,
        })
    }

    /// The size of the files.
    pub(super) fn bytes(&self) -> u64 {
        let files = fs::read_dir(&self.dir).into_iter().flatten().flatten();

        files
            .filter_map(|file| file.metadata().ok())
            .map(|file| file.len())
            .sum()
    }

    /// Adds the records after `known`, which is the end of the extent so far, and makes them durable.
    pub(super) fn append(
        &self,
        known: Revision,
        records: &[RecentChange],
        extent: RevisionRange,
        compression: ChunkCompression,
    ) -> io::Result<()> {
        let has_removed = remove_after(&*self.tree()?, known)?;

        if records.is_empty() && !has_removed && extent.from.revision < known {
            return self.write_extent(extent);
        }

        self.insert(records, compression)?;
        self.commit(extent)
    }

    /// Adds consecutive records. They count once [`Self::commit`] has included them in the extent.
    pub(super) fn insert(
        &self,
        records: &[impl StorableChange],
        compression: ChunkCompression,
    ) -> io::Result<()> {
        debug_assert!(
            records.is_sorted_by(|a, b| a.revision_and_time().0 < b.revision_and_time().0),
            "a chunk is searched by revision"
        );

        let tree = self.tree()?;
        let mut chunk = Vec::new();
        let mut first = 0;
        let mut index = index::IndexAdditions::default();

        for (at, record) in records.iter().enumerate() {
            record.encode(&mut chunk);
            index.add(record.key(), record.revision_and_time().0);

            if chunk::is_full(at + 1 - first, chunk.len()) || at + 1 == records.len() {
                let (revision, time_us) = records[first].revision_and_time();

                for (part, bytes) in (0_u32..).zip(compression.compress(&chunk)?.chunks(PART_BYTES)) {
                    tree.insert(numbered(b'c', revision.0, &part.to_be_bytes()), bytes)?;
                    self.cached_bytes.fetch_add(bytes.len(), Ordering::Relaxed);
                }

                tree.insert(
                    numbered(b't', time_us.cast_unsigned(), &revision.0.to_be_bytes()),
                    &[],
                )?;

                chunk.clear();
                first = at + 1;
            }
        }

        self.cached_bytes
            .fetch_add(index.write(&tree)?, Ordering::Relaxed);

        tree.flush().map(drop).map_err(io::Error::from)
    }

    /// Makes the inserted records durable, and then the extent.
    pub(super) fn commit(&self, extent: RevisionRange) -> io::Result<()> {
        // sled's flush is not durable.
        File::open(self.dir.join("db"))?.sync_data()?;
        self.write_extent(extent)?;

        if self.cached_bytes.load(Ordering::Relaxed) >= CACHED_BYTES_MAX {
            self.close();
        }

        Ok(())
    }

    fn write_extent(&self, RevisionRange { from, until }: RevisionRange) -> io::Result<()> {
        let text = format!(
            "3 {} {} {} {}\n",
            from.revision, from.time_us, until.revision, until.time_us
        );

        // A disk writes a sector completely or not at all. A new file would cost a dozen blocks of metadata.
        if let Ok(mut file) = File::options().write(true).open(self.dir.join(EXTENT))
            && file.metadata()?.len() == text.len() as u64
        {
            file.write_all(text.as_bytes())?;
            return file.sync_data();
        }

        durable::write(&self.dir.join(EXTENT), FILE_MODE, text)
    }

    /// The records of the last chunk that begins at or before a revision.
    pub(super) fn chunk(&self, revision: Revision) -> io::Result<Vec<HistoryRecord>> {
        let tree = self.tree()?;

        let last = tree
            .range(vec![b'c']..=numbered(b'c', revision.0, &[0xff; 4]))
            .next_back()
            .transpose()?;

        let Some((key, _)) = last else {
            return Ok(Vec::new());
        };

        let mut chunk = Vec::new();

        for part in tree.scan_prefix(numbered(b'c', number(&key, 1)?, &[])).values() {
            chunk.extend_from_slice(&part?);
        }

        HistoryRecord::decode_all(chunk::decompress(chunk)?.into())
    }

    /// The first revision of each chunk, oldest first.
    pub(super) fn chunks(&self) -> io::Result<Vec<Revision>> {
        let tree = self.tree()?;

        let firsts = tree
            .scan_prefix(b"t")
            .keys()
            .map(|key| number(&key?, 9).map(Revision));

        let mut firsts = firsts.collect::<io::Result<Vec<_>>>()?;
        firsts.sort_unstable();
        firsts.dedup();
        Ok(firsts)
    }

    /// The first revision of the last chunk that begins at or before a time.
    pub(super) fn chunk_at(&self, time_us: i64) -> io::Result<Option<Revision>> {
        let range = vec![b't']..=numbered(b't', time_us.cast_unsigned(), &[0xff; 8]);
        let last = self.tree()?.range(range).next_back().transpose()?;
        last.map(|(key, _)| number(&key, 9).map(Revision)).transpose()
    }

    /// Visits each change of a resource, optionally followed by a namespace and a name.
    pub(super) fn revisions(&self, parts: &[&str], visit: index::IndexVisitor<'_>) -> io::Result<()> {
        index::find(&*self.tree()?, parts, visit)
    }

    /// Closes the database, unless it is being read: opening it again would have to wait for the reader.
    pub(super) fn close(&self) {
        let mut handle = self.handle();

        if matches!(&*handle, DatabaseHandle::Open(database) if Arc::strong_count(database) == 1) {
            self.cached_bytes.store(0, Ordering::Relaxed);
            *handle = DatabaseHandle::Closed;
        }
    }

    #[cfg(test)]
    pub(super) fn is_open(&self) -> bool {
        matches!(*self.handle(), DatabaseHandle::Open(_))
    }

    pub(super) fn remove(&self) {
        *self.handle() = DatabaseHandle::Removed;

        if let Err(error) = fs::remove_dir_all(&self.dir)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, dir = %self.dir.display(), "failed to remove old history");
        }
    }

    fn tree(&self) -> io::Result<Arc<SledDatabase>> {
        let mut handle = self.handle();

        if matches!(*handle, DatabaseHandle::Closed) {
            fs::create_dir_all(&self.dir)?;
            *handle = DatabaseHandle::Open(Arc::new(SledDatabase::open(&self.dir, SEGMENT_BYTES)?));

            for file in ["conf", "db"] {
                File::open(self.dir.join(file))?.sync_all()?;
            }

            durable::sync_directory(&self.dir)?;
        }

        match &*handle {
            DatabaseHandle::Open(database) => Ok(database.clone()),
            _ => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "this part of the history was removed just now",
            )),
        }
    }

    /// A panic of sled while the database is opened leaves it closed.
    fn handle(&self) -> parking_lot::MutexGuard<'_, DatabaseHandle> {
        self.handle.lock()
    }
}

/// Removes the chunks that an interrupted write has left. Its entries in the index stay true, because the same changes follow.
/// Returns whether there were any.
fn remove_after(tree: &sled::Tree, known: Revision) -> io::Result<bool> {
    let mut has_removed = false;

    for (tag, at) in [(b'c', 1), (b't', 9)] {
        while let Some((key, _)) = tree.range([tag]..[tag + 1]).next_back().transpose()?
            && number(&key, at)? > known.0
        {
            tree.remove(key)?;
            has_removed = true;
        }
    }

    Ok(has_removed)
}
