//! The files of one kind of kept changes: a data file of blocks, and its [`KeptTable`]. Blocks are appended. When some are removed, the
//! others are copied into a new data file, so a reader can go on with the file that it has.
//!
//! A block is a [`chunk`]. It has the number of its changes, for each change the distance to the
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

use super::kind::KeptKind;
use super::packed::{PackedShare, PackedShares};
use super::shares::{ChangeGroup, NamespaceShares, group};
use super::table::{KeptBlock, KeptTable, name_hash};
use crate::history::chunk::{self, ChunkCompression};
use crate::history::mark::RevisionTime;
use crate::history::record::{HistoryRecord, StorableChange as _, damaged};
use crate::space;
use crate::volume::{FILE_MODE, MountedFileSystem};

pub(super) const TABLE: &str = "table";
/// All unfinished blocks are written when they have this size together.
const UNFINISHED_BYTES_MAX: usize = 8 << 20;

/// The kept changes as they were committed. They never change; a [`KeptDraft`] makes the next ones.
pub(in crate::history) struct KeptChanges {
    pub(super) data: Arc<File>,
    pub(super) table: KeptTable<PackedShares>,
    /// The size that the blocks are counted with, and the time of the oldest.
    bytes: u64,
    oldest_us: i64,
    /// Whether the data file has blocks that were removed.
    has_unused_data: bool,
}

/// The limits of the kept changes.
#[derive(Clone, Copy)]
pub(in crate::history) struct KeptLimits {
    pub(in crate::history) compression: ChunkCompression,
    pub(in crate::history) bytes_max: u64,
    /// A group that adds more than this at once loses all, because it would only be written to be removed again.
    pub(in crate::history) added_bytes_max: u64,
    /// What is older than this time may be removed.
    pub(in crate::history) expired_us: i64,
    /// What is older than this time must be removed.
    pub(in crate::history) overdue_us: i64,
}

/// Adds to the kept changes.
pub(in crate::history) struct KeptDraft {
    folder: PathBuf,
    data: Arc<File>,
    table: KeptTable,
    unfinished: BTreeMap<ChangeGroup, UnfinishedBlock>,
    unfinished_bytes: usize,
    limits: KeptLimits,
    /// The size of the blocks that each group has added.
    added: BTreeMap<ChangeGroup, u64>,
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

pub(super) fn data_path(folder: &Path, number: u64) -> PathBuf {
    folder.join(format!("data-{number}"))
}

pub(super) fn create(path: &Path) -> io::Result<File> {
    File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .open(path)
}

impl KeptChanges {
    /// `None` if there are none, or if their files are damaged.
    pub(in crate::history) fn open(dir: &Path, kind: KeptKind) -> Option<Self> {
        let folder = &kind.folder(dir);
        let bytes = fs::read(folder.join(TABLE)).ok()?;

        let opened = KeptTable::decode(kind, &bytes).and_then(|table| {
            let data = File::options()
                .read(true)
                .write(true)
                .open(data_path(folder, table.number))?;

            if data.metadata()?.len() < table.length {
                return Err(damaged("the data file ends early"));
            }

            Ok(Self::new(Arc::new(data), &table))
        });

        opened
            .inspect_err(|error| tracing::warn!(%error, ?kind, "failed to read an older part of the history"))
            .ok()
    }

    pub(super) fn new(data: Arc<File>, table: &KeptTable) -> Self {
        Self {
            data,
            bytes: table.blocks.bytes(),
            oldest_us: table.oldest_us(),
            has_unused_data: table.used_length() < table.length,
            table: table.pack(),
        }
    }

    /// The last change that was looked at for them.
    pub(in crate::history) fn until(&self) -> RevisionTime {
        self.table.until
    }

    pub(in crate::history) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(in crate::history) fn exceed(&self, limits: KeptLimits) -> bool {
        self.bytes > limits.bytes_max || self.oldest_us < limits.overdue_us || self.has_unused_data
    }

    /// The groups that have or have lost changes.
    pub(in crate::history) fn groups(&self) -> impl Iterator<Item = &ChangeGroup> {
        self.table.blocks.iter().map(|share| share.group)
    }

    /// The groups that have or have lost a change after a revision.
    pub(in crate::history) fn changed_after(&self, revision: Revision) -> impl Iterator<Item = &ChangeGroup> {
        self.table.blocks.iter().filter_map(move |share| {
            let newest = share.blocks.last().map(|block| block.last).max(share.lost)?;
            (newest.revision > revision).then_some(share.group)
        })
    }

