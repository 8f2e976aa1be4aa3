//! Finds out whether a snapshot has all its directories, and all the blobs of its files. No file is read.

use std::collections::BTreeMap;

use rustic_core::{DataId, IndexedTree, Repository, TreeId};

use super::backend::RusticBackend;
use crate::failure::Result;

/// Checks the snapshots of one repository. A directory that several of them share is read once.
pub(super) struct TreeCheck<'a, S> {
    backend: &'a RusticBackend,
    repository: &'a Repository<S>,
    has_blob: &'a dyn Fn(&DataId) -> bool,
    checked: BTreeMap<TreeId, bool>,
}

impl<'a, S: IndexedTree> TreeCheck<'a, S> {
    pub fn new(
        backend: &'a RusticBackend,
        repository: &'a Repository<S>,
        has_blob: &'a dyn Fn(&DataId) -> bool,
    ) -> Self {
        Self {
            backend,
            repository,
            has_blob,
            checked: BTreeMap::new(),
        }
    }

    /// Fails only if the destination does not answer. The depth of the recursion is bounded by that of a path.
    pub fn is_whole(&mut self, tree: TreeId) -> Result<bool> {
        if let Some(is_whole) = self.checked.get(&tree) {
            return Ok(*is_whole);
        }

        let is_whole = self.has_all_below(tree)?;
        self.checked.insert(tree, is_whole);
        Ok(is_whole)
    }

    fn has_all_below(&mut self, tree: TreeId) -> Result<bool> {
        let read = self.repository.get_tree(&tree);

        let nodes = match self.backend.explain("read a directory of a snapshot", read) {
            Err(error) if error.shows_damage() => return Ok(false),
            read => read?.nodes,
        };

        for node in nodes {
            if !node.content.iter().flatten().all(self.has_blob) {
                return Ok(false);
            }

            if let Some(below) = node.subtree
                && !self.is_whole(below)?
            {
                return Ok(false);
            }
        }

        Ok(true)
    }
}
