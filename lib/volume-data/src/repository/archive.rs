//! Stores the files and directories of one view. A file is read only if the parent, which is the backup or the pass before, does
//! not have it as it is now.
//!
//! rustic's own archiver hands each file through seven threads, which takes longer than all work on a small one. It also hashes
//! holes, and silently leaves out what it cannot read.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::sync::Arc;

use jiff::Timestamp;
use rustic_core::repofile::{BlobType, Node, SnapshotSummary, Tree};
use rustic_core::{DataId, Id, IndexedFullStatus, Repository, TreeId};

use super::backend::RusticBackend;
use super::file_parts::{FilePart, FileParts};
use super::packs::Packer;
use super::{TOP, holes, nodes};
use crate::failure::{ErrorContext as _, Result, WorkerError};
use crate::instant::{ContentState, FileListing, ListedFile};
use crate::link::WorkerPipes;
use crate::requests::hash;
use crate::tree::{FileEntry, FileEntryKind, SpillLogReader};

/// The blob of a directory without entries. An application may well have a file with this content. A prune of rustic confuses the
/// blob of a file with that of a directory if both have the same bytes, and keeps only one. So such a file is cut in two.
pub(super) const EMPTY_DIRECTORY: &[u8] = b"{\"nodes\":[]}\n";

/// The result of a pass. All its blobs are in the repository and its index.
pub(super) struct ArchivedView {
    pub tree: TreeId,
    pub summary: SnapshotSummary,
}

struct ViewArchiver<'a> {
    link: &'a WorkerPipes,
    backend: &'a RusticBackend,
    repository: Repository<IndexedFullStatus>,
    view: &'a FileListing,
    records: SpillLogReader<ListedFile>,
    packer: Packer,
    summary: SnapshotSummary,
}

/// A file that cannot be read is left out, and reported to the view.
pub(super) fn archive(
    link: &WorkerPipes,
    backend: &Arc<RusticBackend>,
    view: &FileListing,
    parent: Option<TreeId>,
) -> Result<ArchivedView> {
    let mut archiver = ViewArchiver {
        link,
        backend,
        repository: backend.indexed(Repository::to_indexed)?,
        view,
        records: view.records.records(),
        packer: Packer::new(backend)?,
        summary: SnapshotSummary::default(),
    };

    let tree = archiver.store_directory(None, parent)?;
    archiver.packer.finish()?;
    Ok(ArchivedView {
        tree,
        summary: archiver.summary,
    })
}

