//! One node with the pods that are counted on it, their resources and their ports.
//!
//! Upstream: `pkg/scheduler/framework`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::request::{PodRequests, ResourceAmounts};
use super::rules::AffinityRules;
use super::view::{Node, Pod};

/// A port that a pod uses on its node.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HostPort {
    port: i32,
    protocol: String,
    /// `None` for all addresses.
    ip: Option<String>,
}

impl HostPort {
    /// Whether the port cannot be used on the same node as one of the sorted `others`.
    pub(crate) fn collides(&self, others: &[HostPort]) -> bool {
        let own = (self.port, &self.protocol);
        let first = others.get(others.partition_point(|other| (other.port, &other.protocol) < own));
        let first = first.filter(|first| (first.port, &first.protocol) == own);

        first.is_some_and(|first| {
            self.ip.is_none() || first.ip.is_none() || others.binary_search(self).is_ok()
        })
    }
}

/// The ports that a pod needs on its node, sorted.
pub(crate) fn host_ports(pod: &Pod) -> Arc<[HostPort]> {
    let sidecars = pod
        .spec
        .init_containers
        .iter()
        .filter(|container| container.restart_policy == "Always");

    let ports = pod
        .spec
        .containers
        .iter()
        .chain(sidecars)
        .flat_map(|container| &container.ports);

    let ports = ports.filter(|port| port.host_port > 0).map(|port| HostPort {
        port: port.host_port,
        protocol: port.protocol.clone(),
        ip: Some(port.host_ip.clone()).filter(|ip| !["", "0.0.0.0", "::"].contains(&ip.as_str())),
    });

    let mut ports: Vec<HostPort> = ports.collect();
    ports.sort();

    if ports.is_empty() {
        Arc::default()
    } else {
        ports.into()
    }
}

/// A pod that is counted on a node.
#[derive(Debug, Clone)]
pub(crate) struct PlacedPod {
    pub(crate) pod: Arc<Pod>,
    pub(crate) request: controller_runtime::Interned<PodRequests>,
    pub(crate) ports: Arc<[HostPort]>,
    pub(crate) rules: Option<Arc<AffinityRules>>,
}

impl PlacedPod {
    /// The `similar` pods spare the computation of the request if one has the same.
    pub(crate) fn new<'a>(pod: Arc<Pod>, similar: impl IntoIterator<Item = &'a PlacedPod>) -> PlacedPod {
        let like = similar
            .into_iter()
            .find(|other| PodRequests::has_same_causes(&other.pod, &pod));

        let request = like.map_or_else(|| PodRequests::of(&pod).into(), |like| like.request.clone());

        PlacedPod {
            request,
            ports: host_ports(&pod),
            rules: AffinityRules::of(&pod),
            pod,
        }
    }

    pub(crate) fn uid(&self) -> &str {
        &self.pod.metadata.uid
    }
}

/// A node with its pods.
#[derive(Debug, Clone, Default)]
pub(crate) struct NodeState {
    /// `None` if pods are assigned to a node that does not exist.
    pub(crate) node: Option<Arc<Node>>,
    pub(crate) allocatable: ResourceAmounts,
    pub(crate) requested: ResourceAmounts,
    pub(crate) nonzero: ResourceAmounts,
    /// Number of claims that the pods refer to.
    pub(crate) volumes: usize,
    /// Pods by uid.
    pub(crate) pods: BTreeMap<String, PlacedPod>,
    /// Waiting pods for which other pods of the node were evicted.
    pub(crate) nominated: Vec<PlacedPod>,
    /// Position in the snapshot, and in the results of each class.
    pub(crate) slot: usize,
}

impl NodeState {
    pub(crate) fn put(&mut self, placed: PlacedPod) {
        self.requested.add(&placed.request.exact);
        self.volumes += placed.pod.claim_keys().count();
        self.nonzero.add(&placed.request.nonzero);
        self.pods.insert(placed.pod.metadata.uid.clone(), placed);
    }

    /// Whether a pod fits if pods of a lower priority are evicted.
    pub(crate) fn has_room(&self, priority: i32, request: &PodRequests) -> bool {
        let lower = self
            .pods
            .values()
            .filter(|placed| placed.pod.spec.priority < priority);

        let mut used = self.requested.clone();
        lower.for_each(|placed| used.subtract(&placed.request.exact));

        let fits = |(name, amount): (&str, i64)| {
            // Devices or an extender may provide a resource that the node does not report.
            self.allocatable.get(name) == 0
                || amount == 0
                || amount <= self.allocatable.get(name) - used.get(name)
        };

        request.exact.iter().all(fits)
    }

    pub(crate) fn take(&mut self, uid: &str) -> Option<PlacedPod> {
        let placed = self.pods.remove(uid)?;
        self.requested.subtract(&placed.request.exact);
        self.volumes -= placed.pod.claim_keys().count();
        self.nonzero.subtract(&placed.request.nonzero);
        Some(placed)
    }
}