    /// The place after which no selected change of these groups is missing.
    pub(in crate::history) fn complete_after(&self, groups: &[ChangeGroup]) -> RevisionTime {
        let losses = self.shares(groups).filter_map(|share| share.lost);
        losses.fold(self.table.from, RevisionTime::max)
    }

    /// The newest change, kept or known to be lost, that is early enough. It reads one block of each group.
    pub(in crate::history) fn newest(
        &self,
        is_early: &dyn Fn(RevisionTime) -> bool,
        before_read: &dyn Fn() -> io::Result<()>,
    ) -> io::Result<Option<RevisionTime>> {
        if !is_early(self.table.from) {
            return Ok(None);
        }

        let mut newest = self.table.from;

        for share in self.table.blocks.iter() {
            let early = share.blocks.partition_point(|block| is_early(block.last));
            let mut marks: Vec<_> = share.lost.into_iter().collect();
            marks.extend(share.blocks[..early].last().map(|block| block.last));

            if let Some(block) = share.blocks.get(early) {
                before_read()?;
                marks.extend(self.read(block)?.iter().map(HistoryRecord::mark));
            }

            marks.retain(|mark| is_early(*mark));
            newest = marks.into_iter().fold(newest, RevisionTime::max);
        }

        Ok(Some(newest))
    }

    /// Reads the blocks of a group that may have changes after a revision, oldest first. They may have other changes too.
    pub(in crate::history) fn of<'a>(
        &'a self,
        group: &ChangeGroup,
        name: Option<&str>,
        after: Revision,
    ) -> impl DoubleEndedIterator<Item = io::Result<Vec<HistoryRecord>>> + use<'a> {
        let share = self.table.blocks.get(group);
        let hash = name.map(name_hash);
        let blocks = share.into_iter().flat_map(|share| share.blocks);

        blocks
            .filter(move |block| block.last.revision > after)
            .filter(move |block| hash.is_none_or(|hash| block.names.binary_search(&hash).is_ok()))
            .map(|block| self.read(block))
    }

    /// Reads the blocks of some groups that may have changes up to a revision, the one with the newest change first.
    pub(in crate::history) fn newest_first<'a>(
        &'a self,
        groups: &[ChangeGroup],
        until: Revision,
    ) -> impl Iterator<Item = io::Result<Vec<HistoryRecord>>> + use<'a> {
        let mut blocks: Vec<&'a KeptBlock> = Vec::new();

        for share in self.shares(groups) {
            let earlier = share.blocks.partition_point(|block| block.last.revision < until);
            blocks.extend(share.blocks.iter().take(earlier + 1));
        }

        blocks.sort_unstable_by_key(|block| block.last);
        blocks.into_iter().rev().map(|block| self.read(block))
    }

    fn shares<'a>(&'a self, groups: &[ChangeGroup]) -> impl Iterator<Item = PackedShare<'a>> {
        groups.iter().filter_map(|group| self.table.blocks.get(group))
    }

    fn read(&self, block: &KeptBlock) -> io::Result<Vec<HistoryRecord>> {
        let stored = stored(&self.data, block)?;

        if crc32fast::hash(&stored) != block.checksum {
            return Err(damaged("a block of older changes has a wrong checksum"));
        }

        let mut rest = Bytes::from(chunk::decompress(stored)?);
        let count = decode_varint(&mut rest).map_err(damaged)?;
        let distances: Result<Vec<u64>, _> = (0..count).map(|_| decode_varint(&mut rest)).collect();
        let mut records = HistoryRecord::decode_all(rest)?;

        for (record, distance) in records.iter_mut().zip(distances.map_err(damaged)?) {
            record.before = Some(Revision(record.revision.0.saturating_sub(distance)));
        }

        Ok(records)
    }
}

fn stored(data: &File, block: &KeptBlock) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; block.length as usize];
    data.read_exact_at(&mut bytes, block.offset)?;
    Ok(bytes)
}

impl KeptDraft {
    /// Prepares for the changes after `from`. If the earlier ones do not reach that far, they stay, but are no longer
    /// complete.
    pub(in crate::history) fn begin(
        dir: &Path,
        kind: KeptKind,
        earlier: Option<&KeptChanges>,
        from: RevisionTime,
        limits: KeptLimits,
    ) -> io::Result<Self> {
        let folder = &kind.folder(dir);

        let (data, table) = match earlier {
            Some(earlier) => {
                // An interrupted draft may have left blocks.
                earlier.data.set_len(earlier.table.length)?;
                let mut table = earlier.table.unpack();

                if table.until.revision < from.revision {
                    table.from = from;
                    table.until = from;
                }

                (earlier.data.clone(), table)
            }
            None => {
                remove(folder);
                fs::create_dir_all(folder)?;
                let blocks = NamespaceShares::default();

                let table = KeptTable {
                    kind,
                    number: 0,
                    length: 0,
                    from,
                    until: from,
                    blocks,
                };

                (Arc::new(create(&data_path(folder, 0))?), table)
            }
        };

        let unfinished = BTreeMap::new();

        Ok(Self {
            folder: folder.to_owned(),
            data,
            table,
            unfinished,
            unfinished_bytes: 0,
            limits,
            added: BTreeMap::new(),
        })
    }

