//! The limits and rates of the controllers that an administrator can change.
//!
//! Upstream: `cmd/kube-controller-manager/app/options`.

use std::time::Duration;

use jiff::SignedDuration;

/// The defaults are upstream's.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ControllerSettings {
    /// Time that a new node has for its first report.
    pub node_startup_grace: SignedDuration,
    /// Failed nodes of a zone per second whose pods are evicted. With zero, none are.
    pub node_eviction_rate: f64,
    /// The same in a large zone that is disrupted.
    pub secondary_node_eviction_rate: f64,
    /// A zone with more nodes is large. No eviction begins in a disrupted zone that is not.
    pub large_zone_size: usize,
    /// A zone is disrupted if at least three nodes, and at least this share of them, are not ready.
    pub unhealthy_zone_share: f64,
    /// Length of the prefix of a node's range of IPv4 addresses.
    pub node_prefix_v4: u32,
    /// The same for IPv6.
    pub node_prefix_v6: u32,
    /// Number of terminal pods that are kept. With zero, all are.
    pub terminal_pods_max: usize,
    /// Whether a volume stays attached to an unhealthy node that has not unmounted it in time.
    pub disable_force_detach: bool,
    /// The times and the tolerance of autoscalers.
    pub autoscaler: AutoscalerSettings,
}

/// What applies to all HorizontalPodAutoscalers. The defaults are upstream's.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AutoscalerSettings {
    /// Interval at which the metrics are read.
    pub period: Duration,
    /// Relative difference from the target that causes no change, unless the autoscaler has its own.
    pub tolerance: f64,
    /// Time for which the highest recommendation holds, unless the autoscaler has its own.
    pub downscale_window: SignedDuration,
    /// Time after the start of a pod in which its CPU usage counts only once it is ready.
    pub cpu_initialization: SignedDuration,
    /// A pod that became unready within this time after its start was never ready.
    pub readiness_delay: SignedDuration,
}

impl Default for ControllerSettings {
    fn default() -> ControllerSettings {
        ControllerSettings {
            node_startup_grace: SignedDuration::from_secs(60),
            node_eviction_rate: 0.1,
            secondary_node_eviction_rate: 0.01,
            large_zone_size: 50,
            unhealthy_zone_share: 0.55,
            node_prefix_v4: 24,
            node_prefix_v6: 64,
            terminal_pods_max: 12_500,
            disable_force_detach: false,
            autoscaler: AutoscalerSettings::default(),
        }
    }
}

impl Default for AutoscalerSettings {
    fn default() -> AutoscalerSettings {
        AutoscalerSettings {
            period: Duration::from_secs(15),
            tolerance: 0.1,
            downscale_window: SignedDuration::from_mins(5),
            cpu_initialization: SignedDuration::from_mins(5),
            readiness_delay: SignedDuration::from_secs(30),
        }
    }
}
