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

        // No pod ends for one that is also refused for another reason than room.
        let others = self.others(pod);

        let endless = NodeCapacity {
            cpu: i128::MAX,
            memory: i128::MAX,
            pods: usize::MAX,
        };

        admission::admit(pod, others.iter().map(Arc::as_ref), endless, &self.node_labels())?;
        preemption::victims(pod, &others, self.capacity()).ok_or(refusal)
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
