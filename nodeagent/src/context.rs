//! The state that all workers of one agent share.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod};
use parking_lot::{Mutex, RwLock};
use proto::cri::LinuxContainerResources;
use tokio::sync::{Notify, watch};

use crate::AgentOptions;
use crate::cgroups::Cgroups;
use crate::container::downward::DownwardValues;
use crate::events::NodeEventRecorder;
use crate::evidence::EvidenceSender;
use crate::host::facts::HostFacts;
use crate::images::ImagePuller;
use crate::locks::KeyedLocks;
use crate::model::gates::NodeGates;
use crate::model::memory::{self, MemoryRules};
use crate::model::pressure::NodePressure;
use crate::model::sandbox_failures::SandboxFailures;
use crate::model::{resources, spec};
use crate::objects::PodObjectCache;
use crate::options::PodRules;
use crate::plugins::devices::DevicePlugins;
use crate::plugins::registry::PluginRegistry;
use crate::runtime::ContainerRuntime;
use crate::runtime::support::RuntimeSupport;
use crate::settings::ReservationPolicy;
use crate::state::StateDb;

/// The settings, the clients and the facts about the host.
pub struct AgentContext {
    pub options: AgentOptions,
    pub pod_rules: PodRules,
    pub runtime: Arc<dyn ContainerRuntime>,
    /// Name of the runtime, the prefix of every container id.
    pub runtime_name: String,
    pub objects: PodObjectCache,
    pub images: ImagePuller,
    pub recorder: NodeEventRecorder,
    pub evidence: EvidenceSender,
    pub facts: HostFacts,
    pub cgroups: Arc<Cgroups>,
    pub gates: watch::Sender<NodeGates>,
    /// The features of the runtime, as of its last status.
    pub support: RwLock<RuntimeSupport>,
    pub state: StateDb,
    pub plugins: PluginRegistry,
    pub devices: DevicePlugins,
    pub locks: KeyedLocks,
    /// The uid of a pod is locked while a backup pauses it or runs its hooks.
    pub pauses: KeyedLocks,
    pub node_pressure: watch::Sender<NodePressure>,
    /// Notified when CPUs become exclusive or shared.
    pub cpus_changed: Notify,
    /// Notified when a pod gets no sandbox.
    pub sandbox_failed: Notify,
    pub sandbox_failures: Mutex<SandboxFailures>,
}

impl AgentContext {
    /// Returns the gates that are enabled now.
    pub fn gates(&self) -> NodeGates {
        *self.gates.borrow()
    }

    /// Returns `None` without the gate MemoryQoS.
    pub fn reservation_policy(&self) -> Option<ReservationPolicy> {
        let policy = self.options.kubelet.memory_reservation_policy;
        self.gates().protects_memory.then_some(policy)
    }

    /// Returns the limits of a container on this node.
    pub fn container_resources(&self, pod: &Pod, container: &Container) -> LinuxContainerResources {
        let host = self.cgroups.host();
        let mut limits = resources::container_resources(pod, container, host);

        if !host.is_v2 {
            return limits;
        }

        let gates = self.gates();
        let settings = &self.options.kubelet;

        let rules = MemoryRules {
            capacity: self.facts.memory_bytes,
            allocatable: self.facts.allocatable_memory(),
            swap: (settings.shares_swap() && host.limits_swap).then_some(self.facts.swap_bytes),
            reserves: self.reservation_policy() == Some(ReservationPolicy::TieredReservation),
            throttling: if gates.protects_memory {
                settings.throttling(gates.is_preview)
            } else {
                None
            },
        };

        for (file, value) in memory::files(pod, container, rules) {
            limits.unified.insert(file.to_owned(), value);
        }

        limits
    }

    /// Returns the node's addresses, the primary one first.
    pub fn node_ips(&self) -> Vec<String> {
        let second = self.options.node_ip_secondary;

        std::iter::once(self.options.node_ip)
            .chain(second)
            .map(|ip| ip.to_string())
            .collect()
    }

    /// Returns the values for the downward API of a pod with these addresses.
    pub fn downward_values(&self, pod: &Pod, pod_ips: &[String]) -> DownwardValues {
        let host_ips = self.node_ips();

        let pod_ips = if spec::host_network(pod) {
            host_ips.clone()
        } else {
            pod_ips.to_vec()
        };

        DownwardValues {
            host_ips,
            pod_ips,
            allocatable_cpu: i128::from(self.facts.allocatable_cpu()),
            allocatable_memory: i128::from(self.facts.allocatable_memory()),
            allocatable_disk: i128::from(self.facts.allocatable_disk()),
        }
    }
}
