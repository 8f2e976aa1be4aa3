//! A view with the whole object as a JSON tree, for kinds of which controllers read any field or update the
//! whole object.

use std::ops::Deref;

use controller_runtime::{ObjectMetadata, ObjectView};
use json_tree::Value;
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer};

/// A view and the tree of the object.
#[derive(Debug, Clone)]
pub(crate) struct WithTree<T> {
    /// The whole object without `managedFields`.
    pub(crate) tree: Value,
    view: T,
}

impl<T> WithTree<T> {
    pub(crate) fn new(tree: Value, view: T) -> Self {
        WithTree { tree, view }
    }
}

impl<T> Deref for WithTree<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.view
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for WithTree<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut tree = Value::deserialize(deserializer)?;

        // They are half of many objects. An update without them does not change them.
        if let Some(metadata) = tree.get_mut("metadata").and_then(Value::as_object_mut) {
            metadata.remove("managedFields");
        }

        let view = T::deserialize(&tree).map_err(D::Error::custom)?;
        Ok(WithTree { tree, view })
    }
}

impl<T: ObjectView> ObjectView for WithTree<T> {
    fn metadata(&self) -> &ObjectMetadata {
        self.view.metadata()
    }

    fn groups(&self) -> Vec<String> {
        self.view.groups()
    }

    fn required_labels(&self) -> Option<&controller_runtime::Labels> {
        self.view.required_labels()
    }
}
