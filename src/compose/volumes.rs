//! Starts the backups of volumes and the operations on them, in a server that can have nodes.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::panics::restarting;
use futures::FutureExt as _;
use kontiki_cluster::client;
use kontiki_volumes::{SchedulerFilters, VolumeOpsContext, backups, operations};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::prepared::PreparedServer;

/// Another server takes over the backups of one that has been silent for this long. A restart is shorter.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Runs the tasks until `stop`.
pub(super) fn spawn(tasks: &mut JoinSet<()>, prepared: &PreparedServer, stop: &CancellationToken) {
    let PreparedServer {
        api,
        config,
        peers: Some(peers),
        keys: Some((keys, _)),
        ..
    } = prepared
    else {
        return;
    };

    if config.features.is_none() {
        return;
    }

    let client = controller_runtime::Client::new(client::local(
        api,
        super::administrator(),
        "kontiki-volumes",
        None,
    ));

    let context = VolumeOpsContext::new(
        (keys.store.clone(), keys.keyring.clone(), &keys.dir),
        (api.clone(), client),
        Arc::new(peers.liveness(SILENCE_MAX)),
        stop.clone(),
    );

    let backing_up = backups::run(context.clone(), prepared.backups.clone());
    tasks.spawn(stop.clone().run_until_cancelled_owned(backing_up).map(drop));
    let dir = keys.dir.clone();

    let explainer = config
        .scheduler
        .as_ref()
        .map(|scheduler| scheduler.explainer.clone())
        .unwrap_or_default();

    let filters: Arc<SchedulerFilters<'static>> =
        Arc::new(move |pods, arriving| explainer.rejections(pods, arriving));

    let start = move |stop| operations::run(context.clone(), filters.clone(), dir.clone(), stop);
    tasks.spawn(restarting("volume-operations", stop.clone(), start).map(drop));
}
