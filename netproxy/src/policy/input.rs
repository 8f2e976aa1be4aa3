//! The fields of NetworkPolicies, pods and nodes that the rules depend on.

use std::net::IpAddr;

use controller_runtime::{LabelSelector, ObjectMetadata, ObjectView, ResourceType};
use json_tree::Value;
use serde::Deserialize;

use crate::model::{IpRange, Protocol, protocol};
use crate::views::{UntypedObject, host_addresses, items, port, text};

/// The resource of [`NetworkPolicy`].
pub const POLICIES: ResourceType =
    ResourceType::namespaced("networking.k8s.io", "v1", "networkpolicies", "NetworkPolicy");

/// Addresses of one node. It reports them itself, and each is an element of a set on all other nodes.
const SOURCES_MAX: usize = 16;

/// A NetworkPolicy.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct NetworkPolicy {
    pub(super) metadata: ObjectMetadata,
    pub(super) spec: NetworkPolicySpec,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct NetworkPolicySpec {
    pub pod_selector: LabelSelector,
    pub policy_types: Vec<String>,
    pub ingress: Vec<NetworkPolicyRule>,
    pub egress: Vec<NetworkPolicyRule>,
}

/// An empty list allows all peers, or all ports.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct NetworkPolicyRule {
    #[serde(alias = "from", alias = "to")]
    pub peers: Vec<NetworkPolicyPeer>,
    pub ports: Vec<Value>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct NetworkPolicyPeer {
    pub pod_selector: Option<LabelSelector>,
    pub namespace_selector: Option<LabelSelector>,
    pub ip_block: Option<Value>,
}

/// A pod.
#[derive(Debug, Clone, Deserialize)]
#[serde(from = "UntypedObject")]
pub struct Pod {
    pub(super) metadata: ObjectMetadata,
    pub(super) node: String,
    /// False in the host's network, and after the pod has ended: its addresses then belong to others.
    pub(super) has_network: bool,
    pub(super) addresses: Vec<IpAddr>,
    /// The ports that have a name.
    pub(super) ports: Vec<(String, Protocol, u16)>,
}

impl From<UntypedObject> for Pod {
    fn from(
        UntypedObject {
            mut metadata,
            spec,
            status,
            ..
        }: UntypedObject,
    ) -> Self {
        (metadata.annotations, metadata.owner_references) = Default::default();

        let sidecars = items(&spec["initContainers"])
            .iter()
            .filter(|container| container["restartPolicy"] == "Always");

        let ports = items(&spec["containers"])
            .iter()
            .chain(sidecars)
            .flat_map(|container| items(&container["ports"]));

        let named = |found: &Value| {
            Some((
                found["name"].as_str()?.to_owned(),
                protocol(found["protocol"].as_str())?,
                port(&found["containerPort"])?,
            ))
        };

        Self {
            metadata,
            node: text(&spec["nodeName"]).to_owned(),
            has_network: spec["hostNetwork"] != true
                && !matches!(text(&status["phase"]), "Succeeded" | "Failed"),
            addresses: items(&status["podIPs"])
                .iter()
                .filter_map(|entry| text(&entry["ip"]).parse().ok())
                .collect(),
            ports: ports.filter_map(named).collect(),
        }
    }
}

impl Pod {
    /// Whether both states of a pod lead to the same rules.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        let [one, other] = [self, other].map(|pod| {
            (
                &pod.metadata.uid,
                &pod.metadata.labels,
                &pod.node,
                pod.has_network,
                &pod.addresses,
            )
        });

        one == other
    }
}

/// A node.
#[derive(Debug, Deserialize)]
#[serde(from = "UntypedObject")]
pub(super) struct Node {
    metadata: ObjectMetadata,
    /// The addresses from which it connects to pods. Its tunnels have the first address of its pod range.
    pub sources: Vec<IpAddr>,
}

impl From<UntypedObject> for Node {
    fn from(
        UntypedObject {
            mut metadata,
            spec,
            status,
            ..
        }: UntypedObject,
    ) -> Self {
        (metadata.annotations, metadata.labels) = Default::default();

        let tunnels = items(&spec["podCIDRs"])
            .iter()
            .filter_map(|range| Some(IpRange::parse(text(range))?.first()));

        let internal = host_addresses(&status).filter_map(|found| text(&found["address"]).parse().ok());

        Self {
            metadata,
            sources: tunnels.chain(internal).take(SOURCES_MAX).collect(),
        }
    }
}

impl ObjectView for Node {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl ObjectView for NetworkPolicy {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}

impl ObjectView for Pod {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }
}
