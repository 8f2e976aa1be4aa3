//! An object as a JSON tree, which a cache finds by groups that are computed from the tree.

use std::marker::PhantomData;
use std::ops::Deref;

use controller_runtime::{ObjectMetadata, ObjectView};
use json_tree::Value;
use serde::{Deserialize, Deserializer};

use super::{MetadataOnly, WithTree};

/// Computes the groups of an object.
pub(crate) trait TreeIndexer: Send + Sync + 'static {
    fn groups(tree: &Value) -> Vec<String>;
}

pub(crate) struct IndexedTree<I>(WithTree<MetadataOnly>, PhantomData<I>);

impl<I> Deref for IndexedTree<I> {
    type Target = WithTree<MetadataOnly>;

    fn deref(&self) -> &WithTree<MetadataOnly> {
        &self.0
    }
}

impl<'de, I> Deserialize<'de> for IndexedTree<I> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        WithTree::deserialize(deserializer).map(|whole| IndexedTree(whole, PhantomData))
    }
}

impl<I: TreeIndexer> ObjectView for IndexedTree<I> {
    fn metadata(&self) -> &ObjectMetadata {
        &self.0.metadata
    }

    fn groups(&self) -> Vec<String> {
        I::groups(&self.0.tree)
    }
}
