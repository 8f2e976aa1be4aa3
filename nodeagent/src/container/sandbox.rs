//! The CRI configuration of a pod's sandbox.

use std::collections::HashMap;

use k8s_openapi::api::core::v1::{Pod, Sysctl};
use proto::cri::{
    DnsConfig, LinuxPodSandboxConfig, PodSandboxConfig, PodSandboxMetadata, PortMapping, Protocol,
};

use super::isolation::PodIsolation;
use super::sysctls;
use super::{NODE_LABEL, files, labels, security};
use crate::AgentOptions;
use crate::model::{resources, spec};

/// Returns the configuration. Only `attempt` may differ between two sandboxes of one pod.
pub fn config(
    pod: &Pod,
    attempt: u32,
    dns: DnsConfig,
    cgroup_parent: String,
    isolation: &PodIsolation,
    options: &AgentOptions,
) -> PodSandboxConfig {
    let name = spec::name(pod);
    let namespace = spec::namespace(pod);
    let uid = spec::uid(pod);

    let mut labels: HashMap<String, String> = pod
        .metadata
        .labels
        .clone()
        .unwrap_or_default()
        .into_iter()
        .collect();

    labels.extend([
        (labels::POD_NAME.to_owned(), name.to_owned()),
        (labels::POD_NAMESPACE.to_owned(), namespace.to_owned()),
        (labels::POD_UID.to_owned(), uid.to_owned()),
        (NODE_LABEL.to_owned(), options.node_name.clone()),
    ]);

    // In the node's network, the runtime uses the node's host name and rejects any other.
    let hostname = if spec::host_network(pod) {
        String::new()
    } else {
        files::hostname(pod, &options.cluster_domain)
    };

    let sysctls = spec::spec(pod)
        .security_context
        .as_ref()
        .and_then(|context| context.sysctls.clone());

    let [overhead, resources] = resources::sandbox_resources(pod).map(Some);

    PodSandboxConfig {
        metadata: Some(PodSandboxMetadata {
            name: name.to_owned(),
            uid: uid.to_owned(),
            namespace: namespace.to_owned(),
            attempt,
        }),
        hostname,
        log_directory: options
            .pod_log_dir(namespace, name, uid)
            .to_string_lossy()
            .into_owned(),
        dns_config: Some(dns),
        port_mappings: port_mappings(pod),
        labels,
        annotations: pod
            .metadata
            .annotations
            .clone()
            .unwrap_or_default()
            .into_iter()
            .collect(),
        linux: Some(LinuxPodSandboxConfig {
            cgroup_parent,
            security_context: Some(security::of_sandbox(pod, isolation)),
            sysctls: sysctls
                .unwrap_or_default()
                .into_iter()
                .map(|Sysctl { name, value }| (sysctls::with_dots(&name), value))
                .collect(),
            overhead,
            resources,
        }),
    }
}

/// Returns the container ports that are also published on the node.
fn port_mappings(pod: &Pod) -> Vec<PortMapping> {
    if spec::host_network(pod) {
        return Vec::new();
    }

    let ports = spec::containers(pod).flat_map(|(_, container)| container.ports.iter().flatten());

    ports
        .filter_map(|port| {
            Some(PortMapping {
                protocol: match port.protocol.as_deref() {
                    Some("UDP") => Protocol::Udp.into(),
                    Some("SCTP") => Protocol::Sctp.into(),
                    _ => Protocol::Tcp.into(),
                },
                container_port: port.container_port,
                host_port: port.host_port.filter(|port| *port > 0)?,
                host_ip: port.host_ip.clone().unwrap_or_default(),
            })
        })
        .collect()
}
