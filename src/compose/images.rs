//! Starts the distribution of images, in a server that can have nodes.

use controller_runtime::panics::retrying;
use kontiki_cluster::client;
use kontiki_cluster::config::proxy;
use kontiki_distribution::{ClusterAccess, DigestResolver, ImageDistribution, Proxies};
use nodeagent::ImageFiles;
use tasks::TaskSet;
use tokio_util::sync::CancellationToken;

use super::prepared::PreparedServer;

/// Serves the endpoints until `stop`. It precedes the listeners, so that no node takes this server for one without them.
pub(super) fn spawn(tasks: &mut TaskSet, prepared: &PreparedServer, stop: &CancellationToken) {
    let PreparedServer {
        api,
        backups,
        config,
        cluster,
        keys: Some((keys, _)),
        ..
    } = prepared
    else {
        return;
    };

    if config.features.is_none() {
        return;
    }

    let node = config.node.as_ref();

    let registries = node
        .map_or(&config.extras.registries, |node| &node.profile.images.registries)
        .clone();

    let sources = ImageFiles {
        registries,
        ..ImageFiles::default()
    }
    .read();

    let sources = sources
        .inspect_err(|error| tracing::warn!(%error, "this server will not ask registries for shared images"));

    let name = node.map_or("localhost", |node| &node.name);

    let proxies =
        Proxies::of_environment().except(proxy::exceptions_of_runtime(cluster, name, config.advertise.ip()));

    let client =
        controller_runtime::Client::new(client::local(api, super::administrator(), "kontiki-images", None));

    let server = ClusterAccess {
        store: keys.store.clone(),
        keyring: keys.keyring.clone(),
        api: api.clone(),
        client,
    };

    let distribution = ImageDistribution::start(server, DigestResolver::new(sources.ok(), proxies));
    distribution.serve_manual_backups(backups);
    let own = distribution.clone();
    let backups = backups.clone();
    let dir = keys.dir.clone();

    let saving = retrying("image-backups", move || {
        own.clone().keep_backups(backups.clone(), dir.clone())
    });

    tasks.spawn_until(stop, saving);
    let keeping = retrying("image-copies", move || distribution.clone().keep_replicas());
    tasks.spawn_until(stop, keeping);
}
