//! Starts the restores of a member, and the backups of volumes and the operations on them in a server that can have nodes.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::panics::restarting;
use futures::FutureExt as _;
use kontiki_cluster::client;
use kontiki_volumes::{SchedulerFilters, VolumeOpsContext, backups, operations, restore_points};
use tasks::TaskSet;
use tokio_util::sync::CancellationToken;

use super::prepared::PreparedServer;

/// Another server takes over the backups of one that has been silent for this long. A restart is shorter.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Executes the restores that clients request and lists restore points, until `stop`. It begins before the API answers, so that
/// no request waits for a quorum, and is executed long after its client has given up.
pub(super) fn serve_restores(tasks: &mut TaskSet, prepared: &mut PreparedServer, stop: &CancellationToken) {
    let requests = prepared.restores.take();

    if let Some((context, requests)) = context(prepared, stop).zip(requests) {
        let serving =
            operations::restore::serve(context, filters(prepared), prepared.backups.clone(), requests);
        tasks.spawn_until(stop, serving);
    }

    let queries = prepared.restore_points.take();

    if let Some((context, queries)) = context(prepared, stop).zip(queries) {
        let listing = restore_points::serve(context, queries);
        tasks.spawn_until(stop, listing);
    }
}

/// Runs the tasks until `stop`.
pub(super) fn spawn(tasks: &mut TaskSet, prepared: &PreparedServer, stop: &CancellationToken) {
    let Some((context, (keys, _))) = context(prepared, stop).zip(prepared.keys.as_ref()) else {
        return;
    };

    if prepared.config.features.is_none() {
        return;
    }

    let backing_up = backups::run(context.clone(), prepared.backups.clone());
    tasks.spawn_until(stop, backing_up);

    let dir = keys.dir.clone();
    let filters = filters(prepared);
    let start = move |stop| operations::run(context.clone(), filters.clone(), dir.clone(), stop);
    tasks.spawn(restarting("volume-operations", stop.clone(), start).map(drop));
}

/// `None` unless the server is a member of a cluster.
fn context(prepared: &PreparedServer, stop: &CancellationToken) -> Option<VolumeOpsContext> {
    let peers = prepared.peers.as_ref()?;
    let (keys, _) = prepared.keys.as_ref()?;
    let client = client::local(&prepared.api, super::administrator(), "kontiki-volumes", None);

    Some(VolumeOpsContext::new(
        (keys.store.clone(), keys.keyring.clone(), &keys.dir),
        (prepared.api.clone(), controller_runtime::Client::new(client)),
        Arc::new(peers.liveness(SILENCE_MAX)),
        stop.clone(),
    ))
}

fn filters(prepared: &PreparedServer) -> Arc<SchedulerFilters<'static>> {
    let scheduler = prepared.config.scheduler.as_ref();
    let explainer = scheduler
        .map(|scheduler| scheduler.explainer.clone())
        .unwrap_or_default();
    Arc::new(move |pods, arriving| explainer.rejections(pods, arriving))
}
