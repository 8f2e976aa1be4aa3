//! The state at one revision: the objects by key, and the indexes over them.
//!
//! A view consists of a few persistent trees. Cloning it increments a few reference counts, so a reader keeps the view
//! it started with while further commands are applied. Only `apply` and [`View::rewound`] modify a view.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};

use crate::entry::{Change, ChangeKind, Entry};
use crate::hash::StateHash;
use crate::history::{Compacted, History};
use crate::order::{
    AttributePosting, AttributeQuery, NamespacedName, OwnerPosting, OwnerQuery, TableRow, is_indexed,
};
use crate::types::{Key, Object, Revision};

/// The state at one revision. Cheap to clone; a clone never changes.
///
/// The trees contain only pointers to entries, in different orders. A key or an index value is stored once, in the
/// object itself.
#[derive(Debug, Clone, Default)]
pub struct View {
    revision: Revision,
    /// The objects of each resource, in (namespace, name) order; resources without objects are absent.
    tables: OrdMap<Arc<str>, OrdSet<TableRow>>,
    /// The number of objects by (namespace, resource); pairs without objects are absent.
    counts: OrdMap<(Arc<str>, Arc<str>), usize>,
    /// One element for each indexed attribute of each object.
    attributes: OrdSet<AttributePosting>,
    /// One element for each owner of each object.
    owners: OrdSet<OwnerPosting>,
    /// The number of encrypted objects by the id of their key; keys without objects are absent.
    sealings: OrdMap<Arc<str>, usize>,
    /// The cost of the objects by resource, and of all; resources without objects are absent.
    sizes: OrdMap<Arc<str>, usize>,
    bytes: usize,
    /// The cost of the objects by namespace; namespaces without objects are absent.
    namespace_sizes: OrdMap<Arc<str>, usize>,
    hash: StateHash,
}

impl View {
    /// The revision of this view.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The order-independent hash of every object in the view.
    pub fn hash(&self) -> StateHash {
        self.hash
    }

    /// The object under a key.
    pub fn get(&self, key: &Key) -> Option<Arc<Entry>> {
        self.entry(key).cloned()
    }

    /// The object under a key, borrowed.
    pub fn entry(&self, key: &Key) -> Option<&Arc<Entry>> {
        self.find(&key.resource, &key.namespace, &key.name)
    }

    /// As [`View::entry`], without the need to construct a [`Key`].
    pub fn find(&self, resource: &str, namespace: &str, name: &str) -> Option<&Arc<Entry>> {
        self.tables.get(resource)?.get(&NamespacedName { namespace, name }).map(|stored| &stored.0)
    }

