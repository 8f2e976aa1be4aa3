//! The reasons for which the node ends a pod that was not deleted: its deadline, an eviction, or the shutdown of the host.

use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::failure::{PodFailure, PodFailureReason};
use super::spec::{self, is_final};

const DISRUPTION: &str = "DisruptionTarget";

/// The decision to end a pod.
#[derive(Debug, Clone)]
pub struct PodTermination {
    pub why: PodFailure,
    /// The longest grace period, in seconds.
    pub grace: i64,
    /// The time of the decision if the node is the cause, and not the pod itself. Jobs can ignore such failures.
    pub disrupted: Option<Timestamp>,
}

impl PodTermination {
    /// The pod with the grace period that applies now.
    pub fn hurried(&self, pod: &Pod) -> Arc<Pod> {
        let mut pod = pod.clone();
        pod.metadata.deletion_grace_period_seconds = Some(spec::grace_seconds(&pod).min(self.grace));
        Arc::new(pod)
    }

    /// Adds the condition that marks a disruption.
    pub fn mark(&self, status: &mut PodStatus) {
        let conditions = status.conditions.get_or_insert_default();

        let is_marked = conditions
            .iter()
            .any(|known| known.type_ == DISRUPTION && known.status == "True");

        if let Some(at) = self.disrupted.filter(|_| !is_marked) {
            // The controllers set the condition to False after an eviction that did not happen.
            conditions.retain(|known| known.type_ != DISRUPTION);

            conditions.push(PodCondition {
                type_: DISRUPTION.to_owned(),
                status: "True".to_owned(),
                reason: Some("TerminationByKubelet".to_owned()),
                message: Some(self.why.message.clone()),
                last_transition_time: Some(Time(at)),
                ..PodCondition::default()
            });
        }
    }
}

/// Returns when `activeDeadlineSeconds` ends the pod.
pub fn deadline(pod: &Pod, status: &PodStatus) -> Option<Timestamp> {
    let seconds = spec::spec(pod).active_deadline_seconds?;
    let start = status.start_time.as_ref()?.0;
    start.checked_add(SignedDuration::from_secs(seconds)).ok()
}

pub fn overdue(pod: &Pod, status: &PodStatus, now: Timestamp) -> Option<PodFailure> {
    let late = deadline(pod, status).is_some_and(|deadline| now >= deadline);

    (late && !is_final(status)).then(|| PodFailure {
        reason: PodFailureReason::DeadlineExceeded,
        message: "Pod was active on the node longer than the specified deadline".into(),
    })
}

/// The reason of a pod whose volume the node cannot attach.
pub fn attach_limit(why: &str) -> PodFailure {
    PodFailure {
        reason: PodFailureReason::VolumeAttachmentLimitExceeded,
        message: format!("Pod was rejected: {why}"),
    }
}

/// The reason of a pod that the topology policy rejects.
pub fn misplaced() -> PodFailure {
    let message = "Pod was rejected: Resources cannot be allocated with Topology locality".into();

    PodFailure {
        reason: PodFailureReason::TopologyAffinityError,
        message,
    }
}
