//! Decides the next actions for one pod.
//!
//! `plan` compares the specification with the observed state and returns the actions that are possible now, in order.
//! It has no state: after every round the worker observes the runtime and plans again, so that a failed action is
//! planned once more. It never touches containers of other pods, and never restarts a container that runs as
//! specified.
//!
//! Upstream: `pkg/kubelet/kuberuntime`.

mod invariants;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container as Spec, Pod};
use values::duration;

use super::action::PodAction;
use super::finished::has_finished;
use super::kill::{self, ContainerToKill, KillReason};
use super::reset;
use super::resize;
use super::worker_state::{FailedProbe, VolumeSetupState, WorkerState};
use crate::model::backoff::RetryBackoff;
use crate::model::observed::{ObservedContainer, ObservedSandbox, RuntimeContainerState, RuntimePod};
use crate::model::spec::{self, ContainerType};

/// The desired state of the pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PodGoal {
    /// The containers run.
    Run,
    /// No container runs, because the pod has finished, was evicted, or is being deleted.
    Stop,
    /// Nothing of the pod remains on the node, because its object no longer exists.
    Forget,
}

/// The inputs of a plan.
#[derive(Debug, Clone, Copy)]
pub struct PodSyncView<'a> {
    pub pod: &'a Pod,
    pub observed: &'a RuntimePod,
    pub memory: &'a WorkerState,
    pub goal: PodGoal,
    pub now: Timestamp,
}

/// The next actions for a pod, and the time of the next plan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodSyncPlan {
    /// Actions to execute now.
    pub actions: Vec<PodAction>,
    /// Containers that wait for their back-off: name, and message for the status.
    pub held_back: Vec<(String, String)>,
    /// Time of the next plan if nothing changes before.
    pub wake_at: Option<Timestamp>,
    /// No container runs and no volume is mounted.
    pub stopped: bool,
    /// Nothing of the pod remains except its directories.
    pub forgotten: bool,
}

impl PodSyncPlan {
    fn act(action: PodAction) -> Self {
        PodSyncPlan {
            actions: vec![action],
            ..PodSyncPlan::default()
        }
    }

    /// Plans again at this time at the latest.
    pub fn wake(&mut self, at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(at, |other| other.min(at)));
    }
}

/// Returns the next actions. Reads only `view`.
pub fn plan(view: &PodSyncView<'_>) -> PodSyncPlan {
    let plan = match view.goal {
        PodGoal::Run => plan_run(view),
        PodGoal::Stop => plan_stop(view),
        PodGoal::Forget => plan_forget(view),
    };

    invariants::check(view, &plan);
    plan
}

fn plan_run(view: &PodSyncView<'_>) -> PodSyncPlan {
    let mut plan = match volume_step(view) {
        NextAction::Do(action) => return PodSyncPlan::act(action),
        NextAction::Wait(at) => {
            return PodSyncPlan {
                wake_at: Some(at),
                ..PodSyncPlan::default()
            };
        }
        NextAction::Done => PodSyncPlan::default(),
    };

    let sources = reset::sources(view.pod, view.observed);

    if sources.iter().any(|source| back_off(view, source).is_none()) {
        return PodSyncPlan {
            actions: reset::actions(view.pod, view.observed),
            ..plan
        };
    }

    sources
        .iter()
        .for_each(|source| hold_back(view, source, &mut plan));

    if has_finished(view.pod, view.observed, view.memory) {
        // The status becomes final when no container runs, and then the goal becomes Stop.
        plan.actions.extend(kill_all(view));
        return plan;
    }

    let Some(sandbox) = view.observed.usable_sandbox(spec::host_network(view.pod)) else {
        return plan_sandbox(view, plan);
    };

    let (steps, retry_at) = resize::plan(view.pod, view.observed, view.memory, view.now);
    plan.actions.extend(steps);
    retry_at.into_iter().for_each(|at| plan.wake(at));
    plan_containers(view, sandbox, &mut plan);
    plan.actions.extend(remove_surplus(view.observed));
    plan
}

enum NextAction {
    Do(PodAction),
    Wait(Timestamp),
    Done,
}

/// Returns the action for the volumes. No container may start before they are set up.
fn volume_step(view: &PodSyncView<'_>) -> NextAction {
    match view.memory.volumes {
        VolumeSetupState::Unknown => NextAction::Do(PodAction::SetUp),
        VolumeSetupState::Failed { retry_at, .. } if view.now >= retry_at => NextAction::Do(PodAction::SetUp),
        // Running containers continue. Probes are not acted upon until the volumes are set up.
        VolumeSetupState::Failed { retry_at, .. } => NextAction::Wait(retry_at),
        VolumeSetupState::Ready { .. } if view.memory.volumes.are_ready(view.pod) => NextAction::Done,
        VolumeSetupState::Ready { .. } => NextAction::Do(PodAction::SetUp),
    }
}

