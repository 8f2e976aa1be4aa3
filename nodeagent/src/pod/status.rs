//! Computes the status of a pod from its specification and its state in the runtime.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{
    Container as Spec, ContainerState, ContainerStateRunning, ContainerStateTerminated,
    ContainerStateWaiting, ContainerStatus, ContainerUser, HostIP, LinuxContainerUser, Pod, PodIP, PodStatus,
    ResourceRequirements, VolumeMountStatus,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::conditions::{self, ConditionInputs};
use super::phase::{self, PhaseInputs};
use super::reset;
use super::worker_state::WorkerState;
use crate::images;
use crate::model::failure::PodFailure;
use crate::model::observed::{ObservedContainer, RuntimeContainerState, RuntimePod};
use crate::model::resources;
use crate::model::spec::{self, ContainerType};

/// Message for a container that disappeared from the runtime while its pod ended.
const DISAPPEARED: &str = "The container could not be located when the pod was terminated";

/// Reason for a container whose end the runtime does not know.
const UNKNOWN: &str = "ContainerStatusUnknown";

/// The inputs of a status.
#[derive(Debug, Clone, Copy)]
pub struct PodStatusInputs<'a> {
    pub pod: &'a Pod,
    /// The last reported status.
    pub old: &'a PodStatus,
    pub observed: &'a RuntimePod,
    pub worker_state: &'a WorkerState,
    pub node_ips: &'a [String],
    /// Prefix of container ids, before `://`.
    pub runtime_name: &'a str,
    /// A phase that does not follow from the containers.
    pub forced: Option<&'a PodFailure>,
    /// The node rejected the pod.
    pub refused: bool,
    /// The pod is being deleted or has to end.
    pub ending: bool,
    /// All containers have stopped and will not restart.
    pub stopped: bool,
    pub now: Timestamp,
}

/// Returns the status to report.
pub fn status(view: &PodStatusInputs<'_>) -> PodStatus {
    let ended_before_start = spec::is_final(view.old) && view.old.container_statuses.is_none();

    let status = if view.refused || ended_before_start {
        never_started(view)
    } else {
        from_containers(view)
    };

    assert!(
        !spec::is_final(view.old) || status.phase == view.old.phase,
        "a final phase never changes"
    );

    let started = &view.old.start_time;

    assert!(
        started.is_none() || status.start_time == *started,
        "the start time never changes"
    );

    status
}

