//! The pages `/configz`, `/flagz` and `/statusz`, which show how the proxy was started.
//!
//! Upstream: `cmd/kube-proxy/app`.

use jiff::Timestamp;
use json_tree::{Value, json};

use crate::mode::ProxyMode;
use crate::model::{IpFamily, OpenRanges};
use crate::settings::ServiceProxySettings;

/// The paths of the metrics port.
pub(crate) const PATHS: &str = "/configz /flagz /healthz /metrics /proxyMode /statusz";

/// A running proxy.
pub(crate) struct ProxyDescription {
    pub(crate) node: String,
    /// The selected mode, not the requested one.
    pub(crate) mode: ProxyMode,
    pub(crate) pod_cidrs: Vec<String>,
    pub(crate) node_ports: OpenRanges,
    pub(crate) settings: ServiceProxySettings,
    pub(crate) started: Timestamp,
}

impl ProxyDescription {
    /// The fields of a KubeProxyConfiguration that have a counterpart.
    pub(crate) fn configuration(&self) -> Value {
        let settings = &self.settings;
        let masquerade = json!({"masqueradeAll": settings.masquerades_all});

        // The IPVS mode of kube-proxy reads the section `iptables`.
        json!({"kubeproxy.config.k8s.io": {
            "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
            "kind": "KubeProxyConfiguration",
            "hostnameOverride": self.node,
            "mode": self.mode.name(),
            "clusterCIDR": self.pod_cidrs.join(","),
            "nodePortAddresses": self.node_port_ranges(),
            "healthzBindAddress": settings.health_address.to_string(),
            "metricsBindAddress": settings.metrics_address.to_string(),
            "iptables": masquerade.clone(),
            "nftables": masquerade,
            "ipvs": {"scheduler": settings.scheduler.name()},
        }})
    }

    pub(crate) fn flags(&self) -> String {
        let settings = &self.settings;

        let lines = [
            "kube-proxy flagz".to_owned(),
            format!("cluster-cidr={}", self.pod_cidrs.join(",")),
            format!("healthz-bind-address={}", settings.health_address),
            format!("ipvs-scheduler={}", settings.scheduler),
            format!("masquerade-all={}", settings.masquerades_all),
            format!("metrics-bind-address={}", settings.metrics_address),
            format!("name={}", self.node),
            format!("nodeport-addresses={}", self.node_port_ranges().join(",")),
            format!("proxy-mode={}", self.mode),
        ];

        lines.join("\n") + "\n"
    }

    pub(crate) fn status(&self, now: Timestamp) -> String {
        let seconds = now.as_second() - self.started.as_second();

        let lines = [
            "kube-proxy statusz".to_owned(),
            format!("Started: {:.0}", self.started),
            format!(
                "Up: {} hr {:02} min {:02} sec",
                seconds / 3600,
                seconds / 60 % 60,
                seconds % 60
            ),
            format!("Binary version: kontiki {}", env!("CARGO_PKG_VERSION")),
            format!("Paths: {PATHS}"),
        ];

        lines.join("\n") + "\n"
    }

    fn node_port_ranges(&self) -> Vec<String> {
        let families = [IpFamily::V4, IpFamily::V6].into_iter();
        let ranges = families.filter_map(|family| self.node_ports.of(family)).flatten();

        ranges.map(|range| range.to_string()).collect()
    }
}
