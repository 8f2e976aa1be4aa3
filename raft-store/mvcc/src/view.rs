//! The state at one revision: the objects by key, and the indexes over them.
//!
//! A view consists of a few persistent trees. Cloning it increments a few reference counts, so a reader keeps the view
//! it started with while further commands are applied. Only `apply` and [`View::rewound`] modify a view.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use crate::entry::{Change, ChangeKind, Entry};
use crate::hash::{HashForm, StateHash};
use crate::history::{Compacted, RecentHistory};
use crate::index::{ViewIndex, attribute_hash, is_indexed, owner_hash};
use crate::table::{ResourceTable, compare};
use crate::tree::BTree;
use crate::types::{Key, Revision};

/// The state at one revision. Cheap to clone; a clone never changes.
#[derive(Debug, Clone, Default)]
pub struct View {
    revision: Revision,
    /// Resources without objects are absent.
    tables: BTree<ResourceTable>,
    index: ViewIndex,
    /// The number of encrypted objects by the id of their key.
    sealings: NamedTotals,
    /// The cost of all objects, and of those of each namespace.
    bytes: usize,
    namespace_sizes: NamedTotals,
    /// It is kept at every feature level, so that raising the level reads no object.
    xxh3: StateHash,
    /// Present while the hash has this form.
    sha256: Option<StateHash>,
}

/// Numbers by name. Zeros are absent.
#[derive(Debug, Clone, Default)]
struct NamedTotals(BTree<(Arc<str>, usize)>);

impl View {
    /// The revision of this view.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The order-independent hash of every object in the view.
    pub fn hash(&self) -> StateHash {
        self.sha256.unwrap_or(self.xxh3)
    }

    /// The hash in each form in which it is known without reading the objects.
    pub fn hashes(&self) -> impl Iterator<Item = StateHash> + use<> {
        self.sha256.into_iter().chain([self.xxh3])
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
        self.table(resource)?.search(namespace, name)?.ok()
    }