fn from_containers(view: &PodStatusInputs<'_>) -> PodStatus {
    let has_init = !spec::init_containers(view.pod).is_empty();
    let old_main = view.old.container_statuses.as_deref().unwrap_or_default();
    let old_init = view.old.init_container_statuses.as_deref().unwrap_or_default();

    let of = |role: ContainerType, container: &Spec, old: &[ContainerStatus]| {
        let old = old.iter().find(|status| status.name == container.name);
        let status = container_status(view, role, container, old, has_init);

        debug_assert!(
            old.is_none_or(|old| status.restart_count >= old.restart_count),
            "a restart count never decreases"
        );

        status
    };

    let mut init = Vec::new();
    let mut main = Vec::new();

    for (role, container) in spec::containers(view.pod) {
        match role {
            ContainerType::Main => main.push(of(role, container, old_main)),
            ContainerType::Init | ContainerType::Sidecar => init.push(of(role, container, old_init)),
            // Ephemeral containers have a list of their own, and affect neither phase nor conditions.
            ContainerType::Ephemeral => {}
        }
    }

    let old_added = view
        .old
        .ephemeral_container_statuses
        .as_deref()
        .unwrap_or_default();

    let added: Vec<ContainerStatus> = spec::ephemeral(view.pod)
        .iter()
        .map(|added| of(ContainerType::Ephemeral, &spec::as_container(added), old_added))
        .collect();

    main.sort_by(|a, b| a.name.cmp(&b.name));
    let all: Vec<ContainerStatus> = init.iter().chain(&main).cloned().collect();
    let phase = decide_phase(view, &all);
    let becomes_final = !spec::is_final(view.old) && matches!(phase.name.as_str(), "Succeeded" | "Failed");

    debug_assert!(
        !becomes_final || view.stopped || !has_running_container(view),
        "a phase becomes final only after the containers have stopped"
    );

    let sandbox = view.observed.usable_sandbox(spec::host_network(view.pod));
    let old_conditions = view.old.conditions.as_deref().unwrap_or_default();
    let mut conditions = foreign_conditions(view.pod);

    conditions.extend(conditions::conditions(
        view.pod,
        &all,
        &phase.name,
        ConditionInputs {
            has_sandbox: sandbox.is_some(),
            resetting: awaits_removal(view),
        },
        old_conditions,
        view.now,
    ));

    let ips = addresses(view);

    PodStatus {
        phase: Some(phase.name),
        reason: phase.reason,
        message: phase.message,
        conditions: Some(conditions),
        container_statuses: Some(main),
        init_container_statuses: (!init.is_empty()).then_some(init),
        host_ip: view.node_ips.first().cloned(),
        host_ips: Some(view.node_ips.iter().map(|ip| HostIP { ip: ip.clone() }).collect()),
        pod_ip: ips.first().cloned(),
        pod_ips: (!ips.is_empty()).then(|| ips.into_iter().map(|ip| PodIP { ip }).collect()),
        qos_class: Some(resources::qos(view.pod).to_string()),
        start_time: view.old.start_time.clone().or(Some(Time(view.now))),
        observed_generation: view.pod.metadata.generation,
        ephemeral_container_statuses: (!added.is_empty()).then_some(added),
        ..PodStatus::default()
    }
}

/// Takes over a final phase that another client has stored, as the controllers do for the pods of a lost node. They may have
/// replaced the pod already, so it must not run again.
pub fn adopt_final_phase(own: &mut PodStatus, pod: &Pod) {
    let Some(stored) = pod.status.as_ref().filter(|stored| spec::is_final(stored)) else {
        return;
    };

    if !spec::is_final(own) && !spec::is_static(pod) {
        own.phase.clone_from(&stored.phase);
        own.reason.clone_from(&stored.reason);
        own.message.clone_from(&stored.message);
    }
}

/// Returns the status of a pod whose containers never started.
fn never_started(view: &PodStatusInputs<'_>) -> PodStatus {
    let mut status = view.old.clone();

    if let Some(forced) = view.forced.filter(|_| !spec::is_final(view.old)) {
        status.phase = Some("Failed".into());
        status.reason = Some(forced.reason.to_string());
        status.message = Some(format!("Pod was rejected: {}", forced.message));
    }

    status.qos_class = Some(resources::qos(view.pod).to_string());
    status.start_time.get_or_insert(Time(view.now));
    status.observed_generation = view.pod.metadata.generation;
    status
}

/// Returns the conditions that other clients own, unchanged, so that the status is complete.
fn foreign_conditions(pod: &Pod) -> Vec<k8s_openapi::api::core::v1::PodCondition> {
    let present = pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();

    present
        .iter()
        .filter(|condition| !conditions::OWNED.contains(&condition.type_.as_str()))
        .cloned()
        .collect()
}

struct PhaseWithReason {
    name: String,
    reason: Option<String>,
    message: Option<String>,
}

