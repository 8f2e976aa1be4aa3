//! The metrics of the components that run beside the API server. It serves them, each component on its own.

use std::sync::Arc;

use apiserver::ComponentMetrics;

/// Where the components count their work.
#[derive(Clone, Default)]
pub(super) struct MetricsByComponent {
    pub(super) controllers: controllers::ControllerMetrics,
    pub(super) proxy: netproxy::ProxyMetrics,
    pub(super) agent: nodeagent::AgentMetrics,
}

impl MetricsByComponent {
    /// Writes the metrics of a component. Some components exist only on a worker node.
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

#[cfg(test)]
mod tests {
    use values::metrics::Scrape;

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
        let pages = MetricsByComponent::default().pages(true);

        for (component, names) in METRICS {
            let mut out = Scrape::default();
            assert!(pages(component, &mut out), "{component}");
            let text = out.into_string();

            for name in names {
                assert!(
                    text.contains(&format!("# TYPE {name} ")),
                    "{component} has no {name}"
                );
            }
        }

        assert!(
            !MetricsByComponent::default().pages(false)("kubelet", &mut Scrape::default()),
            "no worker node"
        );
    }
}
