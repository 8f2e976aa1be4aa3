//! The objects of a cluster as the decisions read and write them.

use std::collections::BTreeMap;

use api_objects::tree::str_at;
use json_tree::Value;
use raft_store::Key;

pub use crate::inventory::{CLAIMS, VOLUMES};

/// The resource of pods.
pub const PODS: &str = "pods";
/// The resource of nodes.
pub const NODES: &str = "nodes";
pub(super) const CLASSES: &str = "storageclasses.storage.k8s.io";
pub(super) const CONFIG_MAPS: &str = "configmaps";

/// The objects at one revision, each with its resource version.
pub trait ObjectLookup: Send + Sync {
    /// One object. The namespace is empty if the resource has none.
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value>;

    /// The objects of a namespace, or all if it is empty. Those whose JSON does not contain `hint` may be left out.
    fn list(&self, resource: &str, namespace: &str, hint: &str) -> Vec<Value>;
}

/// A fixed set of objects in memory, which decisions read in place of the store.
#[derive(Clone, Debug, Default)]
pub struct InMemoryObjects(pub(super) BTreeMap<Key, Value>);

/// One part of a transaction, which is refused if the object is not as it was read.
#[derive(Clone, Debug)]
pub(super) struct ConditionalWrite {
    pub(super) key: Key,
    /// `None` if the object was absent.
    pub(super) revision: Option<u64>,
    pub(super) change: WriteEffect,
}

#[derive(Clone, Debug)]
pub(super) enum WriteEffect {
    Nothing,
    Put(Value),
    Delete,
}

impl InMemoryObjects {
    /// Adds or replaces an object.
    pub fn insert(&mut self, resource: &str, object: Value) {
        self.0.insert(key(resource, &object), object);
    }
}

impl ObjectLookup for InMemoryObjects {
    fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<Value> {
        self.0.get(&Key::new(resource, namespace, name)).cloned()
    }

    fn list(&self, resource: &str, namespace: &str, _: &str) -> Vec<Value> {
        let is_inside =
            |key: &Key| *key.resource == *resource && (namespace.is_empty() || *key.namespace == *namespace);

        let rest = self.0.range(Key::new(resource, namespace, "")..);

        rest.take_while(|(key, _)| is_inside(key))
            .map(|(_, object)| object.clone())
            .collect()
    }
}

impl ConditionalWrite {
    /// Replaces the version that was read, or creates an object that has no resource version.
    pub(super) fn put(resource: &str, object: Value) -> Self {
        Self {
            key: key(resource, &object),
            revision: revision(&object),
            change: WriteEffect::Put(object),
        }
    }

    pub(super) fn delete(resource: &str, object: &Value) -> Self {
        Self {
            key: key(resource, object),
            revision: revision(object),
            change: WriteEffect::Delete,
        }
    }

    pub(super) fn unchanged(resource: &str, object: &Value) -> Self {
        Self {
            change: WriteEffect::Nothing,
            ..Self::delete(resource, object)
        }
    }

    pub(super) fn absent(key: Key) -> Self {
        Self {
            key,
            revision: None,
            change: WriteEffect::Nothing,
        }
    }
}

fn key(resource: &str, object: &Value) -> Key {
    Key::new(resource, namespace(object), name(object))
}

pub(super) fn revision(object: &Value) -> Option<u64> {
    str_at(object, "metadata.resourceVersion").parse().ok()
}

pub(super) fn name(object: &Value) -> &str {
    str_at(object, "metadata.name")
}

pub(super) fn namespace(object: &Value) -> &str {
    str_at(object, "metadata.namespace")
}

pub(super) fn uid(object: &Value) -> &str {
    str_at(object, "metadata.uid")
}

pub(super) fn is_being_deleted(object: &Value) -> bool {
    !str_at(object, "metadata.deletionTimestamp").is_empty()
}

/// Sets an annotation, or removes it.
pub(super) fn annotate(object: &mut Value, key: &str, value: Option<&str>) {
    let annotations = &mut object["metadata"]["annotations"];

    match value {
        Some(value) => annotations[key] = value.into(),
        None => drop(annotations.as_object_mut().map(|all| all.remove(key))),
    }
}
