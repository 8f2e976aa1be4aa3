//! The executing requests of a level, for the debug pages. Entries are reused, so that a request needs no
//! allocation.

use crate::resources::request::info::RequestInfo;
use access::UserInfo;
use std::sync::Arc;

/// User and request info.
pub(super) struct RequestDigest {
    pub(super) user: Arc<UserInfo>,
    pub(super) info: Arc<RequestInfo>,
}

/// The executing requests.
pub(super) struct RunningRequests<T> {
    entries: Vec<Option<T>>,
    free: Vec<usize>,
}

impl<T> RunningRequests<T> {
    pub(super) fn new() -> Self {
        Self {
            entries: Vec::new(),
            free: Vec::new(),
        }
    }

    /// Adds a request and returns its index.
    pub(super) fn add(&mut self, request: T) -> usize {
        if let Some(index) = self.free.pop() {
            self.entries[index] = Some(request);
            return index;
        }

        self.entries.push(Some(request));
        self.entries.len() - 1
    }

    /// Removes a request. The caller drops it after releasing the lock of the level.
    pub(super) fn remove(&mut self, index: usize) -> Option<T> {
        self.free.push(index);
        self.entries[index].take()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.entries.iter().flatten()
    }
}
