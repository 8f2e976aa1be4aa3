//! The files of the kept deletions: a data file of blocks, and its [`DeletionTable`]. Blocks are appended. When some are removed, the
//! others are copied into a new data file, so a reader can go on with the file that it has.
//!
//! A block is compressed as a chunk of a generation is. It has the number of its changes, for each change the distance to the
//! revision before its transaction, and then the changes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use mvcc::Revision;
use prost::encoding::{decode_varint, encode_varint};

use super::shares::{DeletionGroup, DeletionShares, group};
use super::table::{DeletionBlock, DeletionTable, name_hash};
use crate::history::generation::{RevisionTime, compress, decompress};
use crate::history::record::{HistoryRecord, StorableChange as _, damaged};
use crate::volume::FILE_MODE;

const TABLE: &str = "table";
/// A block ends with the change that exceeds this size before compression.
const BLOCK_BYTES: usize = 128 << 10;
/// All unfinished blocks are written when they have this size together.
const UNFINISHED_BYTES_MAX: usize = 8 << 20;

/// The kept deletions as they were committed. They never change; a [`DeletionsDraft`] makes the next ones.
pub(in crate::history) struct KeptDeletions {
    data: Arc<File>,
    table: DeletionTable,
    /// The size that the blocks are counted with, and the time of the oldest.
    bytes: u64,
    oldest_us: i64,
}

/// The limits of the kept deletions.
#[derive(Clone, Copy)]
pub(in crate::history) struct DeletionLimits {
    pub(in crate::history) bytes_max: u64,
    /// What is older than this time may be removed.
    pub(in crate::history) expired_us: i64,
    /// What is older than this time must be removed.
    pub(in crate::history) overdue_us: i64,
}

/// Adds changes to the kept deletions.
pub(in crate::history) struct DeletionsDraft {
    folder: PathBuf,
    data: Arc<File>,
    table: DeletionTable,
    unfinished: BTreeMap<DeletionGroup, UnfinishedBlock>,
    unfinished_bytes: usize,
    compressed: Vec<u8>,
}

#[derive(Default)]
struct UnfinishedBlock {
    distances: Vec<u8>,
    records: Vec<u8>,
    names: Vec<u16>,
    last: RevisionTime,
}

pub(in crate::history) fn remove(folder: &Path) {
    if let Err(error) = fs::remove_dir_all(folder)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, dir = %folder.display(), "failed to remove old history");
    }
}

fn data_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("data-{number}"))
}

fn create(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
}

impl KeptDeletions {
    /// `None` if there are none, or if their files are damaged.
    pub(in crate::history) fn open(folder: &Path) -> Option<Self> {
        let bytes = fs::read(folder.join(TABLE)).ok()?;

        let opened = DeletionTable::decode(&bytes).and_then(|table| {
            let data = File::options()
                .read(true)
                .write(true)
                .open(data_path(folder, table.number))?;

            if data.metadata()?.len() < table.length {
                return Err(damaged("the data file ends early"));
            }

            Ok(Self::new(Arc::new(data), table))
        });

        opened
            .inspect_err(|error| tracing::warn!(%error, "failed to read the older deletions of the history"))
            .ok()
    }

    fn new(data: Arc<File>, table: DeletionTable) -> Self {
        Self {
            data,
            bytes: table.blocks.bytes(),
            oldest_us: table.oldest_us(),
            table,
        }
    }

    /// The last change that was looked at for them.
    pub(in crate::history) fn until(&self) -> RevisionTime {
        self.table.until
    }

