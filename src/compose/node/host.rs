//! Keeps the host of a node prepared for its pods, and lets the node be Ready only if that works. Reports its other problems.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use controller_runtime::panics::retrying;
use kontiki_cluster::config::cluster::ClusterSettings;
use kontiki_cluster::config::features::OptionalComponent;
use kontiki_cluster::node_report;
use netproxy::ProxyMode;
use netproxy::host::{DestinationSources, HostNetwork, NetworkReadiness, NetworkRequirements, PodBridge};
use netproxy::model::IpRange;
use tasks::TaskSet;
use tokio_util::sync::CancellationToken;

use super::{NodeClients, NodeConfig};
use crate::compose::metrics::MetricsByComponent;

/// Where the CNI library of all runtimes records the network of each pod.
const CNI_RESULTS: &str = "/var/lib/cni/results";
/// The empty file that the plugin host-local locks while it writes.
const IPAM_LOCK: &str = "lock";
const CNI_FILE: &str = "10-kontiki.conflist";

/// Has to be called before the node agent starts. Returns where the routes and the service proxy report their faults.
pub(super) fn spawn(
    tasks: &mut TaskSet,
    clients: &NodeClients,
    (node, cluster): (&NodeConfig, &ClusterSettings),
    options: &mut nodeagent::AgentOptions,
    stop: &CancellationToken,
) -> Option<NetworkReadiness> {
    remove_empty_records(Path::new(CNI_RESULTS));
    free_unrecorded_addresses(&node.cni_data_dir.join(nodeagent::CNI_NETWORK));

    let families = cluster.cluster_cidr.families();
    let hint = move || netproxy::host::keep_iptables_hint(families.clone());
    tasks.spawn_until(stop, retrying("iptables-hint", hint));

    let folder = node.cni_conf_dir.as_ref();

    if clients.is_separate && folder.is_none() {
        return None;
    }

    let has_services = !clients.is_separate && node.features.has(OptionalComponent::Proxy);

    let bridge = folder.map(|folder| PodBridge {
        configuration: folder.join(CNI_FILE),
        results: CNI_RESULTS.into(),
    });

    let requirements = NetworkRequirements {
        pods: cluster
            .cluster_cidr
            .texts()
            .iter()
            .filter_map(|range| IpRange::parse(range))
            .collect(),
        connects_pods: bridge.is_some(),
        always_tunnels: node.always_tunnels,
        encrypts: cluster.pod_encryption,
        prefers_ipvs: has_services
            && matches!(node.effective_proxy_mode(), ProxyMode::Auto | ProxyMode::Ipvs),
    };

    let verdict = NetworkReadiness::new(options.state_dir());
    let asked = verdict.clone();
    let kept = verdict.clone();

    options.host_check = Some(nodeagent::HostCheck(Arc::new(move |is_ready| {
        asked.complaint(is_ready)
    })));

    let service_ranges = cluster.service_cidr.texts();

    let sources = DestinationSources {
        proxy: clients.proxy.clone(),
        agent: clients.agent.clone(),
        node: node.name.clone(),
        services: service_ranges
            .iter()
            .filter_map(|range| IpRange::parse(range))
            .collect(),
    };

    let keep = move || {
        netproxy::host::keep(
            sources.clone(),
            HostNetwork::new(requirements.clone(), bridge.clone()),
            kept.clone(),
        )
    };

    tasks.spawn_until(stop, retrying("host-network", keep));

    Some(verdict)
}

/// The CNI library does not sync its records, so a power cut leaves recent ones empty. containerd then fails to stop the old
/// sandbox for ever, and its pod never starts again. Without the record, the plugins remove the network by the id of the sandbox.
fn remove_empty_records(folder: &Path) {
    let entries = std::fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .filter(|entry| entry.file_name() != IPAM_LOCK);

    for entry in entries.filter(|entry| {
        entry
            .metadata()
            .is_ok_and(|found| found.is_file() && found.len() == 0)
    }) {
        let path = entry.path();

        match std::fs::remove_file(&path) {
            Ok(()) => tracing::info!(file = %path.display(), "removed an empty record of a pod's network"),
            Err(error) => {
                tracing::warn!(file = %path.display(), %error, "cannot remove an empty record of a pod's network")
            }
        }
    }
}

/// The plugin host-local does not sync either. It finds the addresses of a sandbox by the content of their files, so an empty one
/// would stay reserved for ever.
fn free_unrecorded_addresses(network: &Path) {
    if let Ok(lock) = File::open(network.join(IPAM_LOCK))
        && lock.try_lock().is_ok()
    {
        remove_empty_records(network);
    }
}

/// Starts the report of the host in its Node object. It does not depend on the node agent, which waits for its runtime.
pub(super) fn spawn_report(
    tasks: &mut TaskSet,
    clients: &NodeClients,
    (node, metrics): (&NodeConfig, &MetricsByComponent),
    stop: &CancellationToken,
) {
    let host = node_report::NodeReportSources {
        name: node.name.clone(),
        pods_dir: node.pods_dir.clone(),
        runtime: node.runtime_endpoint.clone(),
        metrics: metrics.agent.clone(),
        problems: node.problems.clone(),
        agent_dir: clients.agent_dir.clone(),
    };

    let client = clients.agent.clone();
    let keep = move || node_report::keep(client.clone(), host.clone());

    tasks.spawn_until(stop, retrying("host-report", keep));
}
