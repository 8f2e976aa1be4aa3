//! The executing requests of a level, for the debug pages. Entries are reused, so that a request needs no
//! allocation.

use super::ActiveSchema;
use super::queues::Seat;
use crate::resources::request::info::RequestInfo;
use access::UserInfo;
use std::sync::Arc;
use std::time::Duration;

/// User and request info.
pub(super) struct Request {
    pub(super) user: Arc<UserInfo>,
    pub(super) info: Arc<RequestInfo>,
}

/// An executing request.
pub(super) struct RunningRequest {
    pub(super) flows: Arc<ActiveSchema>,
    pub(super) request: Request,
    pub(super) seat: Seat,
    pub(super) arrived: Duration,
}

/// The executing requests.
#[derive(Default)]
pub(super) struct RunningRequests {
    entries: Vec<Option<RunningRequest>>,
    free: Vec<usize>,
}

impl RunningRequests {
    /// Adds a request and returns its index.
    pub(super) fn add(&mut self, request: RunningRequest) -> usize {
        if let Some(index) = self.free.pop() {
            self.entries[index] = Some(request);
            return index;
        }
        self.entries.push(Some(request));
        self.entries.len() - 1
    }

    /// Removes a request. The caller drops it after releasing the lock of the level.
    pub(super) fn remove(&mut self, index: usize) -> Option<RunningRequest> {
        self.free.push(index);
        self.entries[index].take()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &RunningRequest> {
        self.entries.iter().flatten()
    }
}
