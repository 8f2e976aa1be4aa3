//! Fills a directory from a snapshot, in the order of a walk.
//!
//! The steps are collected in batches. The blobs of a batch that lie close together in a pack are read with one request.

use std::collections::HashMap;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::repofile::{BlobType, Node, SnapshotFile, SnapshotId};
use rustic_core::{DataId, Id, IndexedFullStatus, Repository, TreeId};

use super::backend::RusticBackend;
use super::trees::TreeCheck;
use super::{TOP, holes, nodes};
use crate::failure::{ErrorContext as _, Result, WorkerError, quoted};
use crate::link::WorkerPipes;
use crate::requests::{RepositoryFileKind, RepositoryFileName, hash};
use crate::tree::{FileChange, FileEntry, FileEntryKind, TreeWriter, join};
use crate::volume_commands::{RepositoryKey, VolumeCommandOutcome};

/// The limits of a batch: two packs, or as many small files as fit into half of one.
const BATCH_BYTES_MAX: u64 = 16 << 20;
const BATCH_ITEMS_MAX: usize = 8192;
/// Reading this much between two blobs is cheaper than a further request. The gaps of a batch are limited like its blobs.
const GAP_BYTES_MAX: u32 = 256 << 10;
/// Blocks of zeros become holes. The format does not say where a file had them.
static ZEROS: [u8; 4096] = [0; 4096];

struct SnapshotRestorer<'a> {
    link: &'a WorkerPipes,
    backend: &'a RusticBackend,
    repository: &'a Repository<IndexedFullStatus>,
    writer: TreeWriter,
    batch: Vec<RestoreItem>,
    /// The pack and position of each blob of the batch.
    locations: Vec<(Id, Range<u32>)>,
    batch_bytes: u64,
    /// Whether the items up to the next entry belong to a further name of a file that is already written.
    is_link: bool,
}

enum RestoreItem {
    Change(FileChange),
    Entry(FileEntry),
    Blob { id: DataId, offset: u64 },
    Close,
}

pub(crate) fn restore(
    link: &Arc<WorkerPipes>,
    files: &Path,
    key: &RepositoryKey,
    snapshot: &str,
) -> Result<VolumeCommandOutcome> {
    let writer = TreeWriter::new(files)?;
    let backend = RusticBackend::new(link, 0, key)?;

    let id: SnapshotId = snapshot
        .parse()
        .map_err(|_| WorkerError::Invalid(format!("{snapshot:?} is not the id of a snapshot")))?;

    let snapshot: SnapshotFile = backend.explain("read the snapshot", backend.open()?.get_file(&id))?;

    link.expect_bytes(
        snapshot
            .summary
            .map_or(0, |summary| summary.total_bytes_processed),
    );

    let mut restore = SnapshotRestorer {
        link,
        backend: &backend,
        repository: &indexed_for(&backend, snapshot.tree)?,
        writer,
        batch: Vec::new(),
        locations: Vec::new(),
        batch_bytes: 0,
        is_link: false,
    };

    match &restore.nodes(Some(snapshot.tree))?[..] {
        [top] if top.name == TOP && top.is_dir() => restore.node(Bytes::new(), top)?,
        _ => {
            return Err(WorkerError::Damaged(format!(
                "the snapshot {id} is not a backup of a volume: it must have only the directory {TOP}"
            )));
        }
    }

    restore.flush().map(|()| VolumeCommandOutcome::default())
}

/// If the index lacks a part of the snapshot, the headers of the packs replace its lost files. A restore never writes to the
/// destination, so this lasts only for one job.
fn indexed_for(backend: &Arc<RusticBackend>, tree: TreeId) -> Result<Repository<IndexedFullStatus>> {
    match backend.indexed(Repository::to_indexed) {
        Ok(repository) => {
            let has_blob = |id: &DataId| repository.get_index_entry(id).is_ok();
            let is_whole = TreeCheck::new(backend, &repository, &has_blob).is_whole(tree)?;

            if is_whole {
                return Ok(repository);
            }
        }
        Err(error) if error.shows_damage() => {}
        Err(error) => return Err(error),
    }

    backend.hide_damaged_index();
    backend.indexed(Repository::to_indexed_checked)
}

