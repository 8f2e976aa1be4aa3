//! Caches a value that admission derives from stored configurations. The value is computed once after each change, and
//! all requests share it.

use crate::state::reviewers::AdmissionContext;
use arc_swap::ArcSwap;
use mvcc::{Interest, Revision, View};
use raft_store::{Store, StoreWatcher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

/// A value that is made from all objects of some resources.
pub(super) struct WatchedValue<T> {
    /// Names in the store. Without objects of the first, there is nothing to make.
    resources: &'static [&'static str],
    current: ArcSwap<T>,
    /// `current` contains all changes up to this revision. Stored after `current`.
    known: AtomicU64,
    watchers: Mutex<Vec<StoreWatcher>>,
}

impl<T: Default> WatchedValue<T> {
    pub(super) fn new(resources: &'static [&'static str]) -> Self {
        Self {
            resources,
            current: ArcSwap::default(),
            known: AtomicU64::new(0),
            watchers: Mutex::default(),
        }
    }

    /// Whether there are objects to make a value from.
    pub(super) fn exists(&self, view: &View) -> bool {
        self.resources
            .first()
            .is_some_and(|resource| view.count(resource, None) > 0)
    }

    /// The value after all writes applied so far; `None` if there are no objects. `make` gets the previous value, so that it
    /// can keep what has not changed.
    pub(super) fn current(
        &self,
        cluster: &AdmissionContext<'_>,
        make: impl FnOnce(&View, &T) -> T,
    ) -> Option<Arc<T>> {
        let view = cluster.store.view();

        if !self.exists(&view) {
            return None;
        }

        if self.known.load(Ordering::Acquire) < view.revision().0 {
            self.catch_up(cluster.store, view.revision(), make);
        }

        Some(self.current.load_full())
    }

    fn catch_up(&self, store: &Store, wanted: Revision, make: impl FnOnce(&View, &T) -> T) {
        let mut watchers = self.watchers.lock();

        // Another request may have done it while this one waited for the lock.
        if self.known.load(Ordering::Acquire) >= wanted.0 {
            return;
        }

        if drain(&mut watchers) {
            let view = store.view();

            if watchers.is_empty() {
                let watch = |resource: &&str| {
                    store
                        .watch(Interest::Resource((*resource).into()), view.revision())
                        .ok()
                };

                *watchers = self.resources.iter().filter_map(watch).collect();
            }

            self.current.store(Arc::new(make(&view, &self.current.load())));
        }

        let known = if watchers.len() == self.resources.len() {
            watchers
                .iter()
                .map(StoreWatcher::progress)
                .min()
                .unwrap_or(Revision::ZERO)
        } else {
            // Without all watches, everything is read again by the next request.
            watchers.clear();
            Revision::ZERO
        };

        self.known.store(known.0, Ordering::Release);
    }
}

/// Reads all changes since the last call. Returns whether there are any. If a watch has ended, all are removed.
fn drain(watchers: &mut Vec<StoreWatcher>) -> bool {
    let mut has_changed = watchers.is_empty();

    for watcher in watchers.iter_mut() {
        loop {
            match watcher.try_next() {
                Ok(changes) if changes.is_empty() => break,
                Ok(_) => has_changed = true,
                Err(_) => {
                    watchers.clear();
                    return true;
                }
            }
        }
    }

    has_changed
}
