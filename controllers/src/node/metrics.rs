//! The metrics of the controllers for nodes.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/tainteviction/metrics`, `pkg/controller/podgc/metrics`,
//! `pkg/controller/nodeipam/ipam/cidrset`.

use crate::metrics::MetricDescriptor;

pub(super) const ZONE_SIZE: MetricDescriptor = MetricDescriptor {
    name: "node_collector_zone_size",
    help: "Number of nodes in the zone.",
    labels: &["zone"],
};

pub(super) const ZONE_HEALTH: MetricDescriptor = MetricDescriptor {
    name: "node_collector_zone_health",
    help: "Percentage of the nodes in the zone that are ready.",
    labels: &["zone"],
};

pub(super) const ZONE_UNHEALTHY: MetricDescriptor = MetricDescriptor {
    name: "node_collector_unhealthy_nodes_in_zone",
    help: "Number of nodes in the zone that are not ready.",
    labels: &["zone"],
};

pub(super) const NODE_EVICTIONS: MetricDescriptor = MetricDescriptor {
    name: "node_collector_evictions_total",
    help: "Number of nodes that got a taint that evicts their pods.",
    labels: &["zone"],
};

pub(super) const TAINT_DELETIONS: MetricDescriptor = MetricDescriptor {
    name: "taint_eviction_controller_pod_deletions_total",
    help: "Number of pods that were deleted because of a taint.",
    labels: &[],
};

pub(super) const TAINT_DELAY: MetricDescriptor = MetricDescriptor {
    name: "taint_eviction_controller_pod_deletion_duration_seconds",
    help: "Time from the end of a pod's toleration to its deletion.",
    labels: &[],
};

pub(super) const TAINT_DELAY_BOUNDS: [f64; 12] = [
    0.005, 0.025, 0.1, 0.5, 1.0, 2.5, 10.0, 30.0, 60.0, 120.0, 180.0, 240.0,
];

pub(super) const GC_DELETIONS: MetricDescriptor = MetricDescriptor {
    name: "pod_gc_collector_force_delete_pods_total",
    help: "Number of attempts to delete a pod without a grace period.",
    labels: &["namespace", "reason"],
};

pub(super) const GC_ERRORS: MetricDescriptor = MetricDescriptor {
    name: "pod_gc_collector_force_delete_pod_errors_total",
    help: "Number of failed attempts to delete a pod without a grace period.",
    labels: &["namespace", "reason"],
};

/// The spelling is upstream's.
pub(super) const RANGES_MAX: MetricDescriptor = MetricDescriptor {
    name: "node_ipam_controller_cirdset_max_cidrs",
    help: "Number of ranges for nodes in the range of the pods.",
    labels: &["clusterCIDR"],
};

pub(super) const RANGES_USED: MetricDescriptor = MetricDescriptor {
    name: "node_ipam_controller_cidrset_usage_cidrs",
    help: "Share of the range of the pods that nodes have.",
    labels: &["clusterCIDR"],
};
