//! Ends other pods for a critical pod that does not fit. The scheduler has not made room for a pod that names its node.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;

use super::Supervisor;
use crate::events::EventType;
use crate::model::failure::{PodFailure, PodFailureReason};
use crate::model::termination::PodTermination;
use crate::model::{resources, spec};
use crate::pod::admission::{self, NodeCapacity};
use crate::pod::preemption;

/// Time after the grace period of a preempted pod at which the critical pod starts in any case.
const STOP_MAX: Duration = Duration::from_secs(30);

impl Supervisor {
    /// The pods that have to end for a pod that was refused.
    pub(super) fn victims(&self, pod: &Pod, refusal: PodFailure) -> Result<Vec<Arc<Pod>>, PodFailure> {
        if !resources::is_critical(pod) {
            return Err(refusal);
        }

        let others = self.others(pod);
        self.admit_with_room(pod, &others)?;
        preemption::victims(pod, &others, self.capacity(), &[]).ok_or(refusal)
    }

    /// The pods that have to end so that a critical pod also gets its devices. `None` if that is impossible, or if its
    /// plugins are absent; the pod then waits for the devices like any other.
    pub(super) fn victims_for_devices(&self, pod: &Pod) -> Option<Vec<Arc<Pod>>> {
        // The directory shows that an earlier agent has accepted the pod.
        if !resources::is_critical(pod) || self.context.options.pod_dir(spec::uid(pod)).exists() {
            return None;
        }

        let offered = self.context.devices.counts().into_iter();

        let devices: Vec<(String, usize)> = offered
            .map(|(resource, _, healthy)| (resource, healthy))
            .filter(|(resource, _)| resources::device_count(pod, resource) > 0)
            .collect();

        if devices.is_empty() {
            return None;
        }

        let others = self.others(pod);
        self.admit_with_room(pod, &others).ok()?;
        preemption::victims(pod, &others, self.capacity(), &devices)
    }

    /// No pod ends for one that is also refused for another reason than room.
    fn admit_with_room(&self, pod: &Pod, others: &[Arc<Pod>]) -> Result<(), PodFailure> {
        let endless = NodeCapacity {
            cpu: i128::MAX,
            memory: i128::MAX,
            pods: usize::MAX,
        };

        admission::admit(pod, others.iter().map(Arc::as_ref), endless, &self.node_labels())
    }

    /// Ends pods with their own grace periods. The future waits for their containers, which needs no API server.
    pub(super) fn preempt(&self, critical: &Pod, victims: &[Arc<Pod>]) -> impl Future<Output = ()> + use<> {
        let mut stops = Vec::new();

        for pod in victims {
            let entry = self
                .pods
                .entries
                .read()
                .expect("no panic while held")
                .get(spec::uid(pod))
                .cloned();

            let Some(mut entry) = entry else { continue };

            tracing::warn!(
                pod = spec::full_name(pod),
                critical = spec::full_name(critical),
                "preempting pod"
            );

            let why = PodFailure {
                reason: PodFailureReason::Preempting,
                message: preemption::MESSAGE.to_owned(),
            };

            self.context.recorder.pod(
                pod,
                EventType::Warning,
                &why.reason.to_string(),
                preemption::MESSAGE,
            );

            let grace = spec::grace_seconds(pod);

            entry.desired.send_modify(|desired| {
                desired.ending.get_or_insert(PodTermination {
                    why,
                    grace,
                    disrupted: Some(Timestamp::now()),
                });
            });

            stops.push(async move {
                let stopped = entry.observation.wait_for(|seen| spec::is_final(&seen.status));

                let _ =
                    tokio::time::timeout(STOP_MAX + Duration::from_secs(grace.unsigned_abs()), stopped).await;
            });
        }

        async move {
            join_all(stops).await;
        }
    }
}
