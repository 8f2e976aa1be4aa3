//! Finds the object that a record is about and its controllers, also if they were deleted a moment ago.

use crate::resources::catalog::Catalog;
use crate::resources::storage::codec::StorageCodec;
use api_objects::tree::{list_at, str_at};
use mvcc::{ChangeKind, Entry, Key, Revision};
use raft_store::backup::FrozenState;
use schema::Tree;
use std::cell::OnceCell;
use std::collections::HashMap;

/// A pod, its Job, a CronJob and an operator's object.
const OBJECTS_MAX: usize = 4;
/// Number of the newest changes in which a deleted object is searched.
const SEARCHED_MAX: usize = 20_000;
/// References are not validated, so they can have any name.
const NAME_BYTES_MAX: usize = 253;

pub(crate) struct OwnerFinder<'a> {
    state: &'a FrozenState,
    catalog: &'a Catalog,
    codec: &'a StorageCodec,
    /// By uid, with the last revision at which each existed. It is filled when the first object is missing.
    deleted: OnceCell<HashMap<&'a str, (&'a Entry, Revision)>>,
}

impl<'a> OwnerFinder<'a> {
    pub(crate) fn new(state: &'a FrozenState, catalog: &'a Catalog, codec: &'a StorageCodec) -> Self {
        Self {
            state,
            catalog,
            codec,
            deleted: OnceCell::new(),
        }
    }

    /// An object, and the last revision at which it existed. An empty uid stands for the present object.
    pub(crate) fn find(&self, key: &Key, uid: &str) -> Option<(Tree, Revision)> {
        let view = self.state.view();

        let (entry, revision) = match view.entry(key) {
            Some(entry) if uid.is_empty() || *entry.object.uid == *uid => (&**entry, view.revision()),
            _ => *self.deleted().get(uid)?,
        };

        if entry.object.key != *key {
            return None;
        }

        Some((self.codec.stored_tree(&entry.object).ok()?, revision))
    }

    /// The key that a reference from within a namespace names.
    pub(crate) fn key_of(&self, namespace: &str, reference: &Tree) -> Option<Key> {
        let name = str_at(reference, "name");
        let is_foreign = |letter: char| letter.is_whitespace() || letter.is_control();

        if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(is_foreign) {
            return None;
        }

        // The kubelet's Events about its node have no version.
        let api_version = match str_at(reference, "apiVersion") {
            "" => "v1",
            api_version => api_version,
        };

        let kind = self.catalog.of_object(api_version, str_at(reference, "kind"))?;
        let namespace = if kind.resource.namespaced { namespace } else { "" };
        Some(Key::new(kind.stored_as.clone(), namespace, name))
    }

    /// An object and its controllers in the same namespace, each as `RESOURCE/NAME`.
    pub(crate) fn with_controllers(&self, key: &Key, object: Option<&Tree>) -> Vec<String> {
        let mut names = vec![format!("{}/{}", key.resource, key.name)];
        let mut next = object.and_then(|object| self.controller(&key.namespace, object));

        while names.len() < OBJECTS_MAX
            && let Some((owner, uid)) = next
        {
            names.push(format!("{}/{}", owner.resource, owner.name));
            let found = self.find(&owner, &uid);
            next = found.and_then(|(object, _)| self.controller(&key.namespace, &object));
        }

        names
    }

    /// The key and the uid of the controller of an object.
    fn controller(&self, namespace: &str, object: &Tree) -> Option<(Key, String)> {
        let references = list_at(object, "metadata.ownerReferences");
        let reference = references.iter().find(|owner| owner["controller"] == true)?;
        let key = self.key_of(namespace, reference)?;

        if *key.namespace != *namespace {
            return None;
        }

        Some((key, str_at(reference, "uid").to_owned()))
    }

    fn deleted(&self) -> &HashMap<&'a str, (&'a Entry, Revision)> {
        self.deleted.get_or_init(|| {
            let mut deleted = HashMap::new();

            for change in self.state.newest_changes().take(SEARCHED_MAX) {
                if change.kind == ChangeKind::Deleted {
                    let last = (&*change.entry, Revision(change.revision.0 - 1));
                    deleted.entry(&*change.entry.object.uid).or_insert(last);
                }
            }

            deleted
        })
    }
}
