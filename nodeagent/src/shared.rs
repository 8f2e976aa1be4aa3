//! What all workers of one agent share.

use std::sync::{Arc, RwLock};

use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Notify, watch};

use crate::Options;
use crate::cgroups::Cgroups;
use crate::container::downward::Place;
use crate::events::Recorder;
use crate::images::Images;
use crate::node::facts::Facts;
use crate::node::support::Support;
use crate::objects::Objects;
use crate::plugins::devices::Devices;
use crate::plugins::registry::Registry;
use crate::pod::spec;
use crate::pressure::plan::Strain;
use crate::runtime::Runtime;
use crate::state::State;
use crate::turns::Turns;

/// Handles and constant facts.
pub struct Shared {
    pub options: Options,
    pub runtime: Arc<dyn Runtime>,
    /// Name of the runtime, the prefix of every container id.
    pub runtime_name: String,
    pub objects: Objects,
    pub images: Images,
    pub recorder: Recorder,
    pub facts: Facts,
    pub cgroups: Arc<Cgroups>,
    /// What the runtime supports, as of its last status.
    pub support: RwLock<Support>,
    pub state: State,
    pub plugins: Registry,
    pub devices: Devices,
    pub turns: Turns,
    pub strain: watch::Sender<Strain>,
    /// Notified when CPUs become exclusive or shared.
    pub cpus_changed: Notify,
}

impl Shared {
    /// Returns the node's addresses, the primary one first.
    pub fn node_ips(&self) -> Vec<String> {
        let second = self.options.node_ip_secondary;
        std::iter::once(self.options.node_ip).chain(second).map(|ip| ip.to_string()).collect()
    }

    /// Returns the facts for the downward API of a pod with these addresses.
    pub fn place(&self, pod: &Pod, pod_ips: &[String]) -> Place {
        let host_ips = self.node_ips();
        let pod_ips = if spec::host_network(pod) { host_ips.clone() } else { pod_ips.to_vec() };
        Place {
            host_ips,
            pod_ips,
            allocatable_cpu: i128::from(self.facts.allocatable_cpu()),
            allocatable_memory: i128::from(self.facts.allocatable_memory()),
        }
    }
}
