//! Decides the next actions for one pod.
//!
//! `plan` compares the specification with the observed state and returns the actions that are possible now, in order.
//! It has no state: after every sync the worker observes the runtime and plans again, so that a failed action is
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

/// Number of containers of one name that stay: the newest, and the one before it for `logs --previous` and lastState.
const CONTAINERS_KEPT: u32 = 2;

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
    pub worker_state: &'a WorkerState,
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
        self.wake_at = match self.wake_at {
            Some(planned) => Some(planned.min(at)),
            None => Some(at),
        };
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
    let mut plan = PodSyncPlan::default();

    match volume_step(view) {
        NextAction::Do(action) => return PodSyncPlan::act(action),
        NextAction::Wait(retry_at) => {
            plan.wake(retry_at);
            return plan;
        }
        NextAction::Done => {}
    }

    // The exit of certain containers restarts all containers, as soon as the back-off of one of them has ended.
    let reset_sources = reset::sources(view.pod, view.observed);

    if reset_sources
        .iter()
        .any(|source| back_off(view, source).is_none())
    {
        plan.actions = reset::actions(view.pod, view.observed);
        return plan;
    }

    for source in &reset_sources {
        hold_back(view, source, &mut plan);
    }

    if has_finished(view.pod, view.observed, view.worker_state) {
        // The status becomes final when no container runs, and then the goal becomes Stop.
        if let Some(kill) = kill_all(view) {
            plan.actions.push(kill);
        }

        return plan;
    }

    let Some(sandbox) = view.observed.usable_sandbox(spec::host_network(view.pod)) else {
        return plan_sandbox(view, plan);
    };

    let (resize_actions, retry_at) = resize::plan(view.pod, view.observed, view.worker_state, view.now);
    plan.actions.extend(resize_actions);

    if let Some(retry_at) = retry_at {
        plan.wake(retry_at);
    }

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
    match view.worker_state.volumes {
        VolumeSetupState::Unknown => NextAction::Do(PodAction::SetUp),
        VolumeSetupState::Failed { retry_at, .. } if view.now >= retry_at => NextAction::Do(PodAction::SetUp),
        // Running containers continue. Probes are not acted upon until the volumes are set up.
        VolumeSetupState::Failed { retry_at, .. } => NextAction::Wait(retry_at),
        VolumeSetupState::Ready { .. } if view.worker_state.volumes.are_ready(view.pod) => NextAction::Done,
        VolumeSetupState::Ready { .. } => NextAction::Do(PodAction::SetUp),
    }
}

/// Stops all running containers, if there are any.
fn kill_all(view: &PodSyncView<'_>) -> Option<PodAction> {
    let kills = kill::all(view.pod, view.observed);

    if kills.is_empty() {
        return None;
    }

    Some(PodAction::Kill(kills))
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

    if let Some(retry_at) = view.worker_state.sandbox_retry_at
        && view.now < retry_at
    {
        plan.wake(retry_at);
        return plan;
    }

    // A sandbox whose pause process has died still occupies its network.
    plan.actions.extend(stop_sandboxes(view.observed));

    let attempt = match view.observed.sandboxes.first() {
        Some(newest) => newest.attempt + 1,
        None => 0,
    };

    plan.actions.push(PodAction::RunSandbox { attempt });

    // Sandboxes that die at once would otherwise accumulate.
    plan.actions.extend(remove_surplus(view.observed));

    plan
}

fn stop_sandboxes(observed: &RuntimePod) -> impl Iterator<Item = PodAction> + '_ {
    observed.sandboxes.iter().map(|sandbox| PodAction::StopSandbox {
        id: sandbox.id.clone(),
    })
}

/// Whether a new sandbox is needed. Not if all containers have ended and none restarts.
fn wants_sandbox(view: &PodSyncView<'_>) -> bool {
    if view.observed.containers.is_empty() {
        return true;
    }

    spec::main_containers(view.pod).iter().any(|container| {
        let latest = view.observed.latest(&container.name);
        should_start(view.pod, ContainerType::Main, container, latest)
    })
}