    pub(super) fn kind(&self) -> KeptKind {
        self.table.kind
    }

    /// Adds the next change of its group, unless the earlier ones cover its revision.
    pub(super) fn add(&mut self, record: &HistoryRecord, before: Revision) -> io::Result<()> {
        if record.revision <= self.table.until.revision {
            return Ok(());
        }

        let group = group(&record.key.resource, &record.key.namespace, &record.key.name);

        if self.added.get(&group) > Some(&self.limits.added_bytes_max) {
            self.lose(group, record.mark());
            return Ok(());
        }

        let block = self.unfinished.entry(group.clone()).or_default();
        let had = block.records.len();
        record.encode(&mut block.records);
        encode_varint(record.revision.0 - before.0, &mut block.distances);
        block.names.push(name_hash(&record.key.name));
        block.last = record.mark();
        self.unfinished_bytes += block.records.len() - had;

        if chunk::is_full(block.names.len(), block.records.len()) {
            self.finish(group)?;
        }

        if self.unfinished_bytes >= UNFINISHED_BYTES_MAX {
            self.finish_all()
        } else {
            Ok(())
        }
    }

    /// Records that a group lacks a change, which is newer than all that were added to it.
    pub(super) fn lose(&mut self, group: ChangeGroup, until: RevisionTime) {
        self.table.blocks.0.entry(group).or_default().lose(until);
    }

    /// Applies the limits, and makes the changes up to `until` durable.
    pub(in crate::history) fn commit(mut self, until: RevisionTime) -> io::Result<KeptChanges> {
        let limits = self.limits;
        self.finish_all()?;
        self.table.until = self.table.until.max(until);

        // Both limits remove more than they have to, because each removal copies the file.
        let is_overdue = self.table.oldest_us() < limits.overdue_us;

        self.table
            .forget(if is_overdue { limits.expired_us } else { i64::MIN });

        if self.table.blocks.bytes() > limits.bytes_max {
            self.table.blocks.trim(limits.bytes_max / 4 * 3);
        }

        self.reclaim()?;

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

        Ok(KeptChanges::new(self.data, &self.table))
    }

    /// Copies the blocks into a new data file if the present one has others too. On a full disk, a later draft does that.
    fn reclaim(&mut self) -> io::Result<()> {
        let used = self.table.used_length();
        let lacks_space = |free| free < used + space::FREE_BYTES_MIN;

        if used == self.table.length || MountedFileSystem::free_bytes(&self.folder).is_ok_and(lacks_space) {
            return Ok(());
        }

        self.table.number += 1;
        self.table.length = 0;
        let mut data = create(&data_path(&self.folder, self.table.number))?;

        for block in self
            .table
            .blocks
            .0
            .values_mut()
            .flat_map(|share| &mut share.items)
        {
            data.write_all(&stored(&self.data, block)?)?;
            block.offset = self.table.length;
            self.table.length += u64::from(block.length);
        }

        if cfg!(debug_assertions) {
            self.table.check();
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

    fn finish(&mut self, group: ChangeGroup) -> io::Result<()> {
        let UnfinishedBlock {
            distances,
            records,
            mut names,
            last,
        } = self.unfinished.remove(&group).expect("the caller has found it");

        self.unfinished_bytes -= records.len();
        let mut count = Vec::new();
        encode_varint(names.len() as u64, &mut count);
        let bytes = self
            .limits
            .compression
            .compress(&[count, distances, records].concat())?;
        let offset = self.table.length;
        let length = u32::try_from(bytes.len()).expect("a block is small");
        self.data.write_all_at(&bytes, offset)?;
        self.table.length += u64::from(length);
        *self.added.entry(group.clone()).or_default() += u64::from(length);
        names.sort_unstable();
        names.dedup();

        let block = KeptBlock {
            offset,
            length,
            checksum: crc32fast::hash(&bytes),
            last,
            names: names.into(),
        };

        self.table.blocks.push(group, block);
        Ok(())
    }
}
