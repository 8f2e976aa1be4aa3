//! Counts the pods that the node has evicted.
//!
//! Upstream: `pkg/kubelet/eviction`.

use std::sync::atomic::{AtomicU64, Ordering};

use values::metrics::MetricsPage;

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
#[derive(Default)]
pub struct EvictionCounts([AtomicU64; SIGNALS.len()]);

impl EvictionCounts {
    pub fn count(&self, cause: EvictionCause) {
        if let Some(at) = SIGNALS.iter().position(|(known, _)| *known == cause) {
            self.0[at].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Also writes the signals without an eviction, so that Prometheus sees the first one as an increase.
    pub fn write(&self, out: &mut MetricsPage) {
        let name = "kubelet_evictions";
        out.family(name, "counter", "Number of evicted pods.");

        for ((_, signal), count) in SIGNALS.iter().zip(&self.0) {
            out.sample(
                name,
                &format!("eviction_signal=\"{signal}\""),
                count.load(Ordering::Relaxed),
            );
        }
    }
}
