//! The objects of one resource, by namespace and name.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::entry::Entry;
use crate::tree::BTree;
use crate::types::Key;

#[derive(Debug, Clone)]
pub(crate) struct ResourceTable {
    pub(crate) resource: Arc<str>,
    /// Namespaces without objects are absent.
    namespaces: BTree<NamespaceEntries>,
    pub(crate) len: usize,
    /// The cost of the objects.
    pub(crate) bytes: usize,
}

#[derive(Debug, Clone)]
struct NamespaceEntries {
    name: Arc<str>,
    entries: BTree<Arc<Entry>>,
}

/// As `cmp`, but most names of resources and namespaces differ in their first byte, which needs no call.
pub(crate) fn compare(own: &str, other: &str) -> Ordering {
    own.as_bytes()
        .first()
        .cmp(&other.as_bytes().first())
        .then_with(|| own.cmp(other))
}

impl ResourceTable {
    /// The table of entries that belong to the resource and are in key order.
    pub(crate) fn of(resource: Arc<str>, entries: &[Arc<Entry>]) -> Self {
        let namespaces = entries.chunk_by(|one, next| one.object.key.namespace == next.object.key.namespace);

        let namespaces = namespaces.map(|entries| NamespaceEntries {
            name: entries[0].object.key.namespace.clone(),
            entries: BTree::from_sorted(entries.to_vec()),
        });

        let bytes = entries.iter().map(|entry| entry.cost()).sum();

        Self {
            resource,
            namespaces: BTree::from_sorted(namespaces.collect()),
            len: entries.len(),
            bytes,
        }
    }

    /// The object, or else one that is next to its position.
    pub(crate) fn search(&self, namespace: &str, name: &str) -> Option<Result<&Arc<Entry>, &Arc<Entry>>> {
        match self.namespaces.search(in_namespace(namespace))? {
            Ok(namespace) => namespace.entries.search(named(name)),
            Err(other) => other.entries.search(|_| Ordering::Equal)?.ok().map(Err),
        }
    }

    pub(crate) fn count(&self, namespace: &str) -> usize {
        self.namespaces
            .get(in_namespace(namespace))
            .map_or(0, |namespace| namespace.entries.len())
    }

    /// See [`crate::View::list`].
    pub(crate) fn list<'a>(
        &'a self,
        namespace: Option<&str>,
        after: Option<(&str, &str)>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> + use<'a> {
        let start = namespace
            .max(after.map(|(namespace, _)| namespace))
            .unwrap_or_default();

        let (first, rest) = match namespace {
            Some(wanted) => (
                self.namespaces
                    .get(in_namespace(wanted))
                    .filter(|_| wanted == start),
                None,
            ),
            None => {
                let mut rest = self.namespaces.iter_from(|own| *own.name < *start);
                (rest.next(), Some(rest))
            }
        };

        let first = first.map(
            |first| match after.filter(|(namespace, _)| **namespace == *first.name) {
                Some((_, name)) => first.entries.iter_from(|entry| *entry.object.key.name <= *name),
                None => first.entries.iter(),
            },
        );

        first
            .into_iter()
            .chain(
                rest.into_iter()
                    .flatten()
                    .map(|namespace| namespace.entries.iter()),
            )
            .flatten()
    }

    pub(crate) fn insert(&mut self, entry: &Arc<Entry>) {
        let Key { namespace, name, .. } = &entry.object.key;

        match self.namespaces.get_mut(in_namespace(namespace)) {
            Some(namespace) => namespace.entries.insert(named(name), entry.clone()),
            None => {
                let new = NamespaceEntries {
                    name: namespace.clone(),
                    entries: BTree::from_sorted(vec![entry.clone()]),
                };

                self.namespaces.insert(in_namespace(namespace), new);
            }
        }

        self.len += 1;
    }

    pub(crate) fn update(&mut self, entry: &Arc<Entry>) {
        let key = &entry.object.key;

        *self
            .entries_mut(key)
            .get_mut(named(&key.name))
            .expect("the replaced object is stored") = entry.clone();
    }

    pub(crate) fn remove(&mut self, key: &Key) {
        let entries = self.entries_mut(key);
        entries.remove(named(&key.name));

        if entries.is_empty() {
            self.namespaces.remove(in_namespace(&key.namespace));
        }

        self.len -= 1;
    }

    /// Asserts the order of the objects, and that the totals agree with them.
    pub(crate) fn check(&self) {
        assert!(
            self.namespaces
                .iter()
                .is_sorted_by(|one, next| one.name < next.name),
            "the namespaces are ascending and distinct"
        );

        let mut len = 0;
        let mut bytes = 0;

        for namespace in self.namespaces.iter() {
            let entries = &namespace.entries;
            assert!(!entries.is_empty(), "a namespace without objects is absent");
            assert_eq!(
                entries.len(),
                entries.iter().count(),
                "a tree counts its elements"
            );

            assert!(
                entries
                    .iter()
                    .is_sorted_by(|one, next| one.object.key.name < next.object.key.name),
                "the names are ascending and distinct"
            );

            for entry in entries.iter() {
                let key = &entry.object.key;
                assert_eq!(
                    key.resource, self.resource,
                    "an object is in the table of its resource"
                );
                assert_eq!(key.namespace, namespace.name, "an object is in its namespace");

                len += 1;
                bytes += entry.cost();
            }
        }

        assert_eq!(self.len, len, "a table counts its objects");
        assert_eq!(self.bytes, bytes, "the size of a table is that of its objects");
    }

    fn entries_mut(&mut self, key: &Key) -> &mut BTree<Arc<Entry>> {
        &mut self
            .namespaces
            .get_mut(in_namespace(&key.namespace))
            .expect("the object is stored")
            .entries
    }
}

fn in_namespace(name: &str) -> impl Fn(&NamespaceEntries) -> Ordering {
    move |own| compare(&own.name, name)
}

fn named(name: &str) -> impl Fn(&Arc<Entry>) -> Ordering {
    move |own| (*own.object.key.name).cmp(name)
}