    pub(in crate::history) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::history) fn exceed(&self, bounds: DeletionLimits) -> bool {
        self.bytes > bounds.bytes_max || self.oldest_us < bounds.overdue_us
    }

    /// The revision after which no deletion in a namespace, or of the namespace `name`, is missing.
    pub(in crate::history) fn complete_after(&self, resource: &str, namespace: &str, name: &str) -> Revision {
        let lost = self
            .table
            .blocks
            .0
            .get(&group(resource, namespace, name))
            .and_then(|share| share.lost);

        lost.map_or(self.table.from, |lost| lost.revision.max(self.table.from))
    }

    /// Reads the blocks that may have changes after a revision, oldest first. They may have other changes too.
    pub(in crate::history) fn of<'a>(
        &'a self,
        resource: &str,
        namespace: &str,
        name: Option<&str>,
        after: Revision,
    ) -> impl DoubleEndedIterator<Item = io::Result<Vec<HistoryRecord>>> + use<'a> {
        let share = self
            .table
            .blocks
            .0
            .get(&group(resource, namespace, name.unwrap_or_default()));

        let hash = name.map(name_hash);
        let blocks = share.into_iter().flat_map(|share| &share.items);

        blocks
            .filter(move |block| block.last.revision > after)
            .filter(move |block| hash.is_none_or(|hash| block.names.binary_search(&hash).is_ok()))
            .map(|block| self.read(block))
    }

    /// Reads all blocks, the one with the newest change first.
    pub(in crate::history) fn all(&self) -> impl Iterator<Item = io::Result<Vec<HistoryRecord>>> {
        let mut blocks: Vec<_> = self
            .table
            .blocks
            .0
            .values()
            .flat_map(|share| &share.items)
            .collect();

        blocks.sort_unstable_by_key(|block| block.last);
        blocks.into_iter().rev().map(|block| self.read(block))
    }

    fn read(&self, block: &DeletionBlock) -> io::Result<Vec<HistoryRecord>> {
        let stored = stored(&self.data, block)?;

        if crc32fast::hash(&stored) != block.checksum {
            return Err(damaged("a block of older deletions has a wrong checksum"));
        }

        let mut rest = Bytes::from(decompress(stored)?);
        let count = decode_varint(&mut rest).map_err(damaged)?;
        let distances: Result<Vec<u64>, _> = (0..count).map(|_| decode_varint(&mut rest)).collect();
        let mut records = HistoryRecord::decode_all(rest)?;

        for (record, distance) in records.iter_mut().zip(distances.map_err(damaged)?) {
            record.before = Some(Revision(record.revision.0.saturating_sub(distance)));
        }

        Ok(records)
    }
}

fn stored(data: &File, block: &DeletionBlock) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; block.length as usize];
    data.read_exact_at(&mut bytes, block.offset)?;
    Ok(bytes)
}

impl DeletionsDraft {
    /// Prepares for the changes after `from`. It continues the earlier deletions if they reach that far, and removes them
    /// otherwise.
    pub(in crate::history) fn begin(
        folder: &Path,
        earlier: Option<&KeptDeletions>,
        from: RevisionTime,
    ) -> io::Result<Self> {
        let (data, table) = match earlier.filter(|earlier| earlier.until().revision >= from.revision) {
            Some(earlier) => {
                // An interrupted draft may have left blocks.
                earlier.data.set_len(earlier.table.length)?;
                (earlier.data.clone(), earlier.table.clone())
            }
            None => {
                remove(folder);
                fs::create_dir_all(folder)?;
                let blocks = DeletionShares::default();

                let table = DeletionTable {
                    number: 0,
                    length: 0,
                    from: from.revision,
                    until: from,
                    blocks,
                };

                (Arc::new(create(&data_path(folder, 0))?), table)
            }
        };

        let unfinished = BTreeMap::new();
        let compressed = Vec::new();

        Ok(Self {
            folder: folder.to_owned(),
            data,
            table,
            unfinished,
            unfinished_bytes: 0,
            compressed,
        })
    }

    /// Adds the next change of its group, unless the earlier deletions cover its revision.
    pub(super) fn add(&mut self, record: &HistoryRecord, before: Revision) -> io::Result<()> {
        if record.revision <= self.table.until.revision {
            return Ok(());
        }

        let group = group(&record.key.resource, &record.key.namespace, &record.key.name);
        let block = self.unfinished.entry(group.clone()).or_default();
        let had = block.records.len();
        record.encode(&mut block.records);
        encode_varint(record.revision.0 - before.0, &mut block.distances);
        block.names.push(name_hash(&record.key.name));

        block.last = RevisionTime {
            revision: record.revision,
            time_us: record.time_us,
        };

        self.unfinished_bytes += block.records.len() - had;

        if block.records.len() >= BLOCK_BYTES {
            self.finish(group)?;
        }

        if self.unfinished_bytes >= UNFINISHED_BYTES_MAX {
            self.finish_all()
        } else {
            Ok(())
        }
    }

