//! Content of the Node object at registration, and its status.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, Node, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeSpec,
    NodeStatus, NodeSwapStatus, NodeSystemInfo,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use proto::cri::Image;

use crate::AgentOptions;
use crate::host::facts::HostFacts;
use crate::images::is_pushed;
use crate::runtime::support::RuntimeSupport;

/// Annotation of a node whose volumes are attached by the controllers.
pub const MANAGED: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// Annotation that tells a cloud-controller-manager which addresses of the machine the node uses.
pub const PROVIDED_ADDRESSES: &str = "alpha.kubernetes.io/provided-node-ip";

/// The features that the scheduler and the API server may rely on, sorted. Every node has all of them.
const DECLARED_FEATURES: [&str; 4] = [
    "ExtendWebSocketsToKubelet",
    "InPlacePodLevelResourcesVerticalScaling",
    "InPlacePodVerticalScalingInitContainers",
    "RestartAllContainersOnContainerExits",
];

/// Number of listed images. The largest ones are listed.
const IMAGES_MAX: usize = 50;
/// Number of listed names per image.
const NAMES_MAX: usize = 5;

/// Observations for one status.
#[derive(Debug, Clone, Default)]
pub struct NodeObservation {
    /// The reason why pods cannot run; `None` if they can.
    pub not_ready: Option<String>,
    pub images: Vec<Image>,
    /// Name and version, as in `containerd://1.6.20`.
    pub runtime_version: String,
    /// Port of the HTTPS server, if it runs.
    pub port: Option<u16>,
    /// What the runtime supports.
    pub support: RuntimeSupport,
    /// For each resource of a device plugin, the number of all devices and of the healthy ones.
    pub devices: Vec<(String, usize, usize)>,
    /// Types of the conditions for pressure that are true.
    pub pressure: BTreeSet<&'static str>,
    pub now: Timestamp,
}

/// Returns the labels that the agent sets.
pub fn own_labels(options: &AgentOptions, facts: &HostFacts) -> BTreeMap<String, String> {
    let arch = facts.architecture.as_str();

    let own = [
        ("kubernetes.io/hostname", options.node_name.as_str()),
        ("kubernetes.io/os", "linux"),
        ("kubernetes.io/arch", arch),
        ("beta.kubernetes.io/os", "linux"),
        ("beta.kubernetes.io/arch", arch),
    ];

    let own = own
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value.to_owned()));

    own.chain(options.node_labels.iter().cloned()).collect()
}

/// Returns the value of [`PROVIDED_ADDRESSES`], or `None` without a cloud provider.
pub fn provided_addresses(options: &AgentOptions) -> Option<String> {
    let addresses = std::iter::once(options.node_ip).chain(options.node_ip_secondary);
    let addresses: Vec<String> = addresses.map(|address| address.to_string()).collect();
    options.has_cloud_provider.then(|| addresses.join(","))
}

/// Returns the Node object to register.
pub fn fresh(options: &AgentOptions, facts: &HostFacts, observation: &NodeObservation) -> Node {
    let mut annotations = BTreeMap::from([(MANAGED.to_owned(), "true".to_owned())]);
    let mut taints = options.node_taints.clone();

    if let Some(addresses) = provided_addresses(options) {
        annotations.insert(PROVIDED_ADDRESSES.to_owned(), addresses);

        taints.push(k8s_openapi::api::core::v1::Taint {
            key: "node.cloudprovider.kubernetes.io/uninitialized".to_owned(),
            value: Some("true".to_owned()),
            effect: "NoSchedule".to_owned(),
            time_added: None,
        });
    }

    Node {
        metadata: ObjectMeta {
            name: Some(options.node_name.clone()),
            labels: Some(own_labels(options, facts)),
            annotations: Some(annotations),
            ..ObjectMeta::default()
        },
        spec: Some(NodeSpec {
            taints: (!taints.is_empty()).then_some(taints),
            ..NodeSpec::default()
        }),
        status: Some(status(options, facts, observation, &NodeStatus::default())),
    }
}

