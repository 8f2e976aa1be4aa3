//! The names of upstream's scheduling plugins, and the reasons with which they reject nodes.
//!
//! Upstream: `pkg/scheduler/framework/plugins/names`.

use std::sync::Arc;

use serde::Deserialize;

/// A scheduling plugin of upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Deserialize)]
pub(crate) enum SchedulerPlugin {
    NodeUnschedulable,
    NodeName,
    TaintToleration,
    NodeAffinity,
    NodePorts,
    NodeResourcesFit,
    VolumeRestrictions,
    NodeVolumeLimits,
    VolumeBinding,
    VolumeZone,
    PodTopologySpread,
    InterPodAffinity,
    DynamicResources,
    NodeResourcesBalancedAllocation,
    ImageLocality,
    DefaultPreemption,
    NodeDeclaredFeatures,
    SchedulingGates,
    GangScheduling,
    PrioritySort,
    DefaultBinder,
    /// Stands for all extenders.
    #[serde(skip)]
    Extender,
}

/// A set of plugins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SchedulerPlugins(u32);

impl SchedulerPlugins {
    pub(crate) const ALL: SchedulerPlugins = SchedulerPlugins(u32::MAX);
    pub(crate) const NONE: SchedulerPlugins = SchedulerPlugins(0);

    pub(crate) fn has(self, plugin: SchedulerPlugin) -> bool {
        self.0 & 1 << plugin as u32 != 0
    }

    pub(crate) fn set(&mut self, plugin: SchedulerPlugin, has: bool) {
        self.0 = self.0 & !(1 << plugin as u32) | u32::from(has) << plugin as u32;
    }
}

/// The reason why a node is not suitable.
#[derive(Debug, Clone)]
pub(crate) struct NodeRejection {
    pub(crate) plugin: SchedulerPlugin,
    pub(crate) reasons: RejectionReasons,
    /// Evicting pods from the node would not help.
    pub(crate) unresolvable: bool,
}

/// Texts that are copied without an allocation, because a pod may be rejected by thousands of nodes.
#[derive(Debug, Clone)]
pub(crate) enum RejectionReasons {
    Fixed(&'static str),
    Written(Arc<[String]>),
}

impl NodeRejection {
    pub(crate) fn new(plugin: SchedulerPlugin, reason: &'static str, unresolvable: bool) -> NodeRejection {
        NodeRejection {
            plugin,
            reasons: RejectionReasons::Fixed(reason),
            unresolvable,
        }
    }

    /// For the nodes that are left when a pod has exceeded its steps.
    pub(crate) fn unexamined() -> NodeRejection {
        NodeRejection::new(
            SchedulerPlugin::NodeName,
            "node(s) were not examined, because the pod has too many rules",
            true,
        )
    }
}

impl RejectionReasons {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        let (fixed, written) = match self {
            RejectionReasons::Fixed(reason) => (Some(*reason), &[][..]),
            RejectionReasons::Written(reasons) => (None, &reasons[..]),
        };

        fixed.into_iter().chain(written.iter().map(String::as_str))
    }
}

/// The sentence that counts nodes by the reason against them. The nodes without an entry in `reasons` have `rest`.
pub(crate) fn available(total: usize, reasons: &[&RejectionReasons], rest: &str) -> String {
    let mut counts = std::collections::BTreeMap::<&str, usize>::new();

    for reason in reasons.iter().flat_map(|reasons| reasons.iter()) {
        *counts.entry(reason).or_default() += 1;
    }

    if total > reasons.len() {
        counts.insert(rest, total - reasons.len());
    }

    let mut parts: Vec<String> = counts
        .iter()
        .map(|(reason, count)| format!("{count} {reason}"))
        .collect();

    parts.sort();
    format!("0/{total} nodes are available: {}.", parts.join(", "))
}
