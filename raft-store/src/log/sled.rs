//! The index of the log: the list of segments, and the marks (vote, committed position, purge) of the removed ones.
//! These are a few small values in sled 0.34.7, which is used in the one way that has survived every power cut.
//!
//! ```text
//! s <number u64>   <begin: sequence u64, crc u32> <end u64>     a segment; its end is 0 as long as it is the last one
//! m/vote           the vote at the start of the last segment
//! m/committed      the committed position at that time
//! m/purged         <through u64> <marker> at that time
//! ```
//!
//! sled's flush writes to the page cache and syncs neither data nor metadata: each of fourteen power cuts lost
//! everything. A write is therefore durable only after an additional fdatasync of the file that sled writes to. A batch
//! is atomic only within one tree, so there is a single tree.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};

use super::damaged;
use super::database::{SNAPSHOT, SledDatabase};
use super::frame::FramePosition;

/// sled's segment size. It is stored in the database when that is created, and must never change. sled writes a page
/// that is larger than a quarter of a segment to a separate file, which is never synced. The values have less than a
/// hundred bytes, and a page contains seventeen of them, which is far below this limit.
const SEGMENT_BYTES: usize = 512 << 10;

/// sled cannot open a database on a full disk. A file of this size reserves the space for it, and is removed when it is
/// needed.
const BALLAST_BYTES: u64 = 64 << 20;
const BALLAST: &str = "ballast";

/// Names that sled uses: the data file, its settings, and the folder for values that are too large for a
/// page.
pub(super) const DATA: &str = "db";
pub(super) const SETTINGS: &str = "conf";
pub(super) const BLOBS: &str = "blobs";

const VOTE: &[u8] = b"m/vote";
const COMMITTED: &[u8] = b"m/committed";
const PURGED: &[u8] = b"m/purged";
const SEGMENT_PREFIX: u8 = b's';

/// The data of the log besides its records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogMarks {
    pub(super) vote: Option<Bytes>,
    pub(super) committed: Option<Bytes>,
    /// The last purged index, and its encoded log position.
    pub(super) purged: Option<(u64, Bytes)>,
}

/// A segment that belongs to the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct SegmentExtent {
    /// The frame before the first one of the segment.
    pub(super) begin: FramePosition,
    /// The index after the last record at the time when the next segment was started; 0 as long as there is none.
    pub(super) end: u64,
}

/// The segments by number, and the marks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LogIndexContents {
    pub(super) marks: LogMarks,
    pub(super) segments: BTreeMap<u64, SegmentExtent>,
}

/// The index in the directory of a log.
pub(super) struct SegmentIndex {
    dir: PathBuf,
    database: SledDatabase,
    /// The file that sled writes to. It stays open for the additional fdatasync, which works with any handle of the
    /// file.
    pub(super) data: File,
    /// The stored data. Only differences to it are written.
    stored: LogIndexContents,
}

impl SegmentIndex {
    /// Whether a directory contains an index, possibly an incomplete one.
    pub(super) fn exists(dir: &Path) -> bool {
        dir.join(DATA).exists()
    }

    /// Removes all files of the index.
    pub(super) fn remove(dir: &Path) -> io::Result<()> {
        for file in fs::read_dir(dir)? {
            let path = file?.path();

            let name = path
                .file_name()
                .and_then(|name| name.to_str())
                .unwrap_or_default();

            match name {
                BLOBS => fs::remove_dir_all(path)?,
                DATA | SETTINGS => fs::remove_file(path)?,
                _ if name.starts_with(SNAPSHOT) => fs::remove_file(path)?,
                _ => {}
            }
        }

        Ok(())
    }

