//! Assigns requests and clients of a server for tests to the time between two resets, so that nothing of an abandoned state is
//! written afterwards.

use super::ApiServer;
use crate::filters::authentication::Origin;
use crate::resources::clock;
use crate::resources::status::ApiResult;
use crate::state::State;
use crate::state::saved::{SavedState, abandoned};
use http::Method;
use http::request::Parts;
use raft_store::Epoch;

impl ApiServer {
    /// This server, with in-memory clients that are refused after the next reset. During a reset, it waits for the end.
    pub async fn pinned(&self) -> Self {
        Self { inner: self.inner.clone(), epoch: Some(self.inner.store.epoch().await) }
    }

    /// Returns when a reset has ended the clients of a [pinned](Self::pinned) server.
    pub async fn outdated(&self) {
        match self.epoch {
            Some(epoch) => self.inner.store.epoch_ended(epoch).await,
            None => std::future::pending().await,
        }
    }

    /// The revision at which the last reset ended; 0 before the first.
    pub fn reset_at(&self) -> u64 {
        self.inner.reset_at().0
    }

    /// Reports that the components have written what a new cluster has. Until then, a server that saves states holds back the
    /// writes of clients, because the state `start` is saved before the first one.
    pub fn set_settled(&self) {
        self.inner.saved.iter().for_each(|saved| _ = saved.is_settled.send_replace(true));
    }
}

/// The epoch of a request; `None` on a server that saves no states. A request waits for the end of a reset.
pub(super) async fn enter(server: &State, origin: &Origin, parts: &Parts) -> ApiResult<Option<Epoch>> {
    let Some(saved) = &server.saved else { return Ok(None) };
    if let Some(pinned) = parts.extensions.get::<Epoch>() {
        return if server.store.is_in(*pinned) { Ok(Some(*pinned)) } else { Err(abandoned()) };
    }
    if origin.peer.is_some() && parts.method != Method::GET {
        saved.keep_start(|| SavedState { view: server.store.view(), time: clock::now(&server.seams) }).await;
    }
    Ok(Some(server.store.epoch().await))
}
