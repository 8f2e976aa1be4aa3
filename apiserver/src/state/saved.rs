//! The states that a server for tests has saved, and the requests to return to one.
//!
//! A state is a view of the store. It shares all objects that have not changed since, so saving copies nothing.

use crate::resources::status::{ApiError, ApiResult, GroupResource};
use jiff::Timestamp;
use mvcc::{Revision, View, WriteOrigin};
use raft_store::RewindSummary;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{mpsc, oneshot, watch};

use parking_lot::{Mutex, MutexGuard};

/// The state before the first write of a client.
pub(crate) const START: &str = "start";
/// The name of a state that is saved without one.
pub(crate) const DEFAULT: &str = "default";
/// Number of states besides [`START`]. Each can keep a whole cluster in memory.
const STATES_MAX: usize = 16;

/// The saved states of a server.
pub(crate) struct SavedStates {
    states: Mutex<BTreeMap<String, SavedState>>,
    /// The revision at which the last reset ended. No list or watch continues from before it.
    reset_at: AtomicU64,
    /// Whether the components have written what a new cluster has.
    pub(crate) is_settled: watch::Sender<bool>,
    pub(crate) resets: mpsc::Sender<ResetRequest>,
    /// The other end of `resets`, until the task for resets takes it.
    pub(crate) requests: Mutex<Option<mpsc::Receiver<ResetRequest>>>,
}

#[derive(Clone)]
pub(crate) struct SavedState {
    pub(crate) view: View,
    pub(crate) time: Timestamp,
}

/// A request to return to a state. It is completed also if its client disconnects.
pub(crate) struct ResetRequest {
    pub(crate) name: String,
    pub(crate) origin: Arc<WriteOrigin>,
    pub(crate) answer: oneshot::Sender<ApiResult<(RewindSummary, Revision)>>,
}

impl SavedStates {
    pub(crate) fn new() -> Self {
        let (resets, requests) = mpsc::channel(1);

        Self {
            states: Mutex::default(),
            reset_at: AtomicU64::new(0),
            is_settled: watch::Sender::new(false),
            resets,
            requests: Mutex::new(Some(requests)),
        }
    }

    /// Saves [`START`] unless it exists, once the cluster has settled. Called before a client can change anything.
    pub(crate) async fn keep_start(&self, present: impl FnOnce() -> SavedState) {
        self.is_settled
            .subscribe()
            .wait_for(|is| *is)
            .await
            .map(drop)
            .expect("this value has the sender");

        let mut states = self.lock();

        if !states.contains_key(START) {
            states.insert(START.to_owned(), present());
        }
    }

    /// Saves a state, in place of one with the same name.
    pub(crate) fn save(&self, name: &str, state: SavedState) -> ApiResult<()> {
        check_changeable(name)?;
        let mut states = self.lock();

        if states.len() > STATES_MAX && !states.contains_key(name) {
            let text = format!(
                "{STATES_MAX} states are saved, which is the limit; use one of their names again, or remove one with `kontiki dev \
                 forget NAME`"
            );

            return Err(ApiError::conflict(&resource(), name, text));
        }

        states.insert(name.to_owned(), state);
        Ok(())
    }

    pub(crate) fn forget(&self, name: &str) -> ApiResult<SavedState> {
        check_changeable(name)?;

        self.lock()
            .remove(name)
            .ok_or_else(|| ApiError::not_found(&resource(), name))
    }

    pub(crate) fn get(&self, name: &str) -> ApiResult<SavedState> {
        self.lock()
            .get(name)
            .cloned()
            .ok_or_else(|| ApiError::not_found(&resource(), name))
    }

    pub(crate) fn all(&self) -> BTreeMap<String, SavedState> {
        self.lock().clone()
    }

    /// Records a reset from the view `from` of a state to the view `to`. They have the same content, and the next reset has fewer
    /// changes to compare with the newer one.
    pub(crate) fn renew(&self, name: &str, from: &View, to: View) {
        if let Some(state) = self
            .lock()
            .get_mut(name)
            .filter(|state| state.view.revision() == from.revision())
        {
            state.view = to;
        }
    }

    pub(crate) fn reset_at(&self) -> Revision {
        Revision(self.reset_at.load(Ordering::Acquire))
    }

    pub(crate) fn set_reset_at(&self, revision: Revision) {
        self.reset_at.store(revision.0, Ordering::Release);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, SavedState>> {
        self.states.lock()
    }
}

/// The error of a request that a reset has overtaken.
pub(crate) fn abandoned() -> ApiError {
    ApiError::Unavailable(
        "the cluster returned to a saved state during this request, which had no effect".into(),
    )
}

fn check_changeable(name: &str) -> ApiResult<()> {
    if name == START {
        let text =
            "the state start is saved automatically and cannot be replaced or removed; choose another name";

        return Err(ApiError::BadRequest(text.into()));
    }

    Ok(())
}

fn resource() -> GroupResource {
    GroupResource::new("", "saved state")
}
