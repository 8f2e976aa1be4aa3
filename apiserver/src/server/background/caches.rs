//! Frees the encoded objects that clients no longer ask for. Converted objects stay until their cache is full, because their
//! webhook may be unable to convert them again.

use crate::state::ApiServerState;
use std::sync::Arc;
use std::time::Duration;

/// An object that is read at least this often stays encoded. Monitoring and `watch kubectl get` ask more often.
const SWEEP_EVERY: Duration = Duration::from_secs(150);

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    while server
        .stopping
        .run_until_cancelled(tokio::time::sleep(SWEEP_EVERY))
        .await
        .is_some()
    {
        server.forms.sweep();
        server.frames.sweep();
    }
}
