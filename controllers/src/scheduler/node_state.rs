//! One node with the pods that are counted on it, their resources and their ports.
//!
//! Upstream: `pkg/scheduler/framework`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::request::{Amounts, Request};
use super::rules::Rules;
use super::view::{Node, Pod};

/// A port that a pod uses on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostPort {
    pub(crate) ip: String,
    pub(crate) protocol: String,
    pub(crate) port: i32,
}

impl HostPort {
    /// Whether the two ports cannot be used on the same node.
    pub(crate) fn collides(&self, other: &HostPort) -> bool {
        let same = self.port == other.port && self.protocol == other.protocol;
        same && (self.ip == other.ip || any(&self.ip) || any(&other.ip))
    }
}

fn any(ip: &str) -> bool {
    ip.is_empty() || ip == "0.0.0.0" || ip == "::"
}

/// The ports that a pod needs on its node.
pub(crate) fn host_ports(pod: &Pod) -> Vec<HostPort> {
    let sidecars = pod.spec.init_containers.iter().filter(|container| container.restart_policy == "Always");
    let ports = pod.spec.containers.iter().chain(sidecars).flat_map(|container| &container.ports);
    ports
        .filter(|port| port.host_port > 0)
        .map(|port| HostPort {
            ip: port.host_ip.clone(),
            protocol: port.protocol.clone(),
            port: port.host_port,
        })
        .collect()
}

/// A pod that is counted on a node.
#[derive(Debug, Clone)]
pub(crate) struct PlacedPod {
    pub(crate) pod: Arc<Pod>,
    pub(crate) request: runtime::Shared<Request>,
    pub(crate) ports: Vec<HostPort>,
    pub(crate) rules: Option<Arc<Rules>>,
}

impl PlacedPod {
    pub(crate) fn new(pod: Arc<Pod>) -> PlacedPod {
        PlacedPod { request: Request::of(&pod).into(), ports: host_ports(&pod), rules: Rules::of(&pod), pod }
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
    pub(crate) allocatable: Amounts,
    pub(crate) requested: Amounts,
    pub(crate) nonzero: Amounts,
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
    pub(crate) fn has_room(&self, priority: i32, request: &Request) -> bool {
        let lower = self.pods.values().filter(|placed| placed.pod.spec.priority < priority);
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
