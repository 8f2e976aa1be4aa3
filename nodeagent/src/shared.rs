//! The state that all workers of one agent share.

use std::sync::{Arc, RwLock};

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Notify, watch};

use crate::Options;
use crate::cgroups::Cgroups;
use crate::container::downward::DownwardValues;
use crate::events::Recorder;
use crate::host::facts::HostFacts;
use crate::images::Images;
use crate::locks::KeyedLocks;
use crate::model::pressure::NodePressure;
use crate::model::spec;
use crate::objects::Objects;
use crate::options::PodRules;
use crate::plugins::devices::Devices;
use crate::plugins::registry::Registry;
use crate::runtime::Runtime;
use crate::runtime::support::Support;
use crate::state::State;

/// The settings, the clients and the facts about the host.
pub struct Shared {
    pub options: Options,
    pub pod_rules: PodRules,
    pub runtime: Arc<dyn Runtime>,
    /// Name of the runtime, the prefix of every container id.
    pub runtime_name: String,
    pub objects: Objects,
    pub images: Images,
    pub recorder: Recorder,
    pub facts: HostFacts,
    pub cgroups: Arc<Cgroups>,
    /// The features of the runtime, as of its last status.
    pub support: RwLock<Support>,
    pub state: State,
    pub plugins: Registry,
    pub devices: Devices,
    pub locks: KeyedLocks,
    /// The uid of a pod is locked while a backup pauses it or runs its hooks.
    pub pauses: KeyedLocks,
    pub node_pressure: watch::Sender<NodePressure>,
    /// Notified when CPUs become exclusive or shared.
    pub cpus_changed: Notify,
}

impl Shared {
    /// Returns the node's addresses, the primary one first.
    pub fn node_ips(&self) -> Vec<String> {
        let second = self.options.node_ip_secondary;
        std::iter::once(self.options.node_ip).chain(second).map(|ip| ip.to_string()).collect()
    }

    /// Returns the values for the downward API of a pod with these addresses.
    pub fn downward_values(&self, pod: &Pod, pod_ips: &[String]) -> DownwardValues {
        let host_ips = self.node_ips();
        let pod_ips = if spec::host_network(pod) { host_ips.clone() } else { pod_ips.to_vec() };
        DownwardValues {
            host_ips,
            pod_ips,
            allocatable_cpu: i128::from(self.facts.allocatable_cpu()),
            allocatable_memory: i128::from(self.facts.allocatable_memory()),
            allocatable_disk: i128::from(self.facts.allocatable_disk()),
        }
    }
}
