//! The settings with which the pods that name one scheduler are placed. The defaults are upstream's.
//!
//! Upstream: `pkg/scheduler/profile`, `pkg/scheduler/apis/config/v1`.

use std::collections::BTreeMap;
use std::time::Duration;

use api_objects::node_affinity::NodeAffinity;

use super::plugin::{SchedulerPlugin, SchedulerPlugins};
use super::view::TopologySpreadConstraint;

/// The scheduler of pods that name none.
pub(crate) const DEFAULT_NAME: &str = "default-scheduler";
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";
/// Number of suitable nodes that are compared at least.
const SAMPLE_MIN: usize = 100;
/// The shape that prefers the node with the largest free share.
pub(super) const LEAST_USED: [(i64, i64); 2] = [(0, 100), (100, 0)];

#[derive(Debug, Clone)]
pub(crate) struct SchedulerProfile {
    pub(crate) name: String,
    /// Share of all nodes after which the search for suitable ones ends. With zero, it depends on their number.
    pub(crate) sample_percent: usize,
    pub(crate) filters: SchedulerPlugins,
    pub(crate) preempts: bool,
    /// The plugins that score nodes.
    pub(crate) weights: BTreeMap<SchedulerPlugin, i64>,
    /// Extended resources, and domains of them, that need not fit.
    pub(crate) ignored: Vec<String>,
    /// The score of a node by the percentage of a resource that is requested; linear between these points.
    pub(crate) shape: Vec<(i64, i64)>,
    /// Whether the strategy is RequestedToCapacityRatio, which rounds differently and leaves out scores of zero.
    pub(crate) is_ratio: bool,
    /// The resources for that score, with weights.
    pub(crate) scored: Vec<(String, i64)>,
    /// The resources that should be used evenly.
    pub(crate) balanced: Vec<(String, i64)>,
    /// Like `shape`, for the storage that a pod's unbound claims would take. Without points, storage does not count.
    pub(crate) storage_shape: Vec<(i64, i64)>,
    /// Applies to each pod in addition to its own.
    pub(crate) added_affinity: NodeAffinity,
    /// How much a pod prefers the place of pods that require it nearby.
    pub(crate) hard_affinity_weight: i64,
    pub(crate) ignores_preferences_of_others: bool,
    /// For replicas without constraints.
    pub(crate) default_spread: Vec<TopologySpreadConstraint>,
    /// Whether these are the built-in constraints, which also score the nodes that lack one of their labels.
    pub(crate) is_system_spread: bool,
    /// Number and percentage of the nodes on which evictions are compared at least.
    pub(crate) candidates_min: usize,
    pub(crate) candidates_percent: usize,
    /// Time for provisioners to create volumes, and for drivers to attach devices.
    pub(crate) volumes_max: Duration,
    pub(crate) devices_max: Duration,
}

impl Default for SchedulerProfile {
    fn default() -> Self {
        let usual = || vec![("cpu".to_owned(), 1), ("memory".to_owned(), 1)];

        let spread = |key: &str, max_skew| TopologySpreadConstraint {
            topology_key: key.to_owned(),
            max_skew,
            ..Default::default()
        };

        SchedulerProfile {
            name: DEFAULT_NAME.to_owned(),
            sample_percent: 0,
            filters: SchedulerPlugins::ALL,
            preempts: true,
            weights: BTreeMap::from([
                (SchedulerPlugin::TaintToleration, 3),
                (SchedulerPlugin::NodeAffinity, 2),
                (SchedulerPlugin::InterPodAffinity, 2),
                (SchedulerPlugin::PodTopologySpread, 2),
                (SchedulerPlugin::DynamicResources, 2),
                (SchedulerPlugin::NodeResourcesFit, 1),
                (SchedulerPlugin::NodeResourcesBalancedAllocation, 1),
                (SchedulerPlugin::ImageLocality, 1),
                (SchedulerPlugin::VolumeBinding, 1),
            ]),
            ignored: Vec::new(),
            shape: LEAST_USED.to_vec(),
            is_ratio: false,
            scored: usual(),
            balanced: usual(),
            storage_shape: Vec::new(),
            added_affinity: NodeAffinity::default(),
            hard_affinity_weight: 1,
            ignores_preferences_of_others: false,
            default_spread: vec![spread(HOSTNAME, 3), spread("topology.kubernetes.io/zone", 5)],
            is_system_spread: true,
            candidates_min: 100,
            candidates_percent: 10,
            volumes_max: Duration::from_mins(10),
            devices_max: Duration::from_mins(10),
        }
    }
}

impl SchedulerProfile {
    pub(crate) fn weight(&self, plugin: SchedulerPlugin) -> i64 {
        self.weights.get(&plugin).copied().unwrap_or(0)
    }

    /// Number of suitable nodes after which the search ends.
    pub(crate) fn sample(&self, nodes: usize) -> usize {
        let percent = match self.sample_percent {
            0 => 50_usize.saturating_sub(nodes / 125).max(5),
            percent => percent,
        };

        (nodes * percent / 100).max(SAMPLE_MIN)
    }

    /// Whether the profile leaves the size of the sample open, and only spreads the load.
    pub(crate) fn is_plain(&self) -> bool {
        self.sample_percent == 0
            && self.shape == LEAST_USED
            && self.is_system_spread
            && self.added_affinity.preferred.is_empty()
    }

    pub(crate) fn ignores(&self, resource: &str) -> bool {
        let Some((domain, _)) = resource.split_once('/') else {
            return false;
        };

        self.ignored
            .iter()
            .any(|ignored| ignored == resource || ignored == domain)
    }
}