fn decide_phase(view: &PodStatusInputs<'_>, statuses: &[ContainerStatus]) -> PhaseWithReason {
    let old = view.old.phase.as_deref().unwrap_or_default();

    let kept = |name: &str| PhaseWithReason {
        name: name.to_owned(),
        reason: view.old.reason.clone(),
        message: view.old.message.clone(),
    };

    if spec::is_final(view.old) {
        return kept(old);
    }

    if let Some(forced) = view.forced {
        // A final phase tells other components that the containers have released what they used.
        if has_running_container(view) {
            return kept(old);
        }

        return PhaseWithReason {
            name: "Failed".into(),
            reason: Some(forced.reason.to_string()),
            message: Some(forced.message.clone()),
        };
    }

    let inputs = PhaseInputs {
        ending: view.ending,
        initialized: has_started_main(view),
        resetting: awaits_removal(view),
        starting: Some(&view.worker_state.starting),
    };

    let computed = match phase::phase(view.pod, statuses, inputs) {
        "Succeeded" | "Failed" if has_running_container(view) && old.is_empty() => "Pending",
        "Succeeded" | "Failed" if has_running_container(view) => old,
        // The pod was deleted before its containers started.
        "Pending" if view.ending && view.stopped => "Failed",
        other => other,
    };

    if computed == old {
        return kept(old);
    }

    PhaseWithReason {
        name: computed.to_owned(),
        reason: None,
        message: None,
    }
}

/// Whether all containers are being restarted. A pod that ends restarts none, whatever their exit codes are.
fn is_resetting(view: &PodStatusInputs<'_>) -> bool {
    !view.ending && reset::is_in_progress(view.pod, view.observed, view.worker_state, view.old)
}

/// Whether a reset still has containers to remove. The one that caused it is the last.
fn awaits_removal(view: &PodStatusInputs<'_>) -> bool {
    is_resetting(view) && !reset::sources(view.pod, view.observed).is_empty()
}

fn has_running_container(view: &PodStatusInputs<'_>) -> bool {
    view.observed.running().next().is_some()
}

/// Whether a main container has started in the current sandbox.
fn has_started_main(view: &PodStatusInputs<'_>) -> bool {
    let Some(sandbox) = view.observed.sandboxes.first() else {
        return false;
    };

    spec::main_containers(view.pod).iter().any(|container| {
        let latest = view.observed.latest_in(&sandbox.id, &container.name);

        latest.is_some_and(|latest| {
            matches!(
                latest.state,
                RuntimeContainerState::Running | RuntimeContainerState::Exited
            )
        })
    })
}

fn addresses(view: &PodStatusInputs<'_>) -> Vec<String> {
    if spec::host_network(view.pod) {
        return view.node_ips.to_vec();
    }

    let newest = view
        .observed
        .sandboxes
        .first()
        .map(|sandbox| sandbox.ips.clone())
        .unwrap_or_default();

    if !newest.is_empty() {
        return newest;
    }

    // The status keeps the address after the sandbox is removed, because users may still look for it.
    let old = view.old.pod_ips.iter().flatten().map(|ip| ip.ip.clone());

    if view.observed.sandboxes.is_empty() || view.ending || view.stopped {
        old.collect()
    } else {
        Vec::new()
    }
}

fn container_status(
    view: &PodStatusInputs<'_>,
    role: ContainerType,
    container: &Spec,
    old: Option<&ContainerStatus>,
    has_init: bool,
) -> ContainerStatus {
    let latest = view.observed.latest(&container.name);

    // A restart counts when the new container has started. Clients would take the last state for that of the new one.
    if let Some(old) =
        old.filter(|old| !view.ending && is_before_restart(latest.map(|latest| latest.state), old))
    {
        return old.clone();
    }

    // The containers of a deleted pod are removed before its last status.
    if view.ending
        && latest.is_none()
        && let Some(old) = old
        && is_terminated(old)
    {
        return old.clone();
    }

    let mut status = match latest {
        Some(latest) => observed_status(view, container, latest, old),
        None => unobserved_status(view, role, container, old, has_init),
    };

    status.volume_mounts = volume_mounts(
        container,
        latest.is_some_and(|latest| latest.has_recursive_mounts),
    );

    if waits_for_start(view, role, container, latest)
        && let Some(waiting) = view.worker_state.waiting.get(&container.name)
    {
        let state = status.state.take().filter(|state| state.terminated.is_some());
        status.last_state = state.or(status.last_state);

        status.state = Some(ContainerState {
            waiting: Some(ContainerStateWaiting {
                reason: Some(waiting.reason.clone()),
                message: Some(waiting.message.clone()).filter(|message| !message.is_empty()),
            }),
            ..Default::default()
        });
    }

    set_readiness(view, role, container, &mut status);

    // The API server adds an empty last state. Without it here, the status would always differ from the stored one.
    status.last_state.get_or_insert_default();
    status
}

