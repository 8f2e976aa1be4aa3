//! The index of a view: the keys of its objects by the value of an attribute, and by owner.
//!
//! An element names a key and no version, so a write changes the index only if an indexed value changes. It has only a hash of the
//! value: the reader checks each object that it finds. The index is no part of the replicated state.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::hash::mix;
use crate::tree::BTree;
use crate::types::{Key, StoredObject, is_same};

/// Ordered by hash and key.
#[derive(Debug, Clone, Default)]
pub(crate) struct ViewIndex(BTree<Posting>);

#[derive(Debug, Clone)]
struct Posting {
    hash: u64,
    key: Arc<Key>,
}

/// Whether the objects with a value of an attribute are found without reading all of their resource.
///
/// Pods and events are most of the objects and have about ten attributes, most of which are the same for nearly all of them.
pub fn is_indexed(resource: &str, name: &str, value: &str) -> bool {
    match resource {
        _ if value.is_empty() => false,
        "pods" => {
            matches!(
                name,
                "spec.nodeName" | "status.phase" | "status.podIP" | "status.nominatedNodeName"
            )
        }
        "events" => matches!(name, "involvedObject.name" | "involvedObject.uid") || value == "Warning",
        _ => true,
    }
}

pub(crate) fn attribute_hash(resource: &str, name: &str, value: &str) -> u64 {
    mix(mix(mix(0, resource), name), value)
}

pub(crate) fn owner_hash(uid: &str) -> u64 {
    mix(1, uid)
}

impl ViewIndex {
    /// The index of objects that are in key order.
    pub(crate) fn of<'a>(objects: impl Iterator<Item = &'a StoredObject>) -> Self {
        let mut postings = Vec::new();

        for object in objects {
            let mut key = None;

            postings.extend(
                hashes(object)
                    .into_iter()
                    .map(|hash| Posting::new(hash, object, &mut key)),
            );
        }

        // The sort is stable, so it need not compare the keys.
        postings.sort_by_key(|posting| posting.hash);
        Self(BTree::from_sorted(postings))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys with a hash, in order, after those for which `is_before` holds.
    pub(crate) fn keys<'a>(
        &'a self,
        hash: u64,
        is_before: &dyn Fn(&Key) -> bool,
    ) -> impl Iterator<Item = &'a Key> + use<'a> {
        let postings = self
            .0
            .iter_from(|own| own.hash < hash || (own.hash == hash && is_before(&own.key)));

        postings
            .take_while(move |posting| posting.hash == hash)
            .map(|posting| &*posting.key)
    }

    pub(crate) fn contains(&self, object: &StoredObject) -> bool {
        hashes(object)
            .into_iter()
            .all(|hash| self.0.get(|own| own.order(hash, &object.key)).is_some())
    }

    /// Asserts that this is the index of exactly these objects, which are in key order.
    pub(crate) fn check<'a>(&self, objects: impl Iterator<Item = &'a StoredObject>) {
        let rebuilt = Self::of(objects);
        assert_eq!(
            self.0.len(),
            rebuilt.0.len(),
            "the index has one posting for each indexed value"
        );

        for (found, expected) in self.0.iter().zip(rebuilt.0.iter()) {
            assert_eq!(
                found.hash, expected.hash,
                "the index has the values of the objects"
            );
            assert_eq!(
                found.key, expected.key,
                "a posting names the object that has its value"
            );
        }
    }

    /// Follows a change from one version of an object to another.
    pub(crate) fn replace(&mut self, before: Option<&StoredObject>, after: Option<&StoredObject>) {
        let Some(object) = after.or(before) else { return };

        if before
            .zip(after)
            .is_some_and(|(before, after)| has_same_values(before, after))
        {
            return;
        }

        let [old, new] = [before, after].map(|version| version.map(hashes).unwrap_or_default());
        let mut key = None;

        for hash in old.iter().filter(|hash| new.binary_search(hash).is_err()) {
            self.0.remove(|own| own.order(*hash, &object.key));
        }

        for hash in new.iter().filter(|hash| old.binary_search(hash).is_err()) {
            self.0.insert(
                |own| own.order(*hash, &object.key),
                Posting::new(*hash, object, &mut key),
            );
        }
    }
}

impl Posting {
    /// The postings that are made together share their `key`.
    fn new(hash: u64, object: &StoredObject, key: &mut Option<Arc<Key>>) -> Self {
        Self {
            hash,
            key: key.get_or_insert_with(|| Arc::new(object.key.clone())).clone(),
        }
    }

    fn order(&self, hash: u64, key: &Key) -> Ordering {
        let part = |own: &Arc<str>, other| {
            if Arc::ptr_eq(own, other) {
                Ordering::Equal
            } else {
                own.cmp(other)
            }
        };

        self.hash.cmp(&hash).then_with(|| {
            part(&self.key.resource, &key.resource)
                .then_with(|| part(&self.key.namespace, &key.namespace))
                .then_with(|| part(&self.key.name, &key.name))
        })
    }
}

/// Ascending and distinct.
fn hashes(object: &StoredObject) -> Vec<u64> {
    let resource = &*object.key.resource;

    let indexed = object
        .attributes
        .iter()
        .filter(|(name, value)| is_indexed(resource, name, value));

    let attributes = indexed.map(|(name, value)| attribute_hash(resource, name, value));

    let mut hashes: Vec<_> = attributes
        .chain(object.owners.iter().map(|uid| owner_hash(uid)))
        .collect();

    hashes.sort_unstable();
    hashes.dedup();
    hashes
}

fn has_same_values(one: &StoredObject, other: &StoredObject) -> bool {
    (one.attributes.len(), one.owners.len()) == (other.attributes.len(), other.owners.len())
        && one
            .owners
            .iter()
            .zip(&other.owners)
            .all(|(one, other)| is_same(one, other))
        && (one.attributes.iter().zip(&other.attributes))
            .all(|(one, other)| is_same(&one.0, &other.0) && is_same(&one.1, &other.1))
}