/// Whether a new container with this name is needed.
fn should_start(
    pod: &Pod,
    role: ContainerType,
    container: &Spec,
    latest: Option<&ObservedContainer>,
) -> bool {
    let Some(latest) = latest else {
        return true;
    };

    match latest.state {
        RuntimeContainerState::Created | RuntimeContainerState::Unknown => true,
        RuntimeContainerState::Running => false,
        // A container that restarts all containers is not started alone.
        RuntimeContainerState::Exited => {
            let code = latest.exit_code;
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

        if let Some(running) = latest
            && running.is_running()
        {
            plan_running(view, sandbox, ContainerType::Main, container, running, plan);
        } else if should_start(view.pod, ContainerType::Main, container, latest)
            || latest.is_some_and(|latest| view.worker_state.replaced.contains(&latest.id))
        {
            plan_start(view, sandbox, ContainerType::Main, container, latest, plan);
        }
    }
}

/// Plans the init containers and sidecars, in order. Returns whether the main containers may start.
fn plan_init(view: &PodSyncView<'_>, sandbox: &ObservedSandbox, plan: &mut PodSyncPlan) -> bool {
    let init_containers = spec::init_containers(view.pod);
    let latest = |container: &Spec| view.observed.latest_in(&sandbox.id, &container.name);

    // A container implies that those before it have succeeded, even if the runtime no longer has them. A sidecar before
    // it that restarts does not delay the others.
    let reached = if is_initialized(view, sandbox) {
        init_containers.len()
    } else {
        let last_created = init_containers
            .iter()
            .rposition(|container| latest(container).is_some());
        last_created.unwrap_or(0)
    };

    let (passed, remaining) = init_containers.split_at(reached);

    for container in passed {
        if spec::is_sidecar(container) {
            plan_sidecar(view, sandbox, container, latest(container), plan);
        }
    }

    for container in remaining {
        let lets_next_start = if spec::is_sidecar(container) {
            plan_sidecar(view, sandbox, container, latest(container), plan)
        } else {
            plan_once(view, sandbox, container, latest(container), plan)
        };

        if !lets_next_start {
            return false;
        }
    }

    true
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
    if let Some(running) = latest
        && running.is_running()
    {
        plan_running(view, sandbox, ContainerType::Sidecar, container, running, plan);
        return has_started(view.worker_state, container, running);
    }

    if should_start(view.pod, ContainerType::Sidecar, container, latest) {
        plan_start(view, sandbox, ContainerType::Sidecar, container, latest, plan);
    }

    false
}

/// Whether the startup probe has succeeded, if there is one.
fn has_started(worker_state: &WorkerState, container: &Spec, running: &ObservedContainer) -> bool {
    container.startup_probe.is_none() || worker_state.started.get(&running.id) == Some(&true)
}

/// Runs an init container until it succeeds. Returns whether it has.
fn plan_once(
    view: &PodSyncView<'_>,
    sandbox: &ObservedSandbox,
    container: &Spec,
    latest: Option<&ObservedContainer>,
    plan: &mut PodSyncPlan,
) -> bool {
    if let Some(latest) = latest
        && latest.state == RuntimeContainerState::Exited
        && latest.exit_code == 0
    {
        return !reset::is_triggered(container, latest.exit_code);
    }

    if should_start(view.pod, ContainerType::Init, container, latest) {
        plan_start(view, sandbox, ContainerType::Init, container, latest, plan);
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
    let restart_note = if role == ContainerType::Main {
        ", will be restarted"
    } else {
        ""
    };

    if running.is_outdated(container) {
        let message = format!("{subject} definition changed{restart_note}");
        plan.actions.push(kill_one(running, message, KillReason::Normal));

        // Planned together, because the new container starts even if the policy is Never.
        plan.actions.push(start(view, sandbox, role, container));
        return;
    }

    let Some(probe) = view.worker_state.unhealthy.get(&running.id).copied() else {
        return;
    };

    let which = match probe {
        FailedProbe::Liveness => "liveness",
        FailedProbe::Startup => "startup",
    };

    let policy = spec::restart_policy(view.pod, container);
    let mut message = format!("{subject} failed {which} probe");

    if policy != "Never" {
        message.push_str(restart_note);
    }

    plan.actions
        .push(kill_one(running, message, KillReason::Probe(probe)));

    // A container that answers the stop signal with the exit code 0 has not succeeded. With the other policies, the restart is
    // planned when the container has ended.
    if policy == "OnFailure" {
        plan.actions.push(start(view, sandbox, role, container));
    }
}

fn kill_one(container: &ObservedContainer, message: String, reason: KillReason) -> PodAction {
    PodAction::Kill(vec![ContainerToKill::new(container, message, reason)])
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
    if view.worker_state.starting.contains(&container.name) {
        return;
    }

    if let Some(&retry_at) = view.worker_state.retry_at.get(&container.name)
        && view.now < retry_at
    {
        plan.wake(retry_at);
        return;
    }

    let exited = view
        .observed
        .containers
        .iter()
        .find(|other| other.name == container.name && other.state == RuntimeContainerState::Exited);

    // The failures of another image say nothing about this one.
    if let Some(exited) = exited
        && !exited.is_outdated(container)
        && back_off(view, exited).is_some()
    {
        hold_back(view, exited, plan);
        return;
    }

    if let Some(lost) = latest
        && lost.state == RuntimeContainerState::Unknown
    {
        // It may still run, and two containers of one name must not run at the same time.
        let message = format!(
            "{} is in \"unknown\" state, try killing it before restart",
            title(role)
        );

        plan.actions.push(kill_one(lost, message, KillReason::Normal));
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
    if view.worker_state.resets.contains(&exited.id) {
        return None;
    }

    let backoff = *view.worker_state.restarts.get(&exited.name)?;
    let until = RetryBackoff::until(Some(backoff), exited.ended(), view.now)?;

    Some((until, backoff))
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

/// Removes the containers beyond [`CONTAINERS_KEPT`], and the old sandboxes that then have none.
fn remove_surplus(observed: &RuntimePod) -> Vec<PodAction> {
    let newest_sandbox = observed.sandboxes.first().map(|sandbox| sandbox.id.as_str());
    let mut counts = std::collections::BTreeMap::<&str, u32>::new();
    let mut kept_sandboxes = std::collections::BTreeSet::new();
    let mut actions = Vec::new();

    for container in &observed.containers {
        let count = counts.entry(&container.name).or_default();
        *count += 1;

        if *count > CONTAINERS_KEPT && !container.is_running() {
            actions.push(PodAction::Remove {
                id: container.id.clone(),
            });
        } else {
            kept_sandboxes.insert(container.sandbox.as_str());
        }
    }

    for sandbox in &observed.sandboxes {
        let id = sandbox.id.as_str();
        let is_needed = sandbox.ready || newest_sandbox == Some(id) || kept_sandboxes.contains(id);

        if !is_needed {
            actions.push(PodAction::RemoveSandbox { id: id.to_owned() });
        }
    }

    actions
}

fn plan_stop(view: &PodSyncView<'_>) -> PodSyncPlan {
    if let Some(kill) = kill_all(view) {
        return PodSyncPlan::act(kill);
    }

    // A sandbox can become ready after the tear down if its creation was in progress.
    let has_ready_sandbox = view.observed.sandboxes.iter().any(|sandbox| sandbox.ready);

    if !view.worker_state.torn_down || has_ready_sandbox {
        let mut actions: Vec<PodAction> = if needs_containers(view) {
            stop_sandboxes(view.observed).collect()
        } else {
            discard_sandboxes(view.observed).collect()
        };

        actions.push(PodAction::TearDown);

        return PodSyncPlan {
            actions,
            ..PodSyncPlan::default()
        };
    }

    PodSyncPlan {
        stopped: true,
        ..PodSyncPlan::default()
    }
}

/// Whether a later status or a request for logs may need the stopped containers.
fn needs_containers(view: &PodSyncView<'_>) -> bool {
    // The owner of a finalizer reads the exit codes, which the next agent may have to report.
    let has_finalizer = view.pod.metadata.finalizers.iter().flatten().next().is_some();
    let object_remains = view.goal == PodGoal::Stop && (has_finalizer || !spec::is_deleting(view.pod));

    // The last status replaces only a container that has exited.
    let mut containers = view.observed.containers.iter();
    let all_exited = containers.all(|container| container.state == RuntimeContainerState::Exited);

    object_remains || !all_exited
}

fn discard_sandboxes(observed: &RuntimePod) -> impl Iterator<Item = PodAction> + '_ {
    observed
        .sandboxes
        .iter()
        .map(|sandbox| PodAction::DiscardSandbox {
            id: sandbox.id.clone(),
        })
}

fn plan_forget(view: &PodSyncView<'_>) -> PodSyncPlan {
    let mut plan = plan_stop(view);

    if !plan.stopped {
        return plan;
    }

    let sandboxes = &view.observed.sandboxes;

    for sandbox in sandboxes {
        plan.actions.push(PodAction::RemoveSandbox {
            id: sandbox.id.clone(),
        });
    }

    // The removal of a sandbox includes its containers.
    for container in &view.observed.containers {
        let has_sandbox = sandboxes.iter().any(|sandbox| sandbox.id == container.sandbox);

        if !has_sandbox {
            plan.actions.push(PodAction::Remove {
                id: container.id.clone(),
            });
        }
    }

    if plan.actions.is_empty() {
        plan.actions.push(PodAction::RemoveDirectories);
        plan.forgotten = true;
    }

    plan
}