/// Whether the last status shows a container that has ended, and its successor is created but not started.
pub(super) fn is_before_restart(latest: Option<RuntimeContainerState>, old: &ContainerStatus) -> bool {
    let has_ended = old
        .last_state
        .as_ref()
        .is_some_and(|state| state.terminated.is_some());

    latest == Some(RuntimeContainerState::Created) && (is_terminated(old) || (is_waiting(old) && has_ended))
}

/// Whether the status shows the reason why the container does not run.
fn waits_for_start(
    view: &PodStatusInputs<'_>,
    role: ContainerType,
    container: &Spec,
    latest: Option<&ObservedContainer>,
) -> bool {
    if view.ending {
        return latest.is_none() && !view.stopped;
    }

    if latest.is_some_and(|latest| !latest.is_running() && view.worker_state.replaced.contains(&latest.id)) {
        return true;
    }

    match latest.map(|latest| (latest.state, latest.exit_code)) {
        None | Some((RuntimeContainerState::Created | RuntimeContainerState::Unknown, _)) => true,
        Some((RuntimeContainerState::Running, _)) => false,
        Some((RuntimeContainerState::Exited, 0))
            if matches!(role, ContainerType::Init | ContainerType::Sidecar) =>
        {
            false
        }
        Some((RuntimeContainerState::Exited, code)) => spec::restarts(view.pod, role, container, code),
    }
}

fn observed_status(
    view: &PodStatusInputs<'_>,
    container: &Spec,
    latest: &ObservedContainer,
    old: Option<&ContainerStatus>,
) -> ContainerStatus {
    let previous = view.observed.previous(&container.name);
    let requirements = container.resources.clone().unwrap_or_default();
    let id = format!("{}://{}", view.runtime_name, latest.id);

    // The runtime may have deleted the previous container, but the last status still describes it.
    let is_earlier = |state: &&ContainerState| {
        state
            .terminated
            .as_ref()
            .is_some_and(|end| end.container_id.as_ref() != Some(&id))
    };

    let remembered = old.and_then(|old| {
        let replaced = old
            .state
            .iter()
            .filter(|_| old.container_id.as_ref() != Some(&id));

        replaced.chain(&old.last_state).find(is_earlier).cloned()
    });

    // Without this, a pod would be pending again because the runtime has lost one of its containers.
    let ran = old.filter(|old| old.container_id.as_ref() == Some(&id) && !is_waiting(old));
    let lost = ran.is_some() && latest.state == RuntimeContainerState::Unknown;

    ContainerStatus {
        name: container.name.clone(),
        image: if latest.image.is_empty() {
            container.image.clone().unwrap_or_default()
        } else {
            images::shown(&latest.image)
        },
        image_id: images::shown(&latest.image_ref),
        restart_count: restart_count(latest, &id, old),
        container_id: Some(id),
        state: Some(if lost {
            end(137, UNKNOWN, DISAPPEARED)
        } else {
            state_of(view, latest)
        }),
        last_state: previous.map(|previous| state_of(view, previous)).or(remembered),
        allocated_resources: requirements.requests.clone(),
        resources: Some(ResourceRequirements {
            claims: None,
            ..requirements
        }),
        user: latest.user.as_ref().map(|user| ContainerUser {
            linux: Some(LinuxContainerUser {
                uid: user.uid,
                gid: user.gid,
                supplemental_groups: Some(user.groups.clone()).filter(|groups| !groups.is_empty()),
            }),
        }),
        ..ContainerStatus::default()
    }
}

