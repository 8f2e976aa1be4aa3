//! The status of a deployment: the numbers of pods and the conditions of its rollout.

use jiff::{SignedDuration, Timestamp};

use super::ReplicaSetDraft;
use crate::deployment::math::bounds;
use crate::views::workload::{Deployment, DeploymentSpec, DeploymentStatus, WorkloadCondition};

const PROGRESSING: &str = "Progressing";
const NEW_SET_AVAILABLE: &str = "NewReplicaSetAvailable";
const TIMED_OUT: &str = "ProgressDeadlineExceeded";
const PAUSED: &str = "DeploymentPaused";
const SET_UPDATED: &str = "ReplicaSetUpdated";
/// Age of the last reported step up to which further steps may wait. It bounds the delay if the controller of the sets is behind.
const POSTPONED_MAX: SignedDuration = SignedDuration::from_secs(5);

pub(super) fn condition<'a>(status: &'a DeploymentStatus, kind: &str) -> Option<&'a WorkloadCondition> {
    status
        .conditions
        .iter()
        .find(|condition| condition.r#type == kind)
}

/// Sets a condition unless it has the same status and reason. The transition time changes only with the
/// status.
pub(super) fn set_condition(status: &mut DeploymentStatus, mut condition: WorkloadCondition) {
    if let Some(old) = status
        .conditions
        .iter()
        .find(|old| old.r#type == condition.r#type)
    {
        if old.status == condition.status && old.reason == condition.reason {
            return;
        }

        if old.status == condition.status {
            condition.last_transition_time = old.last_transition_time;
        }
    }

    status.conditions.retain(|old| old.r#type != condition.r#type);
    status.conditions.push(condition);
}

/// A condition that changes now.
pub(super) fn new_condition(
    kind: &str,
    status: &str,
    (reason, message): (&str, String),
    now: Timestamp,
) -> WorkloadCondition {
    WorkloadCondition {
        r#type: kind.to_owned(),
        status: status.to_owned(),
        last_update_time: Some(now),
        last_transition_time: Some(now),
        reason: reason.to_owned(),
        message,
    }
}

/// The condition `Progressing`.
pub(super) fn progressing(status: &str, reason: &str, message: String, now: Timestamp) -> WorkloadCondition {
    new_condition(PROGRESSING, status, (reason, message), now)
}

pub(super) fn has_deadline(spec: &DeploymentSpec) -> bool {
    spec.progress_deadline_seconds
        .is_some_and(|seconds| seconds != i32::MAX)
}

/// Records in the conditions that a deployment was paused or resumed, so that the deadline does not include
/// the pause.
pub(super) fn record_pause(deployment: &Deployment, status: &mut DeploymentStatus, now: Timestamp) {
    let current = condition(status, PROGRESSING).map(|condition| condition.reason.clone());

    if !has_deadline(&deployment.spec) || current.as_deref() == Some(TIMED_OUT) {
        return;
    }

    match (deployment.spec.paused, current.as_deref() == Some(PAUSED)) {
        (true, false) => {
            set_condition(
                status,
                progressing("Unknown", PAUSED, "Deployment is paused".to_owned(), now),
            );
        }
        (false, true) => {
            let text = "Deployment is resumed".to_owned();
            set_condition(status, progressing("Unknown", "DeploymentResumed", text, now));
        }
        _ => {}
    }
}

/// Records in the conditions that the new set existed already.
pub(super) fn record_found(spec: &DeploymentSpec, status: &mut DeploymentStatus, name: &str, now: Timestamp) {
    if has_deadline(spec) && condition(status, PROGRESSING).is_none() {
        let text = format!("Found new replica set \"{name}\"");
        set_condition(status, progressing("True", "FoundNewReplicaSet", text, now));
    }
}

/// The status with the current numbers and the condition `Available`.
pub(super) fn counted(
    deployment: &Deployment,
    before: &DeploymentStatus,
    sets: &[&ReplicaSetDraft<'_>],
    new: Option<&ReplicaSetDraft<'_>>,
    now: Timestamp,
) -> DeploymentStatus {
    let sum = |count: fn(&ReplicaSetDraft<'_>) -> i32| sets.iter().map(|set| count(set)).sum::<i32>();
    let available = sum(|set| set.status().available_replicas);

    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: sum(|set| set.status().replicas),
        updated_replicas: new.map_or(0, |set| set.status().replicas),
        ready_replicas: sum(|set| set.status().ready_replicas),
        available_replicas: available,
        unavailable_replicas: (sum(|set| set.replicas) - available).max(0),
        terminating_replicas: terminating(sets),
        conditions: before.conditions.clone(),
        collision_count: before.collision_count,
    };

    let spec = &deployment.spec;

    let (value, reason, text) = if available >= spec.replicas - bounds(spec).max_unavailable {
        (
            "True",
            "MinimumReplicasAvailable",
            "Deployment has minimum availability.",
        )
    } else {
        (
            "False",
            "MinimumReplicasUnavailable",
            "Deployment does not have minimum availability.",
        )
    };

    set_condition(
        &mut status,
        new_condition("Available", value, (reason, text.to_owned()), now),
    );

    status
}

/// The number of terminating pods. `None` if a set with a status does not report it.
fn terminating(sets: &[&ReplicaSetDraft<'_>]) -> Option<i32> {
    let mut total = 0;

    for status in sets.iter().map(|set| set.status()) {
        match status.terminating_replicas {
            Some(count) => total += count,
            None if status.observed_generation == 0 => {}
            None => return None,
        }
    }

    Some(total)
}

/// Whether all replicas belong to the new set and are available.
pub(super) fn complete(deployment: &Deployment, status: &DeploymentStatus) -> bool {
    let replicas = deployment.spec.replicas;

    status.updated_replicas == replicas
        && status.replicas == replicas
        && status.available_replicas == replicas
        && status.observed_generation >= deployment.metadata.generation
}

fn progressed(old: &DeploymentStatus, new: &DeploymentStatus) -> bool {
    new.updated_replicas > old.updated_replicas
        || new.replicas - new.updated_replicas < old.replicas - old.updated_replicas
        || new.ready_replicas > old.ready_replicas
        || new.available_replicas > old.available_replicas
}

fn timed_out(spec: &DeploymentSpec, status: &DeploymentStatus, now: Timestamp) -> bool {
    let Some(condition) = condition(status, PROGRESSING) else {
        return false;
    };

    match condition.reason.as_str() {
        NEW_SET_AVAILABLE => false,
        TIMED_OUT => true,
        _ => deadline(spec, condition).is_some_and(|at| at < now),
    }
}

fn deadline(spec: &DeploymentSpec, condition: &WorkloadCondition) -> Option<Timestamp> {
    let limit = SignedDuration::from_secs(i64::from(spec.progress_deadline_seconds?));
    condition.last_update_time?.checked_add(limit).ok()
}

/// Updates the condition `Progressing` after a step.
pub(super) fn update_progress(
    deployment: &Deployment,
    before: &DeploymentStatus,
    status: &mut DeploymentStatus,
    new: Option<&str>,
    now: Timestamp,
) {
    let spec = &deployment.spec;

    if !has_deadline(spec) {
        status
            .conditions
            .retain(|condition| condition.r#type != PROGRESSING);

        return;
    }

    let current = condition(before, PROGRESSING).cloned();

    let is_complete = current
        .as_ref()
        .is_some_and(|condition| condition.reason == NEW_SET_AVAILABLE);

    if is_complete && status.replicas == status.updated_replicas {
        return;
    }

    let what = match new {
        Some(name) => format!("ReplicaSet \"{name}\""),
        None => format!("Deployment \"{}\"", deployment.metadata.name),
    };

    if complete(deployment, status) {
        let text = format!("{what} has successfully progressed.");
        set_condition(status, progressing("True", NEW_SET_AVAILABLE, text, now));
    } else if progressed(before, status) {
        let mut step = progressing("True", SET_UPDATED, format!("{what} is progressing."), now);

        if let Some(current) = current.filter(|current| current.status == "True") {
            step.last_transition_time = current.last_transition_time;
        }

        // Each step replaces this condition, because the deadline counts from its update time.
        status
            .conditions
            .retain(|condition| condition.r#type != PROGRESSING);

        status.conditions.push(step);
    } else if timed_out(spec, status, now) {
        let text = format!("{what} has timed out progressing.");
        set_condition(status, progressing("False", TIMED_OUT, text, now));
    }
}

/// Copies the failure condition of a set, preferably of the new one.
pub(super) fn copy_failure(
    status: &mut DeploymentStatus,
    sets: &[&ReplicaSetDraft<'_>],
    new: Option<&ReplicaSetDraft<'_>>,
) {
    const KIND: &str = "ReplicaFailure";

    let failure = new.into_iter().chain(sets.iter().copied()).find_map(|set| {
        set.status()
            .conditions
            .iter()
            .find(|condition| condition.r#type == KIND)
    });

    match failure {
        Some(failure) => {
            let copy = WorkloadCondition {
                last_update_time: failure.last_transition_time,
                ..failure.clone()
            };

            set_condition(status, copy);
        }
        None => status.conditions.retain(|condition| condition.r#type != KIND),
    }
}

/// The time until which a status may wait for the next one. Only a further step of a running rollout may: clients wait for a new
/// generation, for the end, and for changes of conditions.
pub(super) fn may_wait_until(
    deployment: &Deployment,
    new: &DeploymentStatus,
    now: Timestamp,
) -> Option<Timestamp> {
    let old = &deployment.status;

    let is_kept =
        |new: &WorkloadCondition| condition(old, &new.r#type).is_some_and(|old| old.status == new.status);

    let is_step = new.observed_generation == old.observed_generation
        && new.conditions.len() == old.conditions.len()
        && new.conditions.iter().all(is_kept)
        && condition(new, PROGRESSING)?.reason == SET_UPDATED
        && !complete(deployment, old);

    let reported = condition(old, PROGRESSING)?.last_update_time?;
    let until = reported.checked_add(POSTPONED_MAX).ok()?;

    (is_step && (reported..until).contains(&now)).then_some(until)
}

/// The time at which the progress deadline expires.
pub(super) fn wake_at(deployment: &Deployment, status: &DeploymentStatus) -> Option<Timestamp> {
    let spec = &deployment.spec;
    let condition = condition(status, PROGRESSING).filter(|_| has_deadline(spec) && !spec.paused)?;

    if complete(deployment, status) || condition.reason == TIMED_OUT || condition.reason == NEW_SET_AVAILABLE
    {
        return None;
    }

    // One second later, because times in the status have no fraction.
    deadline(spec, condition)?
        .checked_add(SignedDuration::from_secs(1))
        .ok()
}
