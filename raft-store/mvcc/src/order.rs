//! The elements of a view's trees, their order, and the keys with which the trees are searched.
//!
//! An element is a pointer to an entry, and its sort key is read from the object. An index therefore costs sixteen
//! bytes per element, whether many objects share a value or none do. Four of them are a hash of the value, which decides most
//! comparisons without reading the object. The order of the values is visible nowhere.

use std::cmp::Ordering;
use std::sync::Arc;

use equivalent::{Comparable, Equivalent};

use crate::entry::Entry;
use crate::types::Key;

/// An object in the table of its resource, ordered by (namespace, name).
#[derive(Debug, Clone)]
pub(crate) struct TableRow(pub(crate) Arc<Entry>);

/// A position in the table of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct NamespacedName<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) name: &'a str,
}

/// One attribute of an object, ordered by (hash, resource, attribute, value, namespace, name).
#[derive(Debug, Clone)]
pub(crate) struct AttributePosting {
    entry: Arc<Entry>,
    /// Index into the object's attributes.
    position: u32,
    hash: u32,
}

/// The first position of the objects that have the same attribute value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AttributeQuery<'a> {
    pub(crate) resource: &'a str,
    pub(crate) name: &'a str,
    pub(crate) value: &'a str,
}

/// One owner of an object, ordered by (hash, owner, key).
#[derive(Debug, Clone)]
pub(crate) struct OwnerPosting {
    entry: Arc<Entry>,
    /// Index into the object's owners.
    position: u32,
    hash: u32,
}

/// The first position of the objects that have the same owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnerQuery<'a> {
    pub(crate) uid: &'a str,
}

/// Whether the objects with a value of an attribute are found without reading all of their resource.
///
/// Each element of the index is rewritten with each version of its object. Pods and events are most of the writes and have about
/// ten attributes, most of which are the same for nearly all of them. The index is no part of the replicated state, so members
/// need not agree on this.
pub fn is_indexed(resource: &str, name: &str, value: &str) -> bool {
    match resource {
        _ if value.is_empty() => false,
        "pods" => {
            matches!(name, "spec.nodeName" | "status.phase" | "status.podIP" | "status.nominatedNodeName")
        }
        "events" => matches!(name, "involvedObject.name" | "involvedObject.uid") || value == "Warning",
        _ => true,
    }
}

impl TableRow {
    fn namespaced_name(&self) -> NamespacedName<'_> {
        namespaced_name(&self.0)
    }
}

impl AttributePosting {
    pub(crate) fn all(entry: &Arc<Entry>) -> impl Iterator<Item = Self> {
        let all = (0..).zip(&entry.object.attributes);
        let indexed = all.filter(|(_, (name, value))| is_indexed(&entry.object.key.resource, name, value));
        indexed.map(|(position, (_, value))| Self { entry: entry.clone(), position, hash: hash(value) })
    }

    pub(crate) fn entry(&self) -> &Arc<Entry> {
        &self.entry
    }

    pub(crate) fn attribute(&self) -> &(Arc<str>, Arc<str>) {
        &self.entry.object.attributes[self.position as usize]
    }

    pub(crate) fn is(&self, query: &AttributeQuery<'_>) -> bool {
        self.group() == *query
    }

    pub(crate) fn same_group(&self, other: &Self) -> bool {
        self.group() == other.group()
    }

    fn group(&self) -> AttributeQuery<'_> {
        let (name, value) = self.attribute();
        AttributeQuery { resource: &self.entry.object.key.resource, name, value }
    }
}

impl OwnerPosting {
    pub(crate) fn all(entry: &Arc<Entry>) -> impl Iterator<Item = Self> {
        (0..).zip(&entry.object.owners).map(|(position, uid)| Self {
            entry: entry.clone(),
            position,
            hash: hash(uid),
        })
    }

    pub(crate) fn entry(&self) -> &Arc<Entry> {
        &self.entry
    }

    pub(crate) fn uid(&self) -> &Arc<str> {
        &self.entry.object.owners[self.position as usize]
    }

    pub(crate) fn is(&self, query: &OwnerQuery<'_>) -> bool {
        **self.uid() == *query.uid
    }

    pub(crate) fn same_group(&self, other: &Self) -> bool {
        self.uid() == other.uid()
    }

    fn order(&self) -> (&Arc<str>, &Key) {
        (self.uid(), &self.entry.object.key)
    }
}

/// FNV-1a of the end of a value. A collision only costs a comparison of the values.
pub(crate) fn hash(value: &str) -> u32 {
    value
        .bytes()
        .rev()
        .take(24)
        .fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

fn namespaced_name(entry: &Entry) -> NamespacedName<'_> {
    NamespacedName { namespace: &entry.object.key.namespace, name: &entry.object.key.name }
}

impl Ord for TableRow {
    fn cmp(&self, other: &Self) -> Ordering {
        self.namespaced_name().cmp(&other.namespaced_name())
    }
}

impl Ord for AttributePosting {
    fn cmp(&self, other: &Self) -> Ordering {
        self.hash
            .cmp(&other.hash)
            .then_with(|| self.group().cmp(&other.group()))
            .then_with(|| namespaced_name(&self.entry).cmp(&namespaced_name(&other.entry)))
    }
}

impl Ord for OwnerPosting {
    fn cmp(&self, other: &Self) -> Ordering {
        self.hash.cmp(&other.hash).then_with(|| self.order().cmp(&other.order()))
    }
}

/// Derives the other comparison traits from `Ord`.
macro_rules! ordered {
    ($($element:ty),*) => {$(
        impl PartialOrd for $element {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl PartialEq for $element {
            fn eq(&self, other: &Self) -> bool {
                self.cmp(other) == Ordering::Equal
            }
        }

        impl Eq for $element {}
    )*};
}

ordered!(TableRow, AttributePosting, OwnerPosting);

impl Equivalent<TableRow> for NamespacedName<'_> {
    fn equivalent(&self, row: &TableRow) -> bool {
        *self == row.namespaced_name()
    }
}

impl Comparable<TableRow> for NamespacedName<'_> {
    fn compare(&self, row: &TableRow) -> Ordering {
        self.cmp(&row.namespaced_name())
    }
}

impl Equivalent<AttributePosting> for AttributeQuery<'_> {
    fn equivalent(&self, posting: &AttributePosting) -> bool {
        self.compare(posting) == Ordering::Equal
    }
}

impl Comparable<AttributePosting> for AttributeQuery<'_> {
    /// A group begins before its first element.
    fn compare(&self, posting: &AttributePosting) -> Ordering {
        hash(self.value).cmp(&posting.hash).then_with(|| self.cmp(&posting.group())).then(Ordering::Less)
    }
}

impl Equivalent<OwnerPosting> for OwnerQuery<'_> {
    fn equivalent(&self, posting: &OwnerPosting) -> bool {
        self.compare(posting) == Ordering::Equal
    }
}

impl Comparable<OwnerPosting> for OwnerQuery<'_> {
    /// A group begins before its first element.
    fn compare(&self, posting: &OwnerPosting) -> Ordering {
        hash(self.uid).cmp(&posting.hash).then_with(|| (*self.uid).cmp(posting.uid())).then(Ordering::Less)
    }
}
