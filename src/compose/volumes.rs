//! Starts the backups of volumes and the operations on them, in a server that can have nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use kontiki_cluster::client;
use kontiki_volumes::{Context, Filters, backups, operations};
use runtime::panics::restarting;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::prepared::Prepared;

/// Another server takes over the backups of one that has been silent for this long. A restart is shorter.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Runs the tasks until `stop`.
pub(super) fn spawn(tasks: &mut JoinSet<()>, prepared: &Prepared, stop: &CancellationToken) {
    let Prepared { api, config, peers: Some(peers), keys: Some((keys, _)), .. } = prepared else { return };
    if config.features.is_none() {
        return;
    }
    let client = runtime::Client::new(client::local(api, super::administrator(), "kontiki-volumes", None));
    let context = Context::new(
        (keys.store.clone(), keys.keyring.clone(), &keys.dir),
        (api.clone(), client),
        Arc::new(peers.liveness(SILENCE_MAX)),
        stop.clone(),
    );
    let backing_up = backups::run(context.clone(), prepared.backups.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(backing_up).map(drop));
    let dir = keys.dir.clone();
    let explainer =
        config.scheduler.as_ref().map(|scheduler| scheduler.explainer.clone()).unwrap_or_default();
    let filters: Arc<Filters<'static>> = Arc::new(move |pods, arriving| explainer.rejections(pods, arriving));
    let start = move |stop| operations::run(context.clone(), filters.clone(), dir.clone(), stop);
    tasks.spawn(restarting("volume-operations", stop.clone(), start).map(drop));
}