    /// The objects of a resource, in one namespace or in all, in (namespace, name) order. With `after`, the list starts
    /// behind that (namespace, name). The iteration compares no keys.
    pub fn list<'a>(
        &'a self,
        resource: &str,
        namespace: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        self.table(resource)
            .map(|table| table.list(namespace, after))
            .into_iter()
            .flatten()
    }

    /// The number of objects of a resource, in one namespace or in all.
    pub fn count(&self, resource: &str, namespace: Option<&str>) -> usize {
        self.table(resource).map_or(0, |table| {
            namespace.map_or(table.len, |namespace| table.count(namespace))
        })
    }

    /// The objects of a resource whose attribute has a value, in (namespace, name) order. Unless [`is_indexed`] holds, all
    /// objects of the resource are read.
    pub fn by_attribute<'a>(
        &'a self,
        resource: &str,
        name: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        self.by_attribute_in(resource, None, name, value)
    }

    /// As [`View::by_attribute`], in one namespace or in all.
    pub fn by_attribute_in<'a>(
        &'a self,
        resource: &str,
        namespace: Option<&str>,
        name: &str,
        value: &str,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let found = self.table(resource).map(|table| {
            let listed = (!is_indexed(resource, name, value)).then(|| table.list(namespace, None));

            let indexed = listed.is_none().then(|| {
                let start = (resource, namespace.unwrap_or_default());
                let is_before = |key: &Key| (&*key.resource, &*key.namespace) < start;
                let only: Option<Box<str>> = namespace.map(Box::from);
                let keys = self.index.keys(attribute_hash(resource, name, value), &is_before);

                let keys = keys.take_while(move |key| {
                    *key.resource == *table.resource
                        && only.as_ref().is_none_or(|only| **only == *key.namespace)
                });

                keys.filter_map(|key| table.search(&key.namespace, &key.name)?.ok())
            });

            let wanted: (Arc<str>, Arc<str>) = (name.into(), value.into());
            let candidates = listed.into_iter().flatten().chain(indexed.into_iter().flatten());
            candidates.filter(move |entry| entry.object.attributes.contains(&wanted))
        });

        found.into_iter().flatten()
    }

    /// The objects of any resource that have an owner with this uid, in key order.
    pub fn by_owner<'a>(&'a self, uid: &str) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let keys = self.index.keys(owner_hash(uid), &|_| false);
        let uid = Arc::<str>::from(uid);

        keys.filter_map(|key| self.entry(key))
            .filter(move |entry| entry.object.owners.contains(&uid))
    }

    /// The resources that have objects.
    pub fn resources(&self) -> impl Iterator<Item = &Arc<str>> {
        self.tables.iter().map(|table| &table.resource)
    }

    /// The memory that all objects are counted with, see [`crate::StoredObject::cost`].
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The memory that the objects of a resource are counted with.
    pub fn bytes_of(&self, resource: &str) -> usize {
        self.table(resource).map_or(0, |table| table.bytes)
    }

    /// The memory that the objects of a namespace are counted with. The empty name stands for those without a namespace.
    pub fn bytes_in(&self, namespace: &str) -> usize {
        self.namespace_sizes
            .0
            .get(|own| compare(&own.0, namespace))
            .map_or(0, |own| own.1)
    }

    /// The keys that encrypt objects, with the number of these objects.
    pub fn sealings(&self) -> impl Iterator<Item = (&Arc<str>, usize)> {
        self.sealings.0.iter().map(|(id, count)| (id, *count))
    }

    /// Every object, in key order.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.tables.iter().flat_map(|table| table.list(None, None))
    }

    /// The number of objects.
    pub fn len(&self) -> usize {
        self.tables.iter().map(|table| table.len).sum()
    }

    /// Whether there is no object.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// The view at an earlier revision: undoes the changes of the history, newest first. A revision inside a
    /// transaction is read as the transaction's last one. The history must reach the revision of this view.
    pub fn rewound(&self, history: &RecentHistory, at: Revision) -> Result<View, Compacted> {
        debug_assert!(
            self.revision <= history.newest(),
            "the history has every change that is to be undone"
        );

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
        let mut view = Self {
            revision,
            ..self.clone()
        };

        for (key, version) in versions {
            view.replace(self.entry(key), version.as_ref());
        }

        view
    }

    /// A view that contains exactly these objects, which have distinct keys. Its hash has the form [`HashForm::Xxh3`].
    pub(crate) fn restored(revision: Revision, mut entries: Vec<Arc<Entry>>) -> Self {
        let is_ascending =
            |entries: &[Arc<Entry>]| entries.is_sorted_by(|one, next| one.object.key < next.object.key);

        if !is_ascending(&entries) {
            entries.sort_by(|one, other| one.object.key.cmp(&other.object.key));
            assert!(is_ascending(&entries), "no two objects have the same key");
        }

        let tables = entries.chunk_by(|one, next| one.object.key.resource == next.object.key.resource);
        let tables = tables.map(|entries| ResourceTable::of(entries[0].object.key.resource.clone(), entries));
        let tables = BTree::from_sorted(tables.collect());
        let index = ViewIndex::of(entries.iter().map(|entry| &entry.object));

        let mut view = Self {
            revision,
            tables,
            index,
            ..Self::default()
        };

        entries
            .iter()
            .for_each(|entry| view.count_totals(None, Some(entry)));

        view
    }

    /// Changes the form of the hash. Only a change to [`HashForm::Sha256`] reads the objects.
    pub(crate) fn hash_in(&mut self, form: HashForm) {
        self.sha256 = (form == HashForm::Sha256).then(|| {
            self.sha256.unwrap_or_else(|| {
                let mut hash = StateHash::default();
                self.entries().for_each(|entry| hash.add(entry.digest(form)));
                hash
            })
        });
    }

    /// The object under a key, or else one of the same resource that is next to it. That often comes from the same template.
    pub(crate) fn search(&self, key: &Key) -> Option<Result<&Arc<Entry>, &Arc<Entry>>> {
        self.table(&key.resource)?.search(&key.namespace, &key.name)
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
            "a version that is replaced is in its table and in the index"
        );

        let Some(key) = after.or(before).map(|entry| &entry.object.key) else {
            return;
        };

        let order = of_resource(&key.resource);

        let table = match self.tables.get_mut(&order) {
            Some(table) => table,
            None => {
                self.tables
                    .insert(&order, ResourceTable::of(key.resource.clone(), &[]));

                self.tables.get_mut(&order).expect("inserted above")
            }
        };

        match (before, after) {
            (None, Some(entry)) => table.insert(entry),
            (Some(_), Some(entry)) => table.update(entry),
            (_, None) => table.remove(key),
        }

        table.bytes = table.bytes + cost(after) - cost(before);

        if table.len == 0 {
            self.tables.remove(&order);
        }

        self.index.replace(
            before.map(|entry| &entry.object),
            after.map(|entry| &entry.object),
        );

        self.count_totals(before, after);

        match after {
            Some(entry) => debug_assert!(
                self.is_stored_and_indexed(entry),
                "a new version is in its table and in the index"
            ),
            None => debug_assert!(self.entry(key).is_none(), "a deleted object is not in its table"),
        }
    }

    fn count_totals(&mut self, before: Option<&Arc<Entry>>, after: Option<&Arc<Entry>>) {
        self.bytes = self.bytes + cost(after) - cost(before);

        if let Some(entry) = after.or(before) {
            self.namespace_sizes
                .change(&entry.object.key.namespace, cost(after), cost(before));
        }

        if let Some(entry) = after {
            self.xxh3.add(entry.digest(HashForm::Xxh3));

            if let Some(sha256) = &mut self.sha256 {
                sha256.add(entry.digest(HashForm::Sha256));
            }

            if let Some(key_id) = &entry.object.sealing {
                self.sealings.change(key_id, 1, 0);
            }
        }

        if let Some(entry) = before {
            self.xxh3.remove(entry.digest(HashForm::Xxh3));

            if let Some(sha256) = &mut self.sha256 {
                sha256.remove(entry.digest(HashForm::Sha256));
            }

            if let Some(key_id) = &entry.object.sealing {
                self.sealings.change(key_id, 0, 1);
            }
        }
    }

    fn table(&self, resource: &str) -> Option<&ResourceTable> {
        self.tables.get(of_resource(resource))
    }

    fn is_stored_and_indexed(&self, version: &Entry) -> bool {
        let stored = self.entry(&version.object.key);

        stored
            .is_some_and(|stored| stored.revision == version.revision && self.index.contains(&stored.object))
    }

    /// Asserts that the tables, the index, the totals and the hashes agree with the objects. Reads every object.
    pub(crate) fn check(&self) {
        assert!(
            self.resources().is_sorted_by(|one, next| one < next),
            "the resources are ascending and distinct"
        );

        for table in self.tables.iter() {
            table.check();
            assert_ne!(table.len, 0, "a resource without objects is absent");
        }

        self.index.check(self.entries().map(|entry| &entry.object));

        let mut recounted = Self {
            sha256: self.sha256.map(|_| StateHash::default()),
            ..Self::default()
        };

        for entry in self.entries() {
            assert!(
                entry.revision <= self.revision,
                "no object is newer than its view"
            );
            recounted.count_totals(None, Some(entry));
        }

        assert_eq!(
            self.bytes, recounted.bytes,
            "the size of a view is that of its objects"
        );
        assert_eq!(
            self.xxh3, recounted.xxh3,
            "the XXH3 hash covers exactly the objects"
        );
        assert_eq!(
            self.sha256, recounted.sha256,
            "the SHA-256 hash covers exactly the objects"
        );

        assert!(
            self.namespace_sizes
                .0
                .iter()
                .eq(recounted.namespace_sizes.0.iter()),
            "the size of a namespace is that of its objects"
        );

        assert!(
            self.sealings().eq(recounted.sealings()),
            "each encryption key counts its objects"
        );
    }

    /// The part of [`View::check`] that is cheap enough for every command: the counts, the index and the hash keep nothing of
    /// objects that are gone.
    pub(crate) fn check_totals(&self) {
        debug_assert_eq!(self.bytes == 0, self.is_empty(), "every object has a cost");

        if self.is_empty() {
            debug_assert!(
                self.namespace_sizes.0.is_empty(),
                "only namespaces with objects have a size"
            );

            debug_assert!(self.index.is_empty(), "the index has only stored objects");

            debug_assert!(
                self.sealings.0.is_empty(),
                "only stored objects use an encryption key"
            );

            debug_assert!(
                self.hashes().all(|hash| hash == StateHash::default()),
                "the hash covers only stored objects"
            );
        }
    }
}

