//! Protects the requested memory of pods from reclaim. The kernel gives a cgroup no more protection than its parent has,
//! so the levels above the pods get the sums.

use std::collections::BTreeMap;
use std::io;

use k8s_openapi::api::core::v1::Pod;
use parking_lot::MutexGuard;

use super::Cgroups;
use crate::model::limits::{CgroupLimits, MemoryProtection};
use crate::model::resources::{self, QosClass};
use crate::model::{memory, spec};
use crate::settings::ReservationPolicy;

/// The protection of the pods of a node.
#[derive(Default)]
pub(super) struct ProtectedPods {
    /// By uid.
    pods: BTreeMap<String, MemoryProtection>,
    /// The sum that the levels have. It is unknown at first, because an earlier agent may have written one.
    written: Option<MemoryProtection>,
}

impl ProtectedPods {
    fn sum(&self) -> MemoryProtection {
        let add = |sum: MemoryProtection, own: &MemoryProtection| MemoryProtection {
            min: sum.min.saturating_add(own.min),
            low: sum.low.saturating_add(own.low),
        };

        self.pods.values().fold(MemoryProtection::default(), add)
    }
}

impl Cgroups {
    /// Gives the levels the sums with this pod, and returns its own protection. `policy` is `None` without the gate
    /// MemoryQoS, and then only a protection that this agent has set is changed.
    pub(super) async fn protect(
        &self,
        pod: &Pod,
        policy: Option<ReservationPolicy>,
    ) -> io::Result<Option<MemoryProtection>> {
        let uid = spec::uid(pod);

        if !self.host.is_v2 || (policy.is_none() && !self.protected().pods.contains_key(uid)) {
            return Ok(None);
        }

        let own = match policy {
            Some(ReservationPolicy::TieredReservation) => {
                memory::protection(resources::qos(pod), resources::totals(pod).memory_request)
            }
            Some(ReservationPolicy::None) | None => MemoryProtection::default(),
        };

        self.protected().pods.insert(uid.to_owned(), own);
        self.protect_levels().await?;
        Ok(Some(own))
    }

    /// Takes a pod out of the sums.
    pub(super) async fn unprotect(&self, pod: &Pod) -> io::Result<()> {
        if self.protected().pods.remove(spec::uid(pod)).is_none() {
            return Ok(());
        }

        self.protect_levels().await
    }

    async fn protect_levels(&self) -> io::Result<()> {
        // Another pod may change the sum in the meantime. The last writer writes the newest sum.
        loop {
            let sum = self.protected().sum();

            if self.protected().written == Some(sum) {
                return Ok(());
            }

            let all = MemoryProtection {
                min: sum.min.saturating_add(sum.low),
                low: sum.low,
            };

            let burstable = MemoryProtection { min: 0, ..sum };
            self.protected().written = None;

            for (class, protection) in [(QosClass::Guaranteed, all), (QosClass::Burstable, burstable)] {
                let limits = CgroupLimits {
                    protection: Some(protection),
                    ..CgroupLimits::default()
                };

                self.apply(&self.names.level(class), &limits).await?;
            }

            self.protected().written = Some(sum);
        }
    }

    fn protected(&self) -> MutexGuard<'_, ProtectedPods> {
        self.protected.lock()
    }
}
