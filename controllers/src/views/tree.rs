//! An object as a JSON tree, which a cache finds by groups that are computed from the tree.

use std::marker::PhantomData;
use std::ops::Deref;

use json_tree::Value;
use runtime::{Metadata, View};
use serde::{Deserialize, Deserializer};

use super::{Named, WithTree};

/// Computes the groups of an object.
pub(crate) trait Index: Send + Sync + 'static {
    fn groups(tree: &Value) -> Vec<String>;
}

pub(crate) struct Indexed<I>(WithTree<Named>, PhantomData<I>);

impl<I> Deref for Indexed<I> {
    type Target = WithTree<Named>;

    fn deref(&self) -> &WithTree<Named> {
        &self.0
    }
}

impl<'de, I> Deserialize<'de> for Indexed<I> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        WithTree::deserialize(deserializer).map(|whole| Indexed(whole, PhantomData))
    }
}

impl<I: Index> View for Indexed<I> {
    fn metadata(&self) -> &Metadata {
        &self.0.metadata
    }

    fn groups(&self) -> Vec<String> {
        I::groups(&self.0.tree)
    }
}