/// Stops all running containers, if there are any.
fn kill_all(view: &PodSyncView<'_>) -> Option<PodAction> {
    let kills = kill::all(view.pod, view.observed);
    (!kills.is_empty()).then_some(PodAction::Kill(kills))
}

/// Replaces a missing or unusable sandbox, after stopping the containers of the old one.
fn plan_sandbox(view: &PodSyncView<'_>, mut plan: PodSyncPlan) -> PodSyncPlan {
    if let Some(kill) = kill_all(view) {
        plan.actions.push(kill);
        return plan;
    }

    if !wants_sandbox(view) {
        return plan;
    }

    match view.memory.sandbox_retry_at {
        Some(retry_at) if view.now < retry_at => plan.wake(retry_at),
        _ => {
            // A sandbox whose pause process has died still occupies its network.
            plan.actions.extend(stop_sandboxes(view.observed));

            let attempt = view
                .observed
                .sandboxes
                .first()
                .map_or(0, |sandbox| sandbox.attempt + 1);

            plan.actions.push(PodAction::RunSandbox { attempt });

            // Sandboxes that die at once would otherwise accumulate.
            plan.actions.extend(remove_surplus(view.observed));
        }
    }

    plan
}

fn stop_sandboxes(observed: &RuntimePod) -> impl Iterator<Item = PodAction> + '_ {
    observed.sandboxes.iter().map(|sandbox| PodAction::StopSandbox {
        id: sandbox.id.clone(),
    })
}

/// Whether a new sandbox is needed. Not if all containers have ended and none restarts.
fn wants_sandbox(view: &PodSyncView<'_>) -> bool {
    view.observed.containers.is_empty()
        || spec::main_containers(view.pod).iter().any(|container| {
            should_start(
                view.pod,
                ContainerType::Main,
                container,
                view.observed.latest(&container.name),
            )
        })
}

/// Whether a new container with this name is needed.
fn should_start(
    pod: &Pod,
    role: ContainerType,
    container: &Spec,
    latest: Option<&ObservedContainer>,
) -> bool {
    match latest.map(|latest| (latest.state, latest.exit_code)) {
        None | Some((RuntimeContainerState::Created | RuntimeContainerState::Unknown, _)) => true,
        Some((RuntimeContainerState::Running, _)) => false,
        // A container that restarts all containers is not started alone.
        Some((RuntimeContainerState::Exited, code)) => {
            spec::restarts(pod, role, container, code) && !reset::is_triggered(container, code)
        }
    }
}

fn plan_containers(view: &PodSyncView<'_>, sandbox: &ObservedSandbox, plan: &mut PodSyncPlan) {
    // Ephemeral containers do not wait for the others: they often serve to debug an init container that hangs.
    for added in spec::ephemeral(view.pod) {
        let latest = view.observed.latest(&added.name);
        let container = spec::as_container(added);

        if should_start(view.pod, ContainerType::Ephemeral, &container, latest) {
            plan_start(view, sandbox, ContainerType::Ephemeral, &container, latest, plan);
        }
    }

    if !plan_init(view, sandbox, plan) {
        return;
    }

    for container in spec::main_containers(view.pod) {
        let latest = view.observed.latest(&container.name);

        if let Some(running) = latest.filter(|latest| latest.is_running()) {
            plan_running(view, sandbox, ContainerType::Main, container, running, plan);
        } else if should_start(view.pod, ContainerType::Main, container, latest)
            || latest.is_some_and(|latest| view.memory.replaced.contains(&latest.id))
        {
            plan_start(view, sandbox, ContainerType::Main, container, latest, plan);
        }
    }
}

/// Plans the init containers and sidecars, in order. Returns whether the main containers may start.
fn plan_init(view: &PodSyncView<'_>, sandbox: &ObservedSandbox, plan: &mut PodSyncPlan) -> bool {
    let all = spec::init_containers(view.pod);
    let latest = |container: &Spec| view.observed.latest_in(&sandbox.id, &container.name);

    // A container implies that those before it have succeeded, even if the runtime no longer has them. A sidecar before
    // it that restarts does not delay the others.
    let reached = match is_initialized(view, sandbox) {
        true => all.len(),
        false => all
            .iter()
            .rposition(|container| latest(container).is_some())
            .unwrap_or(0),
    };

    for sidecar in all[..reached]
        .iter()
        .filter(|container| spec::is_sidecar(container))
    {
        plan_sidecar(view, sandbox, sidecar, latest(sidecar), plan);
    }

    all[reached..]
        .iter()
        .all(|container| match spec::is_sidecar(container) {
            true => plan_sidecar(view, sandbox, container, latest(container), plan),
            false => plan_once(view, sandbox, container, latest(container), plan),
        })
}

