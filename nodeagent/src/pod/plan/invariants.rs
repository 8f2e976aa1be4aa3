//! The rules that every plan follows.
//!
//! They compare a plan with the view that it was made for, so they hold whatever the runtime and the API report. A failed
//! assertion is a fault of the planner.

use super::{PodGoal, PodSyncPlan, PodSyncView};
use crate::model::observed::{ObservedContainer, RuntimeContainerState};
use crate::model::spec::{self, ContainerType};
use crate::pod::action::PodAction;
use crate::pod::worker_state::VolumeSetupState;

/// Panics if the plan breaks a rule.
pub(super) fn check(view: &PodSyncView<'_>, plan: &PodSyncPlan) {
    let is_running = view.observed.running().next().is_some();

    for action in &plan.actions {
        match action {
            PodAction::SetUp
            | PodAction::RunSandbox { .. }
            | PodAction::Start { .. }
            | PodAction::Replace(_)
            | PodAction::Resize => {
                assert!(
                    view.goal == PodGoal::Run,
                    "nothing is started for a pod that has to end"
                );
            }
            PodAction::TearDown => {
                assert!(
                    view.goal != PodGoal::Run,
                    "a pod that should run keeps its volumes"
                );

                assert!(
                    !is_running,
                    "volumes are unmounted only after all containers have stopped"
                );
            }
            PodAction::DiscardSandbox { .. } => {
                assert!(
                    view.goal == PodGoal::Forget || spec::is_deleting(view.pod),
                    "a pod keeps its containers until it is deleted"
                );

                assert!(
                    !is_running,
                    "a sandbox is discarded only after all containers have stopped"
                );
            }
            PodAction::RemoveDirectories => {
                assert!(
                    view.goal == PodGoal::Forget,
                    "the directories remain as long as the pod's object exists"
                );

                assert!(
                    view.worker_state.torn_down,
                    "directories are removed only after the volumes are unmounted"
                );
            }
            PodAction::StopSandbox { .. }
            | PodAction::RemoveSandbox { .. }
            | PodAction::Kill(_)
            | PodAction::Remove { .. } => {}
        }
    }

    assert!(
        !plan.stopped || !is_running,
        "a pod has stopped only when none of its containers runs"
    );

    assert!(
        !plan.forgotten || plan.stopped,
        "a pod is forgotten only after it has stopped"
    );

    assert!(
        plan.wake_at.is_none_or(|at| at > view.now),
        "a time in the past would wake the worker without a pause"
    );

    if cfg!(debug_assertions) {
        for (index, action) in plan.actions.iter().enumerate() {
            check_order(view, &plan.actions[..index], action);
        }
    }
}

/// Checks one action against the actions that come `before` it in the plan.
fn check_order(view: &PodSyncView<'_>, before: &[PodAction], action: &PodAction) {
    let observed = view.observed;
    let has_volumes = matches!(view.worker_state.volumes, VolumeSetupState::Ready { .. });

    match action {
        PodAction::RunSandbox { .. } => {
            debug_assert!(
                has_volumes,
                "a sandbox is created only after the volumes are set up"
            );

            debug_assert!(
                observed.running().next().is_none(),
                "no container runs while its sandbox is replaced"
            );
        }
        PodAction::Start {
            sandbox,
            name,
            role,
            attempt,
        } => {
            debug_assert!(
                has_volumes,
                "a container starts only after the volumes are set up"
            );

            let usable = observed.usable_sandbox(spec::host_network(view.pod));

            debug_assert!(
                usable.is_some_and(|usable| usable.id == *sandbox),
                "a container starts only in the ready sandbox of its pod"
            );

            debug_assert!(
                starts(before, name) < declared(view, name),
                "a plan starts a container at most once"
            );

            let previous = match role {
                ContainerType::Main | ContainerType::Ephemeral => observed.latest(name),
                // Init containers run again in each sandbox.
                ContainerType::Init | ContainerType::Sidecar => observed.latest_in(sandbox, name),
            };

            let may_run = |container: &&ObservedContainer| {
                matches!(
                    container.state,
                    RuntimeContainerState::Running | RuntimeContainerState::Unknown
                )
            };

            debug_assert!(
                previous
                    .filter(may_run)
                    .is_none_or(|previous| kills(before, &previous.id)),
                "a container is stopped before its successor starts"
            );

            debug_assert!(
                observed
                    .latest(name)
                    .is_none_or(|latest| *attempt > Some(latest.attempt)),
                "a container has a higher attempt than its predecessor"
            );
        }
        PodAction::Remove { id } => debug_assert!(
            kills(before, id)
                || observed
                    .containers
                    .iter()
                    .any(|other| other.id == *id && !other.is_running()),
            "a container is stopped before it is removed"
        ),
        PodAction::RemoveSandbox { id } => debug_assert!(
            observed
                .sandboxes
                .iter()
                .any(|sandbox| sandbox.id == *id && !sandbox.ready),
            "a sandbox is stopped before it is removed"
        ),
        _ => {}
    }
}

/// Returns how many of the actions start a container with this name.
fn starts(actions: &[PodAction], container: &str) -> usize {
    actions
        .iter()
        .filter(|action| matches!(action, PodAction::Start { name, .. } if name == container))
        .count()
}

/// Returns how many containers of the pod have this name. It is one, unless the API has accepted an invalid pod.
fn declared(view: &PodSyncView<'_>, name: &str) -> usize {
    let regular = spec::containers(view.pod)
        .filter(|(_, container)| container.name == name)
        .count();

    regular
        + spec::ephemeral(view.pod)
            .iter()
            .filter(|container| container.name == name)
            .count()
}

/// Whether one of the actions stops the container with this id.
fn kills(actions: &[PodAction], id: &str) -> bool {
    actions
        .iter()
        .any(|action| matches!(action, PodAction::Kill(kills) if kills.iter().any(|kill| kill.id == id)))
}
