//! Starts the notifier of a server that is a member of a cluster.

use controller_runtime::panics::retrying;
use kontiki_cluster::client;
use kontiki_health::notify::Notifier;
use tasks::TaskSet;
use tokio_util::sync::CancellationToken;

use super::prepared::PreparedServer;

/// Runs it until `stop`.
pub(super) fn spawn(tasks: &mut TaskSet, prepared: &PreparedServer, stop: &CancellationToken) {
    let PreparedServer {
        api,
        store,
        reporter,
        cluster,
        config,
        peers: Some(_),
        ..
    } = prepared
    else {
        return;
    };

    let Some(dir) = config.data_dir.clone() else {
        return;
    };

    let client = client::local(api, super::administrator(), "kontiki-notify", None);
    let notifier = Notifier::new(store.clone(), client, reporter.clone(), cluster.clone(), dir);
    let running = retrying("notifier", move || notifier.clone().run());
    tasks.spawn_until(stop, running);
}