impl SnapshotRestorer<'_> {
    fn nodes(&self, tree: Option<TreeId>) -> Result<Vec<Node>> {
        let tree =
            self.repository.get_tree(&tree.ok_or_else(|| {
                WorkerError::Damaged("a directory of the snapshot has no content".to_owned())
            })?);

        self.backend
            .explain("read a directory of the snapshot", tree)
            .map(|tree| tree.nodes)
    }

    /// The depth of the recursion is bounded by that of a path.
    fn node(&mut self, path: Bytes, node: &Node) -> Result<()> {
        let entry = nodes::entry(path.clone(), node);

        match entry.kind {
            FileEntryKind::Directory => {
                if !path.is_empty() {
                    self.push(RestoreItem::Change(FileChange::Directory(path.clone())))?;
                }

                for node in self.nodes(node.subtree)? {
                    self.node(join(&path, node.name().as_bytes())?, &node)?;
                }

                self.push(RestoreItem::Change(FileChange::Complete(entry)))
            }
            FileEntryKind::File => self
                .push(RestoreItem::Entry(entry))
                .and_then(|()| self.content(&path, node)),
            _ => self.push(RestoreItem::Entry(entry)),
        }
    }

    fn content(&mut self, path: &[u8], node: &Node) -> Result<()> {
        let mut offset = 0;

        for id in node.content.iter().flatten() {
            let missing =
                |_| WorkerError::Damaged(format!("the repository lacks a part of {}", quoted(path)));

            let indexed = self.repository.get_index_entry(id).map_err(missing)?;
            let location = indexed.location;
            let length = u64::from(indexed.data_length());

            if holes::is_hole(*id, length) {
                self.link.advance(length);
            } else {
                self.locations.push((
                    *indexed.pack,
                    location.offset..location.offset.saturating_add(location.length),
                ));

                self.batch_bytes += u64::from(location.length);
                self.push(RestoreItem::Blob { id: *id, offset })?;
            }

            offset += length;
        }

        if offset != node.meta.size {
            return Err(WorkerError::Damaged(format!(
                "the content of {} in the snapshot does not have its length",
                quoted(path)
            )));
        }

        self.push(RestoreItem::Close)
    }

    fn push(&mut self, item: RestoreItem) -> Result<()> {
        self.batch.push(item);

        if self.batch.len() >= BATCH_ITEMS_MAX || self.batch_bytes >= BATCH_BYTES_MAX {
            self.flush()
        } else {
            Ok(())
        }
    }

    fn flush(&mut self) -> Result<()> {
        self.prefetch()?;

        std::mem::take(&mut self.batch)
            .into_iter()
            .try_for_each(|item| self.write(item))?;

        self.backend.set_prefetched(HashMap::new());
        self.batch_bytes = 0;
        Ok(())
    }

    fn prefetch(&mut self) -> Result<()> {
        let mut locations = std::mem::take(&mut self.locations);
        locations.sort_unstable_by_key(|(pack, range)| (*pack, range.start));
        let mut gaps = 0;

        let is_near = |(pack, a): &(Id, Range<u32>), (other, b): &(Id, Range<u32>)| {
            let gap = b.start.saturating_sub(a.end);
            let is_near = pack == other && gap <= GAP_BYTES_MAX && gaps + u64::from(gap) <= BATCH_BYTES_MAX;
            gaps += if is_near { gap.into() } else { 0 };
            is_near
        };

        let mut blobs = HashMap::new();

        for run in locations.chunk_by(is_near) {
            let pack = run[0].0;
            let start = run[0].1.start;
            let end = run.iter().map(|(_, range)| range.end).fold(start, u32::max);

            let part = self.backend.part(
                RepositoryFileName {
                    kind: RepositoryFileKind::Pack,
                    id: pack,
                },
                start..end,
            )?;

            for (_, range) in run {
                blobs.insert(
                    (pack, range.start),
                    part.slice((range.start - start) as usize..(range.end - start) as usize),
                );
            }
        }

        self.backend.set_prefetched(blobs);
        Ok(())
    }

    fn write(&mut self, item: RestoreItem) -> Result<()> {
        match item {
            RestoreItem::Change(step) => self.writer.apply(step),
            RestoreItem::Entry(entry) => {
                let key = entry
                    .is_linked()
                    .then_some((entry.stamp.device, entry.stamp.inode));

                let known = key.filter(|key| self.writer.has_link(*key));
                self.is_link = known.is_some();

                match known {
                    Some(key) => {
                        self.link.advance(entry.bytes());
                        self.writer.apply(FileChange::Link(entry.path, key))
                    }
                    None => self.writer.apply(FileChange::Create(entry, key)),
                }
            }
            RestoreItem::Blob { .. } | RestoreItem::Close if self.is_link => Ok(()),
            RestoreItem::Blob { id, offset } => self.blob(id, offset),
            RestoreItem::Close => self.writer.apply(FileChange::Close),
        }
    }

    fn blob(&mut self, id: DataId, offset: u64) -> Result<()> {
        let blob = self.backend.explain(
            "read the snapshot",
            self.repository.cat_blob(BlobType::Data, &id.to_hex()),
        )?;

        if hash(&blob) != *id {
            return Err(WorkerError::Damaged(format!("the blob {id} is damaged")))
                .cannot("read the snapshot");
        }

        let mut start = 0;

        // The empty block at the end writes the last run.
        for (at, block) in (0..)
            .step_by(ZEROS.len())
            .zip(blob.chunks(ZEROS.len()).chain([&[][..]]))
        {
            if block == &ZEROS[..block.len()] {
                let end = blob.len().min(at);

                if start < end {
                    self.writer
                        .apply(FileChange::Data(offset + start as u64, blob.slice(start..end)))?;
                }

                start = at + ZEROS.len();
            }
        }

        self.link.advance(blob.len() as u64);
        Ok(())
    }
}