/// Whether a main container exists in this sandbox, which implies that its init containers have succeeded.
fn is_initialized(view: &PodSyncView<'_>, sandbox: &ObservedSandbox) -> bool {
    spec::main_containers(view.pod)
        .iter()
        .any(|container| view.observed.latest_in(&sandbox.id, &container.name).is_some())
}

/// Keeps a sidecar running. Returns whether it has started.
fn plan_sidecar(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    container: &Spec,
    latest: Option<&ObservedContainer>,
    plan: &mut PodSyncPlan,
) -> bool {
    if let Some(running) = latest.filter(|latest| latest.is_running()) {
        plan_running(view, sandbox, ContainerType::Sidecar, container, running, plan);
        return has_started(view.memory, container, running);
    }

    if should_start(view.pod, ContainerType::Sidecar, container, latest) {
        plan_start(view, sandbox, ContainerType::Sidecar, container, latest, plan);
    }

    false
}

/// Whether the startup probe has succeeded, if there is one.
fn has_started(memory: &WorkerState, container: &Spec, running: &ObservedContainer) -> bool {
    container.startup_probe.is_none() || memory.started.get(&running.id) == Some(&true)
}

/// Runs an init container until it succeeds. Returns whether it has.
fn plan_once(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    container: &Spec,
    latest: Option<&ObservedContainer>,
    plan: &mut PodSyncPlan,
) -> bool {
    match latest.map(|latest| (latest.state, latest.exit_code)) {
        Some((RuntimeContainerState::Exited, 0)) => return !reset::is_triggered(container, 0),
        Some((RuntimeContainerState::Running, _)) => {}
        _ if should_start(view.pod, ContainerType::Init, container, latest) => {
            plan_start(view, sandbox, ContainerType::Init, container, latest, plan);
        }
        _ => {}
    }

    false
}

/// Stops a running container if its image has changed or a probe demands its restart.
fn plan_running(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    role: ContainerType,
    container: &Spec,
    running: &ObservedContainer,
    plan: &mut PodSyncPlan,
) {
    let subject = format!("{} {}", title(role), container.name);

    // A sidecar restarts in any case, so that its message does not say it.
    let suffix = |restarts: bool| {
        if restarts && role == ContainerType::Main {
            ", will be restarted"
        } else {
            ""
        }
    };

    if running.is_outdated(container) {
        let message = format!("{subject} definition changed{}", suffix(true));

        plan.actions.push(PodAction::Kill(vec![ContainerToKill::new(
            running,
            message,
            KillReason::Normal,
        )]));

        // Planned together, because the new container starts even if the policy is Never.
        return plan.actions.push(start(view, sandbox, role, container));
    }

    let Some(probe) = view.memory.unhealthy.get(&running.id).copied() else {
        return;
    };

    let which = match probe {
        FailedProbe::Liveness => "liveness",
        FailedProbe::Startup => "startup",
    };

    let policy = spec::restart_policy(view.pod, container);
    let message = format!("{subject} failed {which} probe{}", suffix(policy != "Never"));

    plan.actions.push(PodAction::Kill(vec![ContainerToKill::new(
        running,
        message,
        KillReason::Probe(probe),
    )]));

    // A container that answers the stop signal with the exit code 0 has not succeeded. With the other policies, the restart is
    // planned when the container has ended.
    if policy == "OnFailure" {
        plan.actions.push(start(view, sandbox, role, container));
    }
}

/// The name of a role in events.
fn title(role: ContainerType) -> &'static str {
    match role {
        ContainerType::Init | ContainerType::Sidecar => "Init container",
        ContainerType::Main | ContainerType::Ephemeral => "Container",
    }
}

fn plan_start(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    role: ContainerType,
    container: &Spec,
    latest: Option<&ObservedContainer>,
    plan: &mut PodSyncPlan,
) {
    if view.memory.starting.contains(&container.name) {
        return;
    }

    if let Some(retry_at) = view
        .memory
        .retry_at
        .get(&container.name)
        .filter(|at| view.now < **at)
    {
        return plan.wake(*retry_at);
    }

    let exited = view
        .observed
        .containers
        .iter()
        .find(|other| other.name == container.name && other.state == RuntimeContainerState::Exited);

    // The failures of another image say nothing about this one.
    if let Some(exited) = exited.filter(|exited| !exited.is_outdated(container))
        && back_off(view, exited).is_some()
    {
        return hold_back(view, exited, plan);
    }

    if let Some(lost) = latest.filter(|latest| latest.state == RuntimeContainerState::Unknown) {
        // It may still run, and two containers of one name must not run at the same time.
        let message = format!(
            "{} is in \"unknown\" state, try killing it before restart",
            title(role)
        );

        plan.actions.push(PodAction::Kill(vec![ContainerToKill::new(
            lost,
            message,
            KillReason::Normal,
        )]));
    }

    plan.actions.push(start(view, sandbox, role, container));
}