    /// Records that a group lacks a change, which is newer than all that were added to it.
    pub(super) fn lose(&mut self, group: DeletionGroup, until: RevisionTime) {
        self.table.blocks.0.entry(group).or_default().lose(until);
    }

    /// Applies the limits, and makes the changes up to `until` durable.
    pub(in crate::history) fn commit(
        mut self,
        until: RevisionTime,
        bounds: DeletionLimits,
    ) -> io::Result<KeptDeletions> {
        self.finish_all()?;
        self.table.until = self.table.until.max(until);

        // Both limits remove more than they have to, because each removal copies the file.
        let is_overdue = self.table.oldest_us() < bounds.overdue_us;

        self.table
            .forget(if is_overdue { bounds.expired_us } else { i64::MIN });

        if self.table.blocks.bytes() > bounds.bytes_max {
            self.table.blocks.trim(bounds.bytes_max / 4 * 3);
        }

        self.reclaim()?;

        if cfg!(debug_assertions) {
            self.table.check();
        }

        // The table must not name blocks that a power cut can lose.
        self.data.sync_data()?;
        durable::write(&self.folder.join(TABLE), FILE_MODE, self.table.encode())?;

        // The folder itself may be new.
        durable::sync_directory(durable::directory_of(&self.folder))?;

        // Only one draft exists at a time, so all other files are earlier data files, or were left by a crash.
        let current = [
            self.folder.join(TABLE),
            data_path(&self.folder, self.table.number),
        ];

        for file in fs::read_dir(&self.folder)? {
            let path = file?.path();

            if !current.contains(&path) {
                fs::remove_file(path)?;
            }
        }

        Ok(KeptDeletions::new(self.data, self.table))
    }

    /// Copies the blocks into a new data file if the present one has others too.
    fn reclaim(&mut self) -> io::Result<()> {
        let blocks: Vec<_> = self
            .table
            .blocks
            .0
            .values_mut()
            .flat_map(|share| &mut share.items)
            .collect();

        if blocks.iter().map(|block| u64::from(block.length)).sum::<u64>() == self.table.length {
            return Ok(());
        }

        self.table.number += 1;
        self.table.length = 0;
        let mut data = create(&data_path(&self.folder, self.table.number))?;

        for block in blocks {
            data.write_all(&stored(&self.data, block)?)?;
            block.offset = self.table.length;
            self.table.length += u64::from(block.length);
        }

        self.data = Arc::new(data);
        Ok(())
    }

    fn finish_all(&mut self) -> io::Result<()> {
        while let Some(group) = self.unfinished.keys().next().cloned() {
            self.finish(group)?;
        }

        Ok(())
    }

    fn finish(&mut self, group: DeletionGroup) -> io::Result<()> {
        let UnfinishedBlock {
            distances,
            records,
            mut names,
            last,
        } = self.unfinished.remove(&group).expect("the caller has found it");

        self.unfinished_bytes -= records.len();
        let mut count = Vec::new();
        encode_varint(names.len() as u64, &mut count);
        let bytes = compress(&[count, distances, records].concat(), &mut self.compressed);
        let offset = self.table.length;
        let length = u32::try_from(bytes.len()).expect("a block is small");
        self.data.write_all_at(bytes, offset)?;
        self.table.length += u64::from(length);
        names.sort_unstable();
        names.dedup();

        let block = DeletionBlock {
            offset,
            length,
            checksum: crc32fast::hash(bytes),
            last,
            names: names.into(),
        };

        self.table.blocks.push(group, block);
        Ok(())
    }
}
