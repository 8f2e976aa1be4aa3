//! The metrics of the components that run beside the API server. It serves them, one page for each component.

use std::sync::Arc;

use apiserver::{ComponentMetrics, Host, Local};
use futures::future::BoxFuture;
use json_tree::Value;
use kontiki_backup::schedule::Backups;
use kontiki_cluster::keys::rotation::Keys;
use kontiki_cluster::peers::Peers;
use kontiki_cluster::status::{Reporter, ServerParts};
use kontiki_volumes::backups;
use kontiki_volumes::inventory::State;
use values::metrics::Text;

use super::ServerConfig;

/// Where the components count their work.
#[derive(Clone, Default)]
pub(super) struct Metrics {
    pub(super) controllers: controllers::Metrics,
    pub(super) proxy: netproxy::Metrics,
    pub(super) agent: nodeagent::Metrics,
}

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

impl Metrics {
    /// The pages of the components. Some of them exist only on a worker node.
    pub(super) fn pages(&self, is_worker: bool) -> ComponentMetrics {
        let metrics = self.clone();
        Arc::new(move |component, out| {
            match component {
                "kube-controller-manager" => metrics.controllers.write_controllers(out),
                "kube-scheduler" => metrics.controllers.write_scheduler(out),
                "kube-proxy" if is_worker => metrics.proxy.write(out),
                "kubelet" if is_worker => metrics.agent.write(out),
                "cadvisor" if is_worker => metrics.agent.write_containers(out),
                _ => return false,
            }
            true
        })
    }
}

impl Host for WithVolumes {
    fn status(&self, client: Local) -> BoxFuture<'_, Value> {
        self.0.status(client)
    }

    fn metrics(&self, out: &mut Text) {
        self.0.metrics(out);
        if let Some(keys) = &self.1 {
            backups::write_metrics(&State::new(keys.store.view(), Some(keys.keyring.clone())), out);
        }
    }

    fn has_peers(&self) -> bool {
        self.0.has_peers()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The metrics that kubernetes-mixin reads from the components of a worker node. docs/reference/metrics.md lists them for users,
    /// and what is missing.
    const METRICS: [(&str, &[&str]); 2] = [
        (
            "kube-proxy",
            &[
                "kubeproxy_network_programming_duration_seconds",
                "kubeproxy_sync_proxy_rules_duration_seconds",
            ],
        ),
        (
            "kubelet",
            &[
                "kubelet_pleg_relist_duration_seconds",
                "kubelet_pod_start_duration_seconds",
                "kubelet_pod_worker_duration_seconds",
                "kubelet_runtime_operations_duration_seconds",
                "kubelet_runtime_operations_errors_total",
                "kubelet_runtime_operations_total",
            ],
        ),
    ];

    #[test]
    fn worker_nodes_have_the_metrics_of_their_dashboards() {
        let pages = Metrics::default().pages(true);
        for (component, names) in METRICS {
            let mut out = Text::default();
            assert!(pages(component, &mut out), "{component}");
            let text = out.into_string();
            for name in names {
                assert!(text.contains(&format!("# TYPE {name} ")), "{component} has no {name}");
            }
        }
        assert!(!Metrics::default().pages(false)("kubelet", &mut Text::default()), "no worker node");
    }
}