impl NamedTotals {
    fn change(&mut self, name: &Arc<str>, added: usize, removed: usize) {
        if added == removed {
            return;
        }

        let order = |own: &(Arc<str>, usize)| compare(&own.0, name);

        match self.0.get_mut(order) {
            Some((_, total)) if *total + added == removed => self.0.remove(order),
            Some((_, total)) => *total = *total + added - removed,
            None => self.0.insert(order, (name.clone(), added - removed)),
        }
    }
}

fn of_resource(resource: &str) -> impl Fn(&ResourceTable) -> Ordering {
    move |own| compare(&own.resource, resource)
}

fn cost(entry: Option<&Arc<Entry>>) -> usize {
    entry.map_or(0, |entry| entry.cost())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::StoredObject;

    fn view_with_one_pod() -> View {
        let object = StoredObject {
            key: Key::new("pods", "default", "web"),
            uid: "pod-uid".into(),
            version: "v1".into(),
            sealing: None,
            labels: Vec::new(),
            attributes: Vec::new(),
            owners: vec!["owner-uid".into()],
            metadata: 0..0,
            revision_at: 0,
            bytes: "{}".into(),
        };

        let revision = Revision(1);
        let view = View::restored(revision, vec![Arc::new(Entry::new(object, revision, revision))]);
        view.check();
        view
    }

    #[test]
    #[should_panic(expected = "a table counts its objects")]
    fn the_check_finds_a_wrong_count() {
        let mut view = view_with_one_pod();
        view.tables
            .get_mut(of_resource("pods"))
            .expect("it has a pod")
            .len += 1;
        view.check();
    }

    #[test]
    #[should_panic(expected = "the index has one posting for each indexed value")]
    fn the_check_finds_an_object_that_the_index_lacks() {
        let mut view = view_with_one_pod();
        view.index = ViewIndex::default();
        view.check();
    }

    #[test]
    #[should_panic(expected = "the XXH3 hash covers exactly the objects")]
    fn the_check_finds_a_wrong_hash() {
        let mut view = view_with_one_pod();
        view.xxh3 = StateHash::default();
        view.check();
    }
}