/// Returns the number of restarts. It never decreases, although the runtime may have lost the earlier containers.
fn restart_count(latest: &ObservedContainer, id: &str, old: Option<&ContainerStatus>) -> i32 {
    let before = old.map_or(0, |old| {
        let replaced = old.container_id.as_deref().is_some_and(|before| before != id);
        old.restart_count + i32::from(replaced && !is_waiting(old))
    });

    i32::try_from(latest.attempt).unwrap_or(i32::MAX).max(before)
}

fn state_of(view: &PodStatusInputs<'_>, container: &ObservedContainer) -> ContainerState {
    let time = |at: Option<Timestamp>| at.map(Time);

    match container.state {
        RuntimeContainerState::Running => ContainerState {
            running: Some(ContainerStateRunning {
                started_at: time(container.started),
            }),
            ..Default::default()
        },
        RuntimeContainerState::Exited => ContainerState {
            terminated: Some(ContainerStateTerminated {
                container_id: Some(format!("{}://{}", view.runtime_name, container.id)),
                exit_code: container.exit_code,
                reason: Some(container.reason.clone()).filter(|reason| !reason.is_empty()),
                message: Some(container.message.clone()).filter(|message| !message.is_empty()),
                // For a container that never started, upstream reports the Unix epoch.
                started_at: Some(Time(container.started.unwrap_or_default())),
                finished_at: Some(Time(container.finished.unwrap_or_default())),
                signal: None,
            }),
            ..Default::default()
        },
        RuntimeContainerState::Created | RuntimeContainerState::Unknown => {
            let reason = Some(waiting_reason(!spec::init_containers(view.pod).is_empty()).to_owned());

            ContainerState {
                waiting: Some(ContainerStateWaiting {
                    reason,
                    message: None,
                }),
                ..Default::default()
            }
        }
    }
}

/// The reason of a container that has not been started, whether the runtime has created it or not.
fn waiting_reason(has_init: bool) -> &'static str {
    if has_init {
        "PodInitializing"
    } else {
        "ContainerCreating"
    }
}

/// Returns the status of a container that the runtime does not have: not created yet, or disappeared.
fn unobserved_status(
    view: &PodStatusInputs<'_>,
    role: ContainerType,
    container: &Spec,
    old: Option<&ContainerStatus>,
    has_init: bool,
) -> ContainerStatus {
    let is_resetting = is_resetting(view);

    if let Some(old) = old.filter(|_| role != ContainerType::Ephemeral)
        && is_resetting
        && let Some(removed) = reset::removed(old)
    {
        return removed;
    }

    if let Some(ended) = old.filter(|old| is_terminated(old)) {
        return ended.clone();
    }

    let mut status = ContainerStatus {
        name: container.name.clone(),
        image: container.image.clone().unwrap_or_default(),
        restart_count: old.map_or(0, |old| old.restart_count),
        last_state: old.and_then(|old| old.last_state.clone()),
        ..ContainerStatus::default()
    };

    let ran = old.is_some_and(|old| old.state.as_ref().is_some_and(|state| state.running.is_some()));
    let reason = waiting_reason(has_init);

    let mains_exist = spec::main_containers(view.pod)
        .iter()
        .any(|main| view.observed.latest(&main.name).is_some());

    status.state = Some(if view.ending && view.stopped && was_reached(view, container) {
        end(137, UNKNOWN, DISAPPEARED)
    } else if role == ContainerType::Init && mains_exist && !is_resetting {
        end(
            0,
            "Completed",
            "Unable to get init container status from container runtime and pod has been initialized, treat it as exited normally",
        )
    } else {
        ContainerState {
            waiting: Some(ContainerStateWaiting {
                reason: Some(reason.into()),
                message: None,
            }),
            ..Default::default()
        }
    });

    if ran
        && status
            .last_state
            .as_ref()
            .is_none_or(|state| state.terminated.is_none())
    {
        let text =
            "The container could not be located when the pod was deleted.  The container used to be Running";

        status.last_state = Some(end(137, UNKNOWN, text));
        status.restart_count += i32::from(!spec::is_deleting(view.pod));
    }

    status
}

