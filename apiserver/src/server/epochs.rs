//! Assigns the requests of a server for tests to the time between two resets, so that nothing of an abandoned state is
//! written afterwards.

use crate::filters::authentication::RequestOrigin;
use crate::resources::clock;
use crate::resources::status::ApiResult;
use crate::state::ApiServerState;
use crate::state::saved::{SavedState, abandoned};
use http::Method;
use http::request::Parts;
use raft_store::RewindEpoch;

/// The epoch of a request; `None` on a server that saves no states. A request waits for the end of a reset.
pub(super) async fn enter(
    server: &ApiServerState,
    origin: &RequestOrigin,
    parts: &Parts,
) -> ApiResult<Option<RewindEpoch>> {
    let Some(saved) = &server.saved else {
        return Ok(None);
    };

    if let Some(pinned) = parts.extensions.get::<RewindEpoch>() {
        return if server.store.is_in(*pinned) {
            Ok(Some(*pinned))
        } else {
            Err(abandoned())
        };
    }

    if origin.peer.is_some() && parts.method != Method::GET {
        saved
            .keep_start(|| SavedState {
                view: server.store.view(),
                time: clock::now(&server.env),
            })
            .await;
    }

    Ok(Some(server.store.epoch().await))
}
