//! Returns a server for tests to a saved state, one request at a time.
//!
//! The store refuses all other writes meanwhile, and new requests wait. They continue when everything that the server derives
//! from stored objects is current again. Permissions and admission need no step here, because each request updates them.

use super::{api_services, flow_table};
use crate::resources::catalog::DEFINITIONS;
use crate::resources::status::{ApiError, ApiResult};
use crate::state::ApiServerState;
use crate::state::context::panicked;
use crate::state::saved::SavedStates;
use mvcc::{Revision, WriteOrigin};
use raft_store::{ProposeError, RewindSummary};
use std::sync::Arc;

/// Answers the requests until the server stops.
pub(super) async fn run(server: Arc<ApiServerState>) {
    let Some(saved) = &server.saved else { return };

    let requests = saved.requests.lock().take();

    let Some(mut requests) = requests else { return };

    while let Some(Some(request)) = server.stopping.run_until_cancelled(requests.recv()).await {
        let resetting = reset(&server, saved, &request.name, request.origin);
        let outcome = panics::contained("reset", &request.name, resetting).await;

        // The client may have disconnected.
        let _ = request.answer.send(outcome.unwrap_or_else(|| Err(panicked())));
    }
}

async fn reset(
    server: &ApiServerState,
    saved: &SavedStates,
    name: &str,
    origin: Arc<WriteOrigin>,
) -> ApiResult<(RewindSummary, Revision)> {
    let earlier = saved.get(name)?.view;

    let failed = |error: ProposeError| {
        ApiError::Unavailable(format!(
            "cannot return to the state {name}: {error}; the cluster may have a part of it, so repeat the reset"
        ))
    };

    let rewind = server.store.begin_rewind().await.map_err(failed)?;
    let restored = rewind.restore(&earlier, origin).await;
    let view = server.store.view();
    let revision = view.revision();
    saved.set_reset_at(revision);
    let rewound = restored.map_err(failed)?;
    server.apply_settings(&view);

    if let Some(written) = rewound.written.get(DEFINITIONS) {
        let mut defined = server.defined.subscribe();
        let following = async { defined.wait_for(|seen| seen >= written).await.is_ok() };
        server.stopping.run_until_cancelled(following).await;
    }

    api_services::load(server);

    if rewound
        .written
        .keys()
        .any(|resource| resource.ends_with(super::objects::FLOW_GROUP))
    {
        flow_table::load(server, &view);
    }

    saved.renew(name, &earlier, view);
    Ok((rewound, revision))
}
