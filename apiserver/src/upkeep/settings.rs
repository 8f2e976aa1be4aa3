//! Follows the settings of the cluster.

use crate::settings;
use crate::state::State;
use mvcc::Interest;
use raft_store::WatchEnd;
use std::sync::Arc;

/// Runs until the server stops.
pub(crate) async fn run(server: Arc<State>) {
    loop {
        let view = server.store.view();
        server.apply_settings(&view);
        let watcher = server.store.watch(Interest::Object(settings::key()), view.revision());
        drop(view);
        let Ok(mut watcher) = watcher else { continue };
        if matches!(
            server.stopping.run_until_cancelled(watcher.next()).await,
            None | Some(Err(WatchEnd::Stopped))
        ) {
            return;
        }
    }
}