impl ViewArchiver<'_> {
    /// Stores the next records, as long as they are below `directory`. `None` is the root of the snapshot, which contains the top
    /// directory. The depth of the recursion is bounded by that of a path.
    fn store_directory(&mut self, directory: Option<&FileEntry>, parent: Option<TreeId>) -> Result<TreeId> {
        let earlier = match parent {
            Some(id) => self.read_tree(id)?,
            None => None,
        };

        // The nodes of a tree have the order of a walk.
        let mut earlier_nodes = earlier.iter().flat_map(|tree| &tree.nodes).peekable();
        let is_below = |record: &ListedFile| directory.is_none_or(|entry| entry.contains(&record.entry.path));
        let mut tree = Tree::default();

        while let Some(record) = self.records.take_if(is_below)? {
            let name = name_of(&record.entry);
            while earlier_nodes.next_if(|node| *node.name() < *name).is_some() {}
            let earlier_node = earlier_nodes.next_if(|node| node.name() == name);
            tree.nodes.extend(self.store_entry(&record, earlier_node)?);
        }

        match parent {
            Some(id) if earlier.is_some_and(|earlier| earlier.nodes == tree.nodes) => Ok(id),
            _ => self.store_tree(&tree),
        }
    }

    /// `None` for a file that this pass leaves out.
    fn store_entry(&mut self, record: &ListedFile, earlier: Option<&Node>) -> Result<Option<Node>> {
        if self.link.is_broken() {
            return Err(WorkerError::Closed);
        }

        let mut node = nodes::node(name_of(&record.entry), &record.entry)?;

        if record.entry.is_directory() {
            let parent = earlier.and_then(|earlier| earlier.subtree);
            node.subtree = Some(self.store_directory(Some(&record.entry), parent)?);
            return Ok(Some(node));
        }

        if record.entry.kind == FileEntryKind::File {
            node.content = match record.content {
                // The pause captures it anyway.
                ContentState::Hot => None,
                ContentState::Captured(_) => {
                    // A mapped page of the file may still be dirty, and so change without a new ctime. With this value, the next
                    // backup does not find the file in its parent.
                    node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
                    self.store_file(record)?
                }
                ContentState::Same | ContentState::New => match self.unchanged_content(&node, earlier) {
                    Some(content) => {
                        self.advance(record, record.data_bytes);
                        Some(content.to_vec())
                    }
                    None => self.store_file(record)?,
                },
            };

            if node.content.is_none() {
                return Ok(None);
            }
        }

        self.summary.total_files_processed += 1;
        self.summary.total_bytes_processed += node.meta.size;
        Ok(Some(node))
    }

    /// The blobs of the earlier node, if that is the same file and the repository still has them all. Without the inode, two
    /// exchanged directories could pass as unchanged.
    fn unchanged_content<'n>(&self, node: &Node, earlier: Option<&'n Node>) -> Option<&'n [DataId]> {
        let earlier = earlier?;
        let content = earlier.content.as_deref()?;
        let stamp = |Node { meta, .. }: &Node| (meta.inode, meta.size, meta.mtime, meta.ctime);
        let is_same = earlier.is_file() && stamp(earlier) == stamp(node);
        (is_same && content.iter().all(|id| self.has_data(*id))).then_some(content)
    }

    /// Returns the blobs of a file; `None` if it cannot be read as it was listed.
    fn store_file(&mut self, record: &ListedFile) -> Result<Option<Vec<DataId>>> {
        let mut content = Vec::new();

        if record.entry.bytes() == 0 {
            return Ok(Some(content));
        }

        let view = self.view;
        let miss = |error: &std::io::Error| view.miss(record, error);

        let Ok(mut parts) = FileParts::open(view, record).inspect_err(miss) else {
            return Ok(None);
        };

        while let Ok(part) = parts.read().inspect_err(miss) {
            match part {
                None => return Ok(Some(content)),
                Some(FilePart::Hole(length)) => self.store_hole(length, &mut content)?,
                Some(FilePart::Data(blob)) => {
                    self.advance(record, record.data_bytes.min(blob.len() as u64));
                    self.store_data(blob, &mut content)?;
                }
            }
        }

        Ok(None)
    }

    fn store_data(&mut self, mut blob: Vec<u8>, content: &mut Vec<DataId>) -> Result<()> {
        if blob == EMPTY_DIRECTORY {
            let second_half = blob.split_off(blob.len() / 2 + 1);
            self.store_data(blob, content)?;
            return self.store_data(second_half, content);
        }

        let id = hash(&blob);
        content.push(id.into());
        self.add_if_missing(id, || blob)
    }

    fn store_hole(&mut self, length: usize, content: &mut Vec<DataId>) -> Result<()> {
        for zeros in holes::blobs_of_hole(length) {
            content.extend(std::iter::repeat_n(DataId::from(zeros.id), zeros.count));
            self.add_if_missing(zeros.id, || vec![0; zeros.bytes])?;
        }

        Ok(())
    }

    fn add_if_missing(&mut self, id: Id, blob: impl FnOnce() -> Vec<u8>) -> Result<()> {
        if self.has_data(id.into()) {
            return Ok(());
        }

        self.packer.add(BlobType::Data, id, blob)
    }

    fn store_tree(&mut self, tree: &Tree) -> Result<TreeId> {
        let (blob, id) = tree.serialize().cannot("encode a directory")?;

        if self.repository.get_index_entry(&id).is_err() {
            self.packer.add(BlobType::Tree, *id, || blob)?;
        } else if self.read_tree(id)?.is_none() {
            // The index still names a directory whose pack is damaged, if that has the right size. A second copy would not help,
            // because a reader may take either.
            return Err(WorkerError::Damaged(
                "the backup needs a damaged file of the destination; run `kontiki backup verify`, and the next backup replaces it"
                    .to_owned(),
            ));
        }

        Ok(id)
    }

    /// `None` if the repository has lost the directory.
    fn read_tree(&self, id: TreeId) -> Result<Option<Tree>> {
        let read = self.repository.get_tree(&id);

        match self.backend.explain("read a directory of a snapshot", read) {
            Err(error) if error.shows_damage() => Ok(None),
            read => read.map(Some),
        }
    }

    fn has_data(&self, id: DataId) -> bool {
        self.repository.get_index_entry(&id).is_ok()
    }

    /// The progress counts only what the view calls due.
    fn advance(&self, record: &ListedFile, bytes: u64) {
        if record.content != ContentState::Same {
            self.link.advance(bytes);
        }
    }
}

fn name_of(entry: &FileEntry) -> &OsStr {
    Path::new(OsStr::from_bytes(&entry.path))
        .file_name()
        .unwrap_or(OsStr::new(TOP))
}