fn start(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    role: ContainerType,
    container: &Spec,
) -> PodAction {
    PodAction::Start {
        sandbox: sandbox.id.clone(),
        name: container.name.clone(),
        role,
        attempt: view
            .observed
            .latest(&container.name)
            .map(|latest| latest.attempt + 1),
    }
}

/// Returns the back-off of an exited container and its end, if the container has to wait for it.
fn back_off(view: &PodSyncView<'_>, exited: &ObservedContainer) -> Option<(Timestamp, RetryBackoff)> {
    // The back-off that a reset records when it begins is meant for the next one.
    let backoff = view.memory.restarts.get(&exited.name).copied();
    let backoff = backoff.filter(|_| !view.memory.resets.contains(&exited.id));
    RetryBackoff::until(backoff, exited.ended(), view.now).zip(backoff)
}

/// Reports that an exited container waits for its back-off.
fn hold_back(view: &PodSyncView<'_>, exited: &ObservedContainer, plan: &mut PodSyncPlan) {
    let Some((until, backoff)) = back_off(view, exited) else {
        return;
    };

    let message = format!(
        "back-off {} restarting failed container={} pod={}",
        duration::format(backoff.delay),
        exited.name,
        spec::full_name(view.pod)
    );

    plan.held_back.push((exited.name.clone(), message));
    plan.wake(until);
}

/// Removes old containers and sandboxes. Of each container, the newest is kept, and the one before for `logs
/// --previous` and lastState.
fn remove_surplus(observed: &RuntimePod) -> Vec<PodAction> {
    let newest_sandbox = observed.sandboxes.first().map(|sandbox| sandbox.id.as_str());
    let mut counts = std::collections::BTreeMap::<&str, u32>::new();
    let mut kept_sandboxes = std::collections::BTreeSet::new();
    let mut actions = Vec::new();

    for container in &observed.containers {
        let count = counts.entry(&container.name).or_default();
        *count += 1;

        if *count > 2 && !container.is_running() {
            actions.push(PodAction::Remove {
                id: container.id.clone(),
            });
        } else {
            kept_sandboxes.insert(container.sandbox.as_str());
        }
    }

    let surplus = observed.sandboxes.iter().filter(|sandbox| {
        !sandbox.ready
            && Some(sandbox.id.as_str()) != newest_sandbox
            && !kept_sandboxes.contains(sandbox.id.as_str())
    });

    actions.extend(surplus.map(|sandbox| PodAction::RemoveSandbox {
        id: sandbox.id.clone(),
    }));

    actions
}

fn plan_stop(view: &PodSyncView<'_>) -> PodSyncPlan {
    if let Some(kill) = kill_all(view) {
        return PodSyncPlan::act(kill);
    }

    // A sandbox can become ready after the tear down if its creation was in progress.
    let late = view.observed.sandboxes.iter().any(|sandbox| sandbox.ready);

    if !view.memory.torn_down || late {
        let steps = stop_sandboxes(view.observed).chain([PodAction::TearDown]);

        return PodSyncPlan {
            actions: steps.collect(),
            ..PodSyncPlan::default()
        };
    }

    PodSyncPlan {
        stopped: true,
        ..PodSyncPlan::default()
    }
}

fn plan_forget(view: &PodSyncView<'_>) -> PodSyncPlan {
    let stop = plan_stop(view);

    if !stop.stopped {
        return stop;
    }

    let sandboxes = view.observed.sandboxes.iter().map(|sandbox| &sandbox.id);

    let mut actions: Vec<PodAction> = sandboxes
        .map(|id| PodAction::RemoveSandbox { id: id.clone() })
        .collect();

    let is_orphan = |container: &&ObservedContainer| {
        view.observed
            .sandboxes
            .iter()
            .all(|sandbox| sandbox.id != container.sandbox)
    };

    let orphans = view.observed.containers.iter().filter(is_orphan);

    actions.extend(orphans.map(|container| PodAction::Remove {
        id: container.id.clone(),
    }));

    if actions.is_empty() {
        return PodSyncPlan {
            actions: vec![PodAction::RemoveDirectories],
            stopped: true,
            forgotten: true,
            ..PodSyncPlan::default()
        };
    }

    PodSyncPlan {
        actions,
        stopped: true,
        ..PodSyncPlan::default()
    }
}