    /// Opens or creates the index in a directory. The data that is read is durable.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let database = match SledDatabase::open(dir, SEGMENT_BYTES) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                drop_ballast(dir)?;
                SledDatabase::open(dir, SEGMENT_BYTES)?
            }
            opened => opened?,
        };

        let data = File::open(dir.join(DATA))?;
        data.sync_all()?;
        File::open(dir.join(SETTINGS))?.sync_all()?;
        durable::sync_directory(dir)?;
        let stored = read(&database)?;

        Ok(Self {
            dir: dir.to_owned(),
            database,
            data,
            stored,
        })
    }

    /// The stored data.
    pub(super) fn contents(&self) -> &LogIndexContents {
        &self.stored
    }

    /// Replaces the stored data atomically. It is durable after [`SegmentIndex::sync`].
    pub(super) fn write(&mut self, contents: LogIndexContents) -> io::Result<()> {
        let mut batch = ::sled::Batch::default();

        let marks = [
            (VOTE, contents.marks.vote.clone()),
            (COMMITTED, contents.marks.committed.clone()),
            (
                PURGED,
                contents
                    .marks
                    .purged
                    .as_ref()
                    .map(|(through, marker)| purged(*through, marker)),
            ),
        ];

        for (name, value) in marks {
            if let Some(value) = value {
                batch.insert(name, &value[..]);
            }
        }

        for number in self
            .stored
            .segments
            .keys()
            .filter(|number| !contents.segments.contains_key(number))
        {
            batch.remove(&key(*number)[..]);
        }

        for (number, extent) in &contents.segments {
            if self.stored.segments.get(number) != Some(extent) {
                batch.insert(&key(*number)[..], &extent.to_bytes()[..]);
            }
        }

        self.database.apply_batch(batch)?;
        self.database.flush()?;
        self.stored = contents;
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.data.sync_data()
    }

    /// Size on disk in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.database.size_on_disk().unwrap_or(0)
    }

    /// Number of files that are not synced.
    pub(super) fn stray_files(&self) -> u64 {
        fs::read_dir(self.dir.join(BLOBS)).map_or(0, |files| files.count() as u64)
    }
}

/// Reserves the space that sled needs to be opened on a full disk. If this fails, the disk is nearly full already, and
/// the log continues without the reserve.
pub(super) fn keep_ballast(dir: &Path) {
    let path = dir.join(BALLAST);
    let space = rustix::fs::statvfs(dir).map_or(0, |fs| fs.f_bavail * fs.f_frsize);

    // On a disk that has been full recently, the log itself needs the space.
    if path.exists() || space < 4 * BALLAST_BYTES {
        return;
    }

    if let Err(error) = File::create(&path).and_then(|file| {
        let flags = rustix::fs::FallocateFlags::empty();
        rustix::fs::fallocate(&file, flags, 0, BALLAST_BYTES).map_err(io::Error::from)
    }) {
        tracing::warn!(%error, path = %path.display(), "failed to reserve space for opening the log on a full disk");
        let _ = fs::remove_file(&path);
    }
}

/// Releases the reserved space.
pub(super) fn drop_ballast(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(BALLAST)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl SegmentExtent {
    fn to_bytes(self) -> Bytes {
        [&self.begin.to_bytes()[..], &self.end.to_be_bytes()[..]]
            .concat()
            .into()
    }

    fn read(bytes: &[u8]) -> io::Result<Self> {
        let begin = FramePosition::read(bytes)?;

        let end = bytes
            .get(FramePosition::BYTES..)
            .and_then(|end| end.try_into().ok());

        let end = end.ok_or_else(|| damaged("the index entry of a segment is incomplete"))?;

        Ok(Self {
            begin,
            end: u64::from_be_bytes(end),
        })
    }
}

fn key(number: u64) -> [u8; 9] {
    let mut key = [SEGMENT_PREFIX; 9];
    key[1..].copy_from_slice(&number.to_be_bytes());
    key
}

fn purged(through: u64, marker: &Bytes) -> Bytes {
    [&through.to_be_bytes()[..], &marker[..]].concat().into()
}

fn read(database: &::sled::Db) -> io::Result<LogIndexContents> {
    let mark = |name: &[u8]| -> io::Result<Option<Bytes>> {
        Ok(database.get(name)?.map(|value| Bytes::copy_from_slice(&value)))
    };

    let split = |mut mark: Bytes| {
        let through = mark
            .try_get_u64()
            .map_err(|_| damaged("the purge mark of the log is incomplete"))?;

        Ok::<_, io::Error>((through, mark))
    };

    let marks = LogMarks {
        vote: mark(VOTE)?,
        committed: mark(COMMITTED)?,
        purged: mark(PURGED)?.map(split).transpose()?,
    };

    let mut segments = BTreeMap::new();

    for item in database.scan_prefix([SEGMENT_PREFIX]) {
        let (key, value) = item?;

        let number = key[1..]
            .try_into()
            .map_err(|_| damaged("the index key of a segment has a wrong length"))?;

        segments.insert(u64::from_be_bytes(number), SegmentExtent::read(&value)?);
    }

    Ok(LogIndexContents { marks, segments })
}