/// Whether a container of a pod that has ended may have run. Those behind an init container that never succeeded keep
/// waiting, because they certainly have not.
fn was_reached(view: &PodStatusInputs<'_>, container: &Spec) -> bool {
    let old = |container: &Spec| spec::container_statuses(view.old).find(|old| old.name == container.name);

    let has_run = |container: &Spec| {
        view.observed.latest(&container.name).is_some()
            || old(container).is_some_and(|old| {
                !is_waiting(old)
                    || old
                        .last_state
                        .as_ref()
                        .is_some_and(|state| state.terminated.is_some())
            })
    };

    let inits = spec::init_containers(view.pod);

    if let Some(position) = inits.iter().position(|init| init.name == container.name) {
        return position == 0 || inits[position..].iter().any(has_run);
    }

    let is_complete = |last: &Spec| {
        old(last).is_some_and(|old| {
            if spec::is_sidecar(last) {
                old.started == Some(true)
            } else {
                old.ready
            }
        })
    };

    has_run(container)
        || inits.last().is_none_or(is_complete)
        || spec::main_containers(view.pod).iter().any(has_run)
}

fn end(exit_code: i32, reason: &str, message: &str) -> ContainerState {
    ContainerState {
        terminated: Some(ContainerStateTerminated {
            exit_code,
            reason: Some(reason.into()),
            message: Some(message.into()),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn is_waiting(status: &ContainerStatus) -> bool {
    status
        .state
        .as_ref()
        .is_none_or(|state| state.running.is_none() && state.terminated.is_none())
}

fn is_terminated(status: &ContainerStatus) -> bool {
    status
        .state
        .as_ref()
        .is_some_and(|state| state.terminated.is_some())
}

/// Sets `started` and `ready`.
fn set_readiness(
    view: &PodStatusInputs<'_>,
    role: ContainerType,
    container: &Spec,
    status: &mut ContainerStatus,
) {
    // Ephemeral containers have no probes and are never ready.
    if role == ContainerType::Ephemeral {
        return;
    }

    let state = status.state.as_ref();
    let running = state.is_some_and(|state| state.running.is_some());
    let latest = view.observed.latest(&container.name);
    let id = latest.map(|latest| latest.id.as_str()).unwrap_or_default();

    let started = running
        && !view.worker_state.in_hook.contains(id)
        && (container.startup_probe.is_none() || view.worker_state.started.get(id) == Some(&true));

    status.started = Some(started);

    status.ready = match role {
        ContainerType::Init => state
            .and_then(|state| state.terminated.as_ref())
            .is_some_and(|end| end.exit_code == 0),
        ContainerType::Sidecar | ContainerType::Main | ContainerType::Ephemeral => {
            started && (container.readiness_probe.is_none() || view.worker_state.ready.get(id) == Some(&true))
        }
    };
}

pub(super) fn volume_mounts(container: &Spec, is_possible: bool) -> Option<Vec<VolumeMountStatus>> {
    let mounts: Vec<VolumeMountStatus> = container
        .volume_mounts
        .iter()
        .flatten()
        .map(|mount| VolumeMountStatus {
            name: mount.name.clone(),
            mount_path: mount.mount_path.clone(),
            read_only: mount.read_only.filter(|read_only| *read_only),
            recursive_read_only: (mount.read_only == Some(true)).then(|| {
                // A container that demands the mode does not start without it.
                let mode = mount.recursive_read_only.as_deref();

                if mode == Some("Enabled") || (mode == Some("IfPossible") && is_possible) {
                    "Enabled"
                } else {
                    "Disabled"
                }
                .to_owned()
            }),
            volume_status: None,
        })
        .collect();

    (!mounts.is_empty()).then_some(mounts)
}
