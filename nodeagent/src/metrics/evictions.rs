//! Counts the pods that the node has evicted.
//!
//! Upstream: `pkg/kubelet/eviction`.

use values::metrics::{IntCounter, MetricRegistry};

use crate::settings::EvictionSignal;

/// Why a pod is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionCause {
    /// The node is short of a resource.
    Shortage(EvictionSignal),
    /// An emptyDir volume exceeds its size.
    VolumeLimit,
    /// A container exceeds its limit for local storage.
    ContainerLimit,
    /// The pod as a whole exceeds its limit for local storage.
    PodLimit,
}

/// The values of the label `eviction_signal`.
const SIGNALS: [(EvictionCause, &str); 9] = [
    (
        EvictionCause::Shortage(EvictionSignal::Memory),
        "memory.available",
    ),
    (
        EvictionCause::Shortage(EvictionSignal::NodeSpace),
        "nodefs.available",
    ),
    (
        EvictionCause::Shortage(EvictionSignal::NodeInodes),
        "nodefs.inodesFree",
    ),
    (
        EvictionCause::Shortage(EvictionSignal::ImageSpace),
        "imagefs.available",
    ),
    (
        EvictionCause::Shortage(EvictionSignal::ImageInodes),
        "imagefs.inodesFree",
    ),
    (EvictionCause::Shortage(EvictionSignal::Pids), "pid.available"),
    (EvictionCause::VolumeLimit, "emptydirfs.limit"),
    (EvictionCause::ContainerLimit, "ephemeralcontainerfs.limit"),
    (EvictionCause::PodLimit, "ephemeralpodfs.limit"),
];

/// The number of evictions for each entry of [`SIGNALS`].
pub struct EvictionCounts([IntCounter; SIGNALS.len()]);

impl EvictionCounts {
    /// Each signal has a series from the start, so that Prometheus sees its first eviction as an increase.
    pub fn declare(registry: &MetricRegistry) -> Self {
        let counters = registry.counters(
            "kubelet_evictions",
            "Number of evicted pods.",
            &["eviction_signal"],
        );
        Self(SIGNALS.map(|(_, signal)| counters.with(&[signal])))
    }

    pub fn count(&self, cause: EvictionCause) {
        if let Some(at) = SIGNALS.iter().position(|(known, _)| *known == cause) {
            self.0[at].inc();
        }
    }
}
