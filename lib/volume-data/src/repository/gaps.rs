//! Parts of files that rustic is not given, and that are inserted into its snapshot afterwards. There are two kinds.
//!
//! - Holes. The format has none, and rustic would hash terabytes of zeros. They become blobs of zeros, whose ids are known.
//! - The content [`EMPTY_DIRECTORY`]. rustic confuses a blob of a file with a blob of a directory if both have the same bytes,
//!   and then stores or keeps only one. Such a file is cut in two.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, Read as _};
use std::sync::OnceLock;

use aws_lc_rs::digest::{Context, SHA256};
use rustic_core::repofile::{BlobType, Node, SnapshotFile};
use rustic_core::{DataId, Id, IndexedIdsStatus, Repository, TreeId};

use super::BLOB_BYTES;
use super::backend::RusticBackend;
use super::packs::Packer;
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::requests::hash;

/// The blob of a directory without entries. An application may well have a file with this content.
pub(super) const EMPTY_DIRECTORY: &[u8] = b"{\"nodes\":[]}\n";
/// A blob of zeros is as long as 1, 2, 4 … 64 usual blobs. Larger ones would shorten the lists of blobs, but restic and a
/// verification hold a whole blob in memory.
const ZERO_SIZES: usize = 7;
/// The limit for the holes of a volume. Their ids then take 70 MB in the lists of its directories.
pub(super) const HOLE_BYTES_MAX: u64 = 64 << 40;

/// What a file in the snapshot lacks.
pub(super) enum GapKind {
    /// For each hole, the number of stored blobs before it and its length in usual blobs.
    Holes(Vec<(usize, u64)>),
    /// Its whole content, which is [`EMPTY_DIRECTORY`].
    Content,
}

/// The files with gaps, by the components of their paths.
pub(super) type IncompleteFiles = BTreeMap<Vec<OsString>, GapKind>;

struct GapFiller<'a> {
    backend: &'a RusticBackend,
    repository: &'a Repository<IndexedIdsStatus>,
    packs: Packer<'a>,
    files: IncompleteFiles,
    /// The length of what was inserted.
    bytes: u64,
}

/// Completes a snapshot. The repository must have been indexed after rustic wrote it.
pub(super) fn fill(
    backend: &RusticBackend,
    repository: &Repository<IndexedIdsStatus>,
    snapshot: &mut SnapshotFile,
    files: IncompleteFiles,
) -> Result<()> {
    let packs = Packer::new(backend, &repository.key());

    let mut filler = GapFiller {
        backend,
        repository,
        packs,
        files,
        bytes: 0,
    };

    snapshot.tree = filler.directory(snapshot.tree, &mut Vec::new())?;

    if !filler.files.is_empty() {
        return Err(WorkerError::Incomplete);
    }

    snapshot
        .summary
        .iter_mut()
        .for_each(|summary| summary.total_bytes_processed += filler.bytes);

    filler.packs.finish()
}

/// Whether a blob has only zeros and need not be read.
pub(super) fn is_hole(id: DataId, length: u64) -> bool {
    (0..ZERO_SIZES).any(|size| (BLOB_BYTES << size) as u64 == length && zeros(size) == *id)
}

/// The id of a blob of zeros.
fn zeros(size: usize) -> Id {
    static IDS: [OnceLock<Id>; ZERO_SIZES] = [const { OnceLock::new() }; ZERO_SIZES];

    *IDS[size].get_or_init(|| {
        let mut digest = Context::new(&SHA256);
        let blob = vec![0; BLOB_BYTES];
        (0..1 << size).for_each(|_| digest.update(&blob));
        Id::new(digest.finish().as_ref().try_into().expect("SHA-256 has 32 bytes"))
    })
}

impl GapFiller<'_> {
    /// Returns the id of the completed directory. The depth of the recursion is bounded by that of a path.
    fn directory(&mut self, id: TreeId, path: &mut Vec<OsString>) -> Result<TreeId> {
        let mut tree = self
            .backend
            .explain("read a directory of the backup", self.repository.get_tree(&id))?;

        for node in &mut tree.nodes {
            path.push(node.name().into_owned());

            let has_gaps_below = self
                .files
                .range(path.clone()..)
                .next()
                .is_some_and(|(file, _)| file.starts_with(path));

            if let Some(gaps) = self.files.remove(path) {
                node.content = Some(self.content(node, gaps)?);
            } else if let Some(below) = node.subtree.filter(|_| has_gaps_below) {
                node.subtree = Some(self.directory(below, path)?);
            }

            path.pop();
        }

        let (blob, id) = tree.serialize().cannot("encode a directory")?;

        self.packs
            .add(BlobType::Tree, (*id, blob.len()), &blob[..])
            .map(|()| id)
    }

    fn content(&mut self, node: &Node, gaps: GapKind) -> Result<Vec<DataId>> {
        let mut stored = node.content.iter().flatten();
        let mut content = Vec::new();
        let mut taken = 0;

        match gaps {
            GapKind::Holes(holes) => {
                // With blobs of another size than ours, the holes would end up in the wrong places.
                let blobs =
                    holes.iter().map(|(_, length)| length).sum::<u64>() + stored.clone().count() as u64;

                if blobs != node.meta.size.div_ceil(BLOB_BYTES as u64) {
                    return Err(WorkerError::Incomplete);
                }

                for (blobs_before, length) in holes {
                    content.extend(stored.by_ref().take(blobs_before - taken));
                    taken = blobs_before;
                    self.hole(length, &mut content)?;
                }
            }
            GapKind::Content => {
                for half in EMPTY_DIRECTORY.chunks(EMPTY_DIRECTORY.len() / 2 + 1) {
                    self.packs.add(BlobType::Data, (hash(half), half.len()), half)?;
                    self.bytes += half.len() as u64;
                    content.push(hash(half).into());
                }
            }
        }

        content.extend(stored);
        Ok(content)
    }

    fn hole(&mut self, mut length: u64, content: &mut Vec<DataId>) -> Result<()> {
        for size in (0..ZERO_SIZES).rev() {
            let count = length >> size;
            let bytes = BLOB_BYTES << size;

            if count > 0 {
                self.packs.add(
                    BlobType::Data,
                    (zeros(size), bytes),
                    io::repeat(0).take(bytes as u64),
                )?;

                content.extend((0..count).map(|_| DataId::from(zeros(size))));
                self.bytes += count * bytes as u64;
                length -= count << size;
            }
        }

        Ok(())
    }
}
