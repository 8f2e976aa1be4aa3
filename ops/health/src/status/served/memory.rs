//! Keeps what a check has learned about versions of objects, so that the next status does not decode them again.

use std::any::Any;
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use parking_lot::Mutex;
use raft_store::Entry;

/// The namespaces whose own status has a memory. Beyond that, all begin anew, which also forgets the deleted ones.
const NAMESPACES_MAX: usize = 256;

/// Identifies a version of an object.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct VersionId(u64);

/// A check takes its results out and puts back those that it has used, so those of old versions are dropped.
#[derive(Default)]
pub(super) struct VersionMemory {
    hasher: RandomState,
    /// Each value is a map from [`VersionId`] to the results for one purpose.
    results: Mutex<BTreeMap<String, Box<dyn Any + Send>>>,
}

/// The status of a namespace has a memory of its own, because its checks would drop the results for all others.
#[derive(Default)]
pub(super) struct NamespaceMemories(Mutex<BTreeMap<String, Arc<VersionMemory>>>);

impl NamespaceMemories {
    pub(super) fn of(&self, namespace: &str) -> Arc<VersionMemory> {
        let mut all = self.0.lock();

        if all.len() == NAMESPACES_MAX && !all.contains_key(namespace) {
            all.clear();
        }

        all.entry(namespace.to_owned()).or_default().clone()
    }
}

impl VersionMemory {
    pub(super) fn id(&self, entry: &Entry) -> VersionId {
        VersionId(self.hasher.hash_one((entry.revision.0, &entry.object.uid)))
    }

    pub(super) fn take<T: 'static>(&self, purpose: &str) -> HashMap<VersionId, T> {
        let kept = self.results.lock().remove(purpose);
        kept.and_then(|results| results.downcast().ok())
            .map(|results| *results)
            .unwrap_or_default()
    }

    pub(super) fn put<T: Send + 'static>(&self, purpose: String, results: HashMap<VersionId, T>) {
        let mut all = self.results.lock();
        all.insert(purpose, Box::new(results));
    }
}
