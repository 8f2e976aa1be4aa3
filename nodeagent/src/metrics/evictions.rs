//! Counts the pods that the node has evicted.
//!
//! Upstream: `pkg/kubelet/eviction`.

use std::sync::atomic::{AtomicU64, Ordering};

use values::metrics::Text;

use crate::settings::Signal;

/// Why a pod is evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The node is short of a resource.
    Shortage(Signal),
    /// An emptyDir volume exceeds its size.
    VolumeLimit,
    /// A container exceeds its limit for local storage.
    ContainerLimit,
    /// The pod as a whole exceeds its limit for local storage.
    PodLimit,
}

/// The values of the label `eviction_signal`.
const SIGNALS: [(Cause, &str); 9] = [
    (Cause::Shortage(Signal::Memory), "memory.available"),
    (Cause::Shortage(Signal::NodeSpace), "nodefs.available"),
    (Cause::Shortage(Signal::NodeInodes), "nodefs.inodesFree"),
    (Cause::Shortage(Signal::ImageSpace), "imagefs.available"),
    (Cause::Shortage(Signal::ImageInodes), "imagefs.inodesFree"),
    (Cause::Shortage(Signal::Pids), "pid.available"),
    (Cause::VolumeLimit, "emptydirfs.limit"),
    (Cause::ContainerLimit, "ephemeralcontainerfs.limit"),
    (Cause::PodLimit, "ephemeralpodfs.limit"),
];

/// The number of evictions for each entry of [`SIGNALS`].
#[derive(Default)]
pub struct Evictions([AtomicU64; SIGNALS.len()]);

impl Evictions {
    pub fn count(&self, cause: Cause) {
        if let Some(at) = SIGNALS.iter().position(|(known, _)| *known == cause) {
            self.0[at].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Also writes the signals without an eviction, so that Prometheus sees the first one as an increase.
    pub fn write(&self, out: &mut Text) {
        let name = "kubelet_evictions";
        out.family(name, "counter", "Number of evicted pods.");
        for ((_, signal), count) in SIGNALS.iter().zip(&self.0) {
            out.sample(name, &format!("eviction_signal=\"{signal}\""), count.load(Ordering::Relaxed));
        }
    }
}