/// Returns the new status. Conditions that have not changed keep the transition time of `old`.
pub fn status(
    options: &AgentOptions,
    facts: &HostFacts,
    observation: &NodeObservation,
    old: &NodeStatus,
) -> NodeStatus {
    let quantities =
        |cpu_millis: u64, memory: u64, disk: u64, only_healthy: bool| -> BTreeMap<String, Quantity> {
            let cpu = match cpu_millis % 1000 {
                0 => (cpu_millis / 1000).to_string(),
                _ => format!("{cpu_millis}m"),
            };

            [
                ("cpu", cpu),
                ("memory", format!("{}Ki", memory / 1024)),
                (
                    "ephemeral-storage",
                    if disk == facts.disk_bytes {
                        format!("{}Ki", disk / 1024)
                    } else {
                        disk.to_string()
                    },
                ),
                ("pods", options.max_pods.to_string()),
            ]
            .into_iter()
            .chain(
                facts
                    .huge_pages
                    .iter()
                    .map(|(name, bytes)| (name.as_str(), format!("{}Ki", bytes / 1024))),
            )
            .chain(observation.devices.iter().map(|(name, all, healthy)| {
                (
                    name.as_str(),
                    if only_healthy { healthy } else { all }.to_string(),
                )
            }))
            .map(|(key, value)| (key.to_owned(), Quantity(value)))
            .collect()
        };

    let address = |type_: &str, address: String| NodeAddress {
        address,
        type_: type_.to_owned(),
    };

    let ips = std::iter::once(options.node_ip).chain(options.node_ip_secondary);
    let mut addresses: Vec<NodeAddress> = ips.map(|ip| address("InternalIP", ip.to_string())).collect();

    addresses.extend(
        options
            .external_ips
            .iter()
            .map(|ip| address("ExternalIP", ip.to_string())),
    );

    addresses.push(address("Hostname", options.node_name.clone()));

    NodeStatus {
        addresses: Some(addresses),
        capacity: Some(quantities(
            facts.cpu_millis,
            facts.memory_bytes,
            facts.disk_bytes,
            false,
        )),
        allocatable: Some(quantities(
            facts.allocatable_cpu(),
            facts.allocatable_memory(),
            facts.allocatable_disk(),
            true,
        )),
        conditions: Some(conditions(
            observation,
            old.conditions.as_deref().unwrap_or_default(),
        )),
        daemon_endpoints: observation.port.map(|port| NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: port.into() }),
        }),
        images: Some(images(&observation.images)),
        node_info: Some(NodeSystemInfo {
            architecture: facts.architecture.clone(),
            boot_id: facts.boot_id.clone(),
            container_runtime_version: observation.runtime_version.clone(),
            kernel_version: facts.kernel_version.clone(),
            kube_proxy_version: String::new(),
            kubelet_version: options.version.clone(),
            machine_id: facts.machine_id.clone(),
            operating_system: "linux".into(),
            os_image: facts.os_image.clone(),
            swap: (facts.swap_bytes > 0).then(|| NodeSwapStatus {
                capacity: i64::try_from(facts.swap_bytes).ok(),
            }),
            system_uuid: facts.system_uuid.clone(),
        }),
        runtime_handlers: observation.support.node_handlers(),
        declared_features: Some(DECLARED_FEATURES.map(str::to_owned).into()),
        features: observation.support.node_features(),
        ..NodeStatus::default()
    }
}

fn conditions(observation: &NodeObservation, old: &[NodeCondition]) -> Vec<NodeCondition> {
    let ready = match &observation.not_ready {
        None => (
            "Ready",
            true,
            "KubeletReady",
            "kubelet is posting ready status".to_owned(),
        ),
        Some(why) => ("Ready", false, "KubeletNotReady", why.clone()),
    };

    let fine = [
        (
            "MemoryPressure",
            "KubeletHasSufficientMemory",
            "kubelet has sufficient memory available",
        ),
        (
            "DiskPressure",
            "KubeletHasNoDiskPressure",
            "kubelet has no disk pressure",
        ),
        (
            "PIDPressure",
            "KubeletHasSufficientPID",
            "kubelet has sufficient PID available",
        ),
    ];

    let short = [
        (
            "KubeletHasInsufficientMemory",
            "kubelet has insufficient memory available",
        ),
        ("KubeletHasDiskPressure", "kubelet has disk pressure"),
        (
            "KubeletHasInsufficientPID",
            "kubelet has insufficient PID available",
        ),
    ];

    let pressure = fine
        .into_iter()
        .zip(short)
        .map(
            |((kind, reason, message), short)| match observation.pressure.contains(kind) {
                true => (kind, true, short.0, short.1.to_owned()),
                false => (kind, false, reason, message.to_owned()),
            },
        );

    let all = pressure.chain([ready]);

    all.map(|(kind, status, reason, message)| {
        let status = if status { "True" } else { "False" };

        let before = old
            .iter()
            .find(|condition| condition.type_ == kind && condition.status == status);

        NodeCondition {
            type_: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_heartbeat_time: Some(Time(observation.now)),
            last_transition_time: before
                .and_then(|before| before.last_transition_time.clone())
                .or(Some(Time(observation.now))),
        }
    })
    .collect()
}

/// Pushed images are left out: their names and digests concern only their namespaces.
fn images(images: &[Image]) -> Vec<ContainerImage> {
    let shown = |image: &Image| {
        let all = || image.repo_digests.iter().chain(&image.repo_tags);

        let names: Vec<_> = all()
            .filter(|name| !is_pushed(name))
            .take(NAMES_MAX)
            .cloned()
            .collect();

        (!names.is_empty() || all().next().is_none()).then(|| ContainerImage {
            names: Some(names),
            size_bytes: i64::try_from(image.size).ok(),
        })
    };

    let mut listed: Vec<ContainerImage> = images.iter().filter_map(shown).collect();

    listed.sort_by(|a, b| {
        b.size_bytes
            .cmp(&a.size_bytes)
            .then_with(|| a.names.cmp(&b.names))
    });

    listed.truncate(IMAGES_MAX);
    listed
}

/// Whether two statuses differ in anything but the heartbeat times.
pub fn differs(a: &NodeStatus, b: &NodeStatus) -> bool {
    let still = |status: &NodeStatus| {
        let mut status = status.clone();

        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
        }

        status
    };

    still(a) != still(b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushed_images_are_not_listed() {
        let image = |names: &str| Image {
            repo_tags: names.split(' ').map(str::to_owned).collect(),
            ..Image::default()
        };

        let listed = images(
            &[
                "pushed.kontiki.invalid/a/r/b:1",
                "pushed.kontiki.invalid/a/r/c:1 r/c:1",
            ]
            .map(image),
        );

        assert_eq!(
            listed.into_iter().map(|image| image.names).collect::<Vec<_>>(),
            [Some(vec!["r/c:1".to_owned()])]
        );
    }
}
