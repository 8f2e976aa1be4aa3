//! Gives the API server the status of the cluster, and the metrics of servers, backups and volumes.

use std::sync::Arc;

use apiserver::{Host, Local};
use futures::future::BoxFuture;
use json_tree::Value;
use kontiki_backup::schedule::Backups;
use kontiki_cluster::keys::rotation::Keys;
use kontiki_cluster::peers::Peers;
use kontiki_health::status::{Reporter, ServerParts};
use kontiki_volumes::backups;
use kontiki_volumes::inventory::StoredObjects;
use values::metrics::Text;

use super::ServerConfig;

/// The reports of a server, and the metrics of the volumes in the store of these keys.
struct WithVolumes(Reporter, Option<Keys>);

/// Lets the API server report the health of the cluster.
pub(super) fn report(
    config: &ServerConfig,
    api: &mut apiserver::Config,
    backups: &Backups,
    keys: Option<&Keys>,
    peers: Option<&Peers>,
) -> Reporter {
    let parts = ServerParts {
        backups: backups.clone(),
        dir: config.data_dir.clone(),
        keyring: api.keyring.clone(),
        hostname: api.hostname.clone(),
        is_without_controllers: config.extras.is_without_controllers,
    };
    let reporter = Reporter::new(parts, peers);
    api.host = Some(Arc::new(WithVolumes(reporter.clone(), peers.and(keys).cloned())));
    reporter
}

impl Host for WithVolumes {
    fn status(&self, client: Local) -> BoxFuture<'_, Value> {
        self.0.status(client)
    }

    fn metrics(&self, out: &mut Text) {
        self.0.metrics(out);
        if let Some(keys) = &self.1 {
            backups::write_metrics(&StoredObjects::new(keys.store.view(), Some(keys.keyring.clone())), out);
        }
    }

    fn has_peers(&self) -> bool {
        self.0.has_peers()
    }
}
