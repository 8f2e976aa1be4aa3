//! Finds the EndpointSlices of a Service without reading those of other Services.
//!
//! The store has no index of labels. This one is built by the first lookup, and each later lookup applies the changes since
//! the last one. It keeps no watch in between, so it costs nothing on a server that calls no Service.

use mvcc::{ChangeKind, Entry, Interest, Revision, View};
use raft_store::Store;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;

/// Name of EndpointSlices in the store.
const SLICES: &str = "endpointslices.discovery.k8s.io";
/// The label with which a slice names its Service.
const SERVICE_NAME: &str = "kubernetes.io/service-name";

/// The names of the slices of each Service.
pub(crate) struct EndpointSliceIndex {
    store: Store,
    names: Mutex<Option<SliceNames>>,
}

/// The namespace and the name of a Service.
type ServiceKey = (Arc<str>, Arc<str>);

struct SliceNames {
    /// All changes up to this revision are applied.
    revision: Revision,
    of_service: BTreeMap<ServiceKey, BTreeSet<Arc<str>>>,
}

impl EndpointSliceIndex {
    pub(crate) fn new(store: Store) -> Self {
        Self {
            store,
            names: Mutex::default(),
        }
    }

    /// The slices of a Service in a recent view.
    pub(crate) fn of<'a>(&self, view: &'a View, namespace: &str, service: &str) -> Vec<&'a Arc<Entry>> {
        let mut kept = self.names.lock();

        let current = kept
            .take()
            .and_then(|names| names.updated(&self.store, view.revision()));

        let names = kept.insert(current.unwrap_or_else(|| SliceNames::of(view)));

        let names = names
            .of_service
            .get(&(namespace.into(), service.into()))
            .into_iter()
            .flatten();

        let entries = names.filter_map(|name| view.find(SLICES, namespace, name));

        entries
            .filter(|entry| is_slice_of(entry, namespace, service))
            .collect()
    }
}

impl SliceNames {
    fn of(view: &View) -> Self {
        let mut names = Self {
            revision: view.revision(),
            of_service: BTreeMap::new(),
        };

        view.list(SLICES, None, None).for_each(|entry| names.add(entry));
        names
    }

    /// Applies the changes up to a revision. Returns `None` if the store no longer has them.
    fn updated(mut self, store: &Store, wanted: Revision) -> Option<Self> {
        if self.revision >= wanted {
            return Some(self);
        }

        let mut watcher = store
            .watch(Interest::Resource(SLICES.into()), self.revision)
            .ok()?;

        loop {
            let changes = watcher.try_next().ok()?;

            if changes.is_empty() {
                self.revision = watcher.progress();
                return Some(self);
            }

            for change in changes {
                self.remove(change.previous.as_ref().unwrap_or(&change.entry));

                if !matches!(change.kind, ChangeKind::Deleted) {
                    self.add(&change.entry);
                }
            }
        }
    }

    fn add(&mut self, slice: &Entry) {
        if let Some(service) = service_of(slice) {
            self.of_service
                .entry(service)
                .or_default()
                .insert(slice.object.key.name.clone());
        }
    }

    fn remove(&mut self, slice: &Entry) {
        let Some(service) = service_of(slice) else { return };

        let Some(names) = self.of_service.get_mut(&service) else {
            return;
        };

        names.remove(&slice.object.key.name);

        if names.is_empty() {
            self.of_service.remove(&service);
        }
    }
}

fn service_of(slice: &Entry) -> Option<ServiceKey> {
    Some((
        slice.object.key.namespace.clone(),
        slice.object.label(SERVICE_NAME)?.clone(),
    ))
}

/// Whether a stored object is a slice of a Service.
pub(super) fn is_slice_of(entry: &Entry, namespace: &str, service: &str) -> bool {
    let key = &entry.object.key;

    &*key.resource == SLICES
        && &*key.namespace == namespace
        && entry
            .object
            .label(SERVICE_NAME)
            .is_some_and(|value| &**value == service)
}
