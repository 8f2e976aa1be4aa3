//! The action RestartAllContainers of a container's restart rules.
//!
//! When a container exits with a code that such a rule matches, all containers of the pod are removed from the runtime,
//! and the pod starts again from its first init container, in the same sandbox and with the same volumes. The container
//! that caused it is removed last, so that an interrupted reset continues.

use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateTerminated, ContainerStateWaiting, ContainerStatus, Pod,
    PodStatus,
};

use super::action::PodAction;
use super::finished::has_finished;
use super::kill::{ContainerToKill, KillReason};
use super::worker_state::WorkerState;
use crate::model::observed::{ObservedContainer, RuntimeContainerState, RuntimePod};
use crate::model::spec;

/// Type of the condition that tells whether the containers are being removed.
pub const CONDITION: &str = "AllContainersRestarting";
/// Reason in the status of a container that was removed.
pub const REASON: &str = "RestartingAllContainers";
const MESSAGE: &str = "The container is removed because RestartAllContainers in place";
/// The action in the specification.
const ACTION: &str = "RestartAllContainers";

/// Whether a container has a rule with this action.
pub fn is_possible(pod: &Pod) -> bool {
    let mut rules =
        spec::containers(pod).flat_map(|(_, container)| container.restart_policy_rules.iter().flatten());

    rules.any(|rule| rule.action == ACTION)
}

/// Whether the exit of a container with this code restarts all containers.
pub fn is_triggered(container: &Spec, code: i32) -> bool {
    spec::restart_rule(container, code).is_some_and(|rule| rule.action == ACTION)
}

/// Returns the containers whose exit restarts all containers.
pub fn sources<'a>(pod: &Pod, observed: &'a RuntimePod) -> Vec<&'a ObservedContainer> {
    let exited = |container: &Spec| {
        let latest = observed.latest(&container.name)?;

        (latest.state == RuntimeContainerState::Exited && is_triggered(container, latest.exit_code))
            .then_some(latest)
    };

    spec::containers(pod)
        .filter_map(|(_, container)| exited(container))
        .collect()
}

/// Returns the actions that remove all containers except ephemeral ones: the main containers first, the sources last.
pub fn actions(pod: &Pod, observed: &RuntimePod) -> Vec<PodAction> {
    let sources = sources(pod, observed);
    let is_source = |container: &ObservedContainer| sources.iter().any(|source| source.id == container.id);

    let names = spec::main_containers(pod)
        .iter()
        .chain(spec::init_containers(pod));

    let all: Vec<&ObservedContainer> = names
        .flat_map(|container| {
            observed
                .containers
                .iter()
                .filter(|other| other.name == container.name)
        })
        .collect();

    let may_run = all.iter().filter(|container| {
        matches!(
            container.state,
            RuntimeContainerState::Running | RuntimeContainerState::Unknown
        )
    });

    let kills: Vec<ContainerToKill> = may_run
        .map(|container| {
            ContainerToKill::new(
                container,
                format!("Stopping container {}", container.name),
                KillReason::Reset,
            )
        })
        .collect();

    let (last, first): (Vec<&ObservedContainer>, Vec<&ObservedContainer>) =
        all.iter().copied().partition(|container| is_source(container));

    let removals = first.into_iter().chain(last).map(|container| PodAction::Remove {
        id: container.id.clone(),
    });

    (!kills.is_empty())
        .then_some(PodAction::Kill(kills))
        .into_iter()
        .chain(removals)
        .collect()
}

/// Whether containers are about to be removed, or were removed since the status `old`. The exit of a sidecar begins no
/// reset after the work of the pod is done, because the node then stops the sidecars itself.
pub fn is_in_progress(pod: &Pod, observed: &RuntimePod, worker_state: &WorkerState, old: &PodStatus) -> bool {
    let reported = || {
        let mut conditions = old.conditions.iter().flatten();
        conditions.any(|condition| condition.type_ == CONDITION && condition.status == "True")
    };

    let begins = || !sources(pod, observed).is_empty() && !has_finished(pod, observed, worker_state);
    is_possible(pod) && (reported() || begins())
}

/// Returns the status of a container that was removed, given its status before; `None` if it did not run before.
pub fn removed(old: &ContainerStatus) -> Option<ContainerStatus> {
    // While a container waits for its back-off, its end is its last state.
    let last = old
        .last_state
        .as_ref()
        .and_then(|state| state.terminated.as_ref()?.container_id.as_ref());

    let is_held_back = last.is_some() && last == old.container_id.as_ref();

    old.state
        .as_ref()
        .filter(|state| state.waiting.is_none() || is_held_back)?;

    let waiting = ContainerStateWaiting {
        reason: Some(REASON.into()),
        message: Some(MESSAGE.into()),
    };

    let terminated = ContainerStateTerminated {
        exit_code: 137,
        reason: Some(REASON.into()),
        message: Some(MESSAGE.into()),
        ..Default::default()
    };

    Some(ContainerStatus {
        name: old.name.clone(),
        image: old.image.clone(),
        restart_count: old.restart_count + 1,
        state: Some(ContainerState {
            waiting: Some(waiting),
            ..Default::default()
        }),
        last_state: Some(ContainerState {
            terminated: Some(terminated),
            ..Default::default()
        }),
        ..ContainerStatus::default()
    })
}