    /// The objects of a resource, in one namespace or in all, in (namespace, name) order. With `after`, the list starts
    /// behind that (namespace, name). The end is looked up once, so the iteration compares no keys.
    pub fn list<'a>(
        &'a self,
        resource: &str,
        namespace: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let next = namespace.map(|namespace| format!("{namespace}\0"));
        let end = next.as_deref().map(|namespace| NamespacedName { namespace, name: "" });
        let start = start_of(namespace, after);
        // Nothing follows a position behind the end of the namespace.
        let is_empty = matches!((start, end), (Bound::Excluded(start), Some(end)) if start >= end);
        let bounds = (start, end.map_or(Bound::Unbounded, Bound::Excluded));
        let table = self.tables.get(resource).filter(|_| !is_empty);
        table.map(|table| table.range(bounds)).into_iter().flatten().map(|stored| &stored.0)
    }

    /// The number of objects of a resource, in one namespace or in all.
    pub fn count(&self, resource: &str, namespace: Option<&str>) -> usize {
        match namespace {
            None => self.tables.get(resource).map_or(0, OrdSet::len),
            Some(namespace) => {
                let pair = (namespace.into(), resource.into());
                self.counts.get(&pair).copied().unwrap_or(0)
            }
        }
    }

    /// The resources that have objects in a namespace, with the number of these objects.
    pub fn resources_in<'a>(
        &'a self,
        namespace: &str,
    ) -> impl Iterator<Item = (&'a Arc<str>, usize)> + use<'a> {
        let namespace: Arc<str> = namespace.into();
        let start: (Arc<str>, Arc<str>) = (namespace.clone(), "".into());
        self.counts
            .range(start..)
            .take_while(move |((here, _), _)| *here == namespace)
            .map(|((_, resource), count)| (resource, *count))
    }

    /// The objects of a resource whose attribute has a value, in (namespace, name) order. Unless [`is_indexed`] holds, all
    /// objects of the resource are read.
    pub fn by_attribute<'a>(
        &'a self,
        resource: &str,
        name: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let query = AttributeQuery { resource, name, value };
        let mut postings = self.attributes.range((Bound::Included(query), Bound::Unbounded));
        let first = postings.next().filter(|first| first.is(&query));
        let rest = postings.take_while(move |posting| first.is_some_and(|first| posting.same_group(first)));
        let scanned = (!is_indexed(resource, name, value)).then(|| {
            let wanted: (Arc<str>, Arc<str>) = (name.into(), value.into());
            self.list(resource, None, None).filter(move |entry| entry.object.attributes.contains(&wanted))
        });
        first.into_iter().chain(rest).map(AttributePosting::entry).chain(scanned.into_iter().flatten())
    }

    /// The objects of any resource that have an owner with this uid, in key order.
    pub fn by_owner<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let query = OwnerQuery { uid };
        let mut postings = self.owners.range((Bound::Included(query), Bound::Unbounded));
        let first = postings.next().filter(|first| first.is(&query));
        let rest = postings.take_while(move |posting| first.is_some_and(|first| posting.same_group(first)));
        first.into_iter().chain(rest).map(OwnerPosting::entry)
    }

    /// The resources that have objects.
    pub fn resources(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.keys()
    }

    /// The memory that all objects are counted with, see [`crate::Object::cost`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that the objects of a resource are counted with.
    pub fn bytes_of(&self, resource: &str) -> usize {
        self.sizes.get(resource).copied().unwrap_or(0)
    }

    /// The memory that the objects of a namespace are counted with. The empty name stands for those without a namespace.
    pub fn bytes_in(&self, namespace: &str) -> usize {
        self.namespace_sizes.get(namespace).copied().unwrap_or(0)
    }

    /// The keys that encrypt objects, with the number of these objects.
    pub fn sealings(&self) -> impl Iterator<Item = (&Arc<str>, usize)> {
        self.sealings.iter().map(|(id, count)| (id, *count))
    }

    /// Every object, in key order.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.tables.values().flatten().map(|stored| &stored.0)
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.tables.values().map(OrdSet::len).sum()
    }

    /// Whether there is no object.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// The view at an earlier revision: undoes the changes of the history, newest first. A revision inside a
    /// transaction is read as the transaction's last one. The history must reach the revision of this view.
    pub fn rewound(&self, history: &History, at: Revision) -> Result<View, Compacted> {
        debug_assert!(self.revision <= history.newest(), "the history has every change that is to be undone");
        let wanted = history.visible(at)?;
        let mut view = self.clone();
        for change in history.between(wanted, self.revision).rev() {
            view.undo(change);
        }
        view.revision = wanted;
        Ok(view)
    }

    /// A view at another revision in which some keys have another version, or none.
    #[must_use]
    pub fn rewritten(&self, revision: Revision, versions: &BTreeMap<Key, Option<Arc<Entry>>>) -> View {
        let mut view = Self { revision, ..self.clone() };
        for (key, version) in versions {
            view.replace(self.entry(key), version.as_ref());
        }
        view
    }

    /// A view that contains exactly these objects. Used to restore a snapshot.
    pub(crate) fn restored(revision: Revision, entries: impl IntoIterator<Item = Arc<Entry>>) -> Self {
        let mut view = Self { revision, ..Self::default() };
        for entry in entries {
            view.replace(None, Some(&entry));
        }
        view
    }

    /// An object of the same resource that is next to a key. It often comes from the same template.
    pub(crate) fn neighbor(&self, key: &Key) -> Option<&Object> {
        let (table, at) =
            (self.tables.get(&key.resource)?, NamespacedName { namespace: &key.namespace, name: &key.name });
        table.get_prev(&at).or_else(|| table.get_min()).map(|row| &row.0.object)
    }

    /// Sets the revision at which all changes so far are visible.
    pub(crate) fn advance(&mut self, revision: Revision) {
        self.revision = revision;
    }

    /// Applies a change to the objects and indexes.
    pub(crate) fn redo(&mut self, change: &Change) {
        let after = (change.kind != ChangeKind::Deleted).then_some(&change.entry);
        self.replace(change.previous.as_ref(), after);
    }

    fn undo(&mut self, change: &Change) {
        let after = (change.kind != ChangeKind::Deleted).then_some(&change.entry);
        self.replace(after, change.previous.as_ref());
    }

    /// The only function that modifies objects and indexes, so that they always agree.
    fn replace(&mut self, before: Option<&Arc<Entry>>, after: Option<&Arc<Entry>>) {
        debug_assert!(
            before.is_none_or(|entry| self.is_stored_and_indexed(entry)),
            "a version that is replaced is in its table and in all its indexes"
        );
        self.count_bytes(before, after);
        if let Some(entry) = before {
            self.hash.remove(entry.digest());
            self.count_sealing(entry, false);
            if after.is_none() {
                self.forget(entry);
            }
            self.unindex(entry, after);
        }
        if let Some(entry) = after {
            self.hash.add(entry.digest());
            self.count_sealing(entry, true);
            self.store(entry, before.is_none());
            self.index(entry);
        }
    }

    fn is_stored_and_indexed(&self, version: &Entry) -> bool {
        self.entry(&version.object.key).is_some_and(|stored| {
            stored.revision == version.revision
                && AttributePosting::all(stored).all(|posting| self.attributes.contains(&posting))
                && OwnerPosting::all(stored).all(|posting| self.owners.contains(&posting))
        })
    }

    /// Checks that the counts, the indexes and the hash keep nothing of objects that are gone.
    pub(crate) fn check_totals(&self) {
        debug_assert_eq!(
            self.sizes.len(),
            self.tables.len(),
            "exactly the resources with objects have a size"
        );
        debug_assert_eq!(self.counts.is_empty(), self.is_empty(), "exactly the stored objects are counted");
        debug_assert_eq!(self.bytes == 0, self.is_empty(), "every object has a cost");
        if self.is_empty() {
            debug_assert!(self.namespace_sizes.is_empty(), "only namespaces with objects have a size");
            debug_assert!(self.attributes.is_empty(), "the index of attributes has only stored objects");
            debug_assert!(self.owners.is_empty(), "the index of owners has only stored objects");
            debug_assert!(self.sealings.is_empty(), "only stored objects use an encryption key");
            debug_assert_eq!(self.hash, StateHash::default(), "the hash covers only stored objects");
        }
    }

    fn count_bytes(&mut self, before: Option<&Arc<Entry>>, after: Option<&Arc<Entry>>) {
        let [freed, added] = [before, after].map(|entry| entry.map_or(0, |entry| entry.object.cost()));
        let Some(entry) = before.or(after).filter(|_| freed != added) else { return };
        let Key { resource, namespace, .. } = &entry.object.key;
        self.bytes = self.bytes + added - freed;
        for (sizes, name) in [(&mut self.sizes, resource), (&mut self.namespace_sizes, namespace)] {
            match sizes.get(name).copied().unwrap_or(0) + added - freed {
                0 => sizes.remove(name),
                bytes => sizes.insert(name.clone(), bytes),
            };
        }
    }

    fn count_sealing(&mut self, entry: &Entry, new: bool) {
        let Some(id) = &entry.object.sealing else { return };
        let count = self.sealings.get(id).copied().unwrap_or(0);
        match if new { count + 1 } else { count - 1 } {
            0 => self.sealings.remove(id),
            count => self.sealings.insert(id.clone(), count),
        };
    }

    fn store(&mut self, entry: &Arc<Entry>, new: bool) {
        let key = &entry.object.key;
        let before = self.tables.entry(key.resource.clone()).or_default().insert(TableRow(entry.clone()));
        assert_eq!(before.is_none(), new, "a change and the table agree on whether {key} exists");
        if new {
            *self.counts.entry((key.namespace.clone(), key.resource.clone())).or_insert(0) += 1;
        }
    }

    fn forget(&mut self, entry: &Arc<Entry>) {
        let key = &entry.object.key;
        let table = self.tables.get_mut(&key.resource).expect("a stored object has a table");
        table.remove(&NamespacedName { namespace: &key.namespace, name: &key.name });
        if table.is_empty() {
            self.tables.remove(&key.resource);
        }
        let pair = (key.namespace.clone(), key.resource.clone());
        let count = self.counts.get_mut(&pair).expect("a stored object is counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&pair);
        }
    }

    /// Adds the object to the indexes. Elements of an earlier version at the same positions are replaced.
    fn index(&mut self, entry: &Arc<Entry>) {
        for posting in AttributePosting::all(entry) {
            self.attributes.insert(posting);
        }
        for posting in OwnerPosting::all(entry) {
            self.owners.insert(posting);
        }
    }

    /// Removes from the indexes the elements that `after` will not replace.
    fn unindex(&mut self, entry: &Arc<Entry>, after: Option<&Arc<Entry>>) {
        for posting in AttributePosting::all(entry) {
            if after.is_none_or(|after| !after.object.attributes.contains(posting.attribute())) {
                self.attributes.remove(&posting);
            }
        }
        for posting in OwnerPosting::all(entry) {
            if after.is_none_or(|after| !after.object.owners.contains(posting.uid())) {
                self.owners.remove(&posting);
            }
        }
    }
}

/// The start of a list: the beginning of its namespace, or the given position if that is further on.
fn start_of<'a>(namespace: Option<&'a str>, after: Option<(&'a str, &'a str)>) -> Bound<NamespacedName<'a>> {
    let first = namespace.map(|namespace| NamespacedName { namespace, name: "" });
    let after = after.map(|(namespace, name)| NamespacedName { namespace, name });
    match (first, after) {
        (None, None) => Bound::Unbounded,
        (Some(first), None) => Bound::Included(first),
        (Some(first), Some(after)) if after < first => Bound::Included(first),
        (_, Some(after)) => Bound::Excluded(after),
    }
}
