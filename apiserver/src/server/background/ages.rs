//! Records the newest revision regularly, so that [`RevisionAges`] knows the age of lists.
//!
//! [`RevisionAges`]: crate::resources::storage::ages::RevisionAges

use crate::state::ApiServerState;
use std::sync::Arc;
use std::time::Duration;

/// Interval between two marks.
const MARK_INTERVAL: Duration = Duration::from_secs(30);

/// Records marks until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let mut ticks = tokio::time::interval(MARK_INTERVAL);

    loop {
        tokio::select! {
            () = server.stopping.cancelled() => return,
            _ = ticks.tick() => server.ages.mark(server.env.clock.now(), server.store.view().revision().0),
        }
    }
}
