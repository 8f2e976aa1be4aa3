//! Gives the API server the status of the cluster, and the metrics of servers, backups and volumes.

use std::sync::Arc;

use apiserver::{EmbeddingProgram, LoopbackClient, NamespaceReader, ServerRules};
use futures::future::BoxFuture;
use json_tree::Value;
use kontiki_backup::schedule::BackupRunner;
use kontiki_cluster::keys::rotation::ServerKeys;
use kontiki_cluster::peers::ClusterPeers;
use kontiki_health::status::{HealthReporter, ServerParts};
use kontiki_volumes::backups;
use kontiki_volumes::inventory::DecryptingView;
use values::metrics::Scrape;

use super::ServerConfig;

/// The reports of a server, and the metrics of the volumes in the store of these keys.
struct VolumeMetricsReporter(HealthReporter, Option<ServerKeys>);

/// Lets the API server report the health of the cluster.
pub(super) fn report(
    config: &ServerConfig,
    api: &mut apiserver::ApiServerConfig,
    backups: &BackupRunner,
    keys: Option<&ServerKeys>,
    peers: Option<&ClusterPeers>,
) -> HealthReporter {
    let parts = ServerParts {
        backups: backups.clone(),
        dir: config.data_dir.clone(),
        keyring: api.keyring.clone(),
        hostname: api.hostname.clone(),
        is_without_controllers: config.extras.is_without_controllers,
        problems: config.extras.problems.clone(),
        rules: ServerRules::of(api),
    };

    let reporter = HealthReporter::new(parts, peers);

    api.host = Some(Arc::new(VolumeMetricsReporter(
        reporter.clone(),
        peers.and(keys).cloned(),
    )));

    reporter
}

impl EmbeddingProgram for VolumeMetricsReporter {
    fn status(&self, client: LoopbackClient) -> BoxFuture<'_, Value> {
        self.0.status(client)
    }

    fn namespace_status(&self, client: LoopbackClient, reader: NamespaceReader) -> BoxFuture<'_, Value> {
        self.0.namespace_status(client, reader)
    }

    fn metrics(&self, out: &mut Scrape) {
        self.0.metrics(out);

        if let Some(keys) = &self.1 {
            backups::write_metrics(
                &DecryptingView::new(keys.store.view(), Some(keys.keyring.clone())),
                out,
            );
        }
    }

    fn has_peers(&self) -> bool {
        self.0.has_peers()
    }
}
