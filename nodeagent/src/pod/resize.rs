//! Changes the CPU and memory of running containers to those that the node has allocated.

use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use k8s_openapi::api::core::v1::{Container as Spec, ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::action::PodAction;
use super::kill::{ContainerToKill, KillReason};
use super::pod_sync::{PodSync, WorkerUpdate};
use super::worker_state::WorkerState;
use crate::events::EventType;
use crate::model::observed::{ObservedContainer, RuntimePod};
use crate::model::resources::{self, ContainerAmounts};
use crate::model::spec;

/// Pause after a failed resize.
const RETRY: SignedDuration = SignedDuration::from_secs(10);
/// The conditions that describe a resize. They exist only while it is not complete.
pub const CONDITIONS: [&str; 2] = ["PodResizePending", "PodResizeInProgress"];

/// Returns the running containers that can be resized, with the amounts that they should have.
fn running<'a>(
    pod: &'a Pod,
    observed: &'a RuntimePod,
) -> impl Iterator<Item = (&'a Spec, &'a ObservedContainer, ContainerAmounts)> {
    spec::containers(pod).filter_map(move |(_, container)| {
        let running = observed
            .latest(&container.name)
            .filter(|latest| latest.is_running())?;

        Some((
            container,
            running,
            resources::amounts(pod, container.resources.as_ref()),
        ))
    })
}

/// Returns the steps towards the allocated resources, and the time of the next attempt after a failure.
pub fn plan(
    pod: &Pod,
    observed: &RuntimePod,
    worker_state: &WorkerState,
    now: Timestamp,
) -> (Vec<PodAction>, Option<Timestamp>) {
    let restarts = running(pod, observed).filter(|(container, running, wanted)| {
        let applied = worker_state.sizes.get(&running.id);
        applied.is_some_and(|applied| needs_restart(container, applied, wanted))
    });

    let kill = |(container, running, _): (&Spec, &ObservedContainer, ContainerAmounts)| {
        let message = format!("Container {} resize requires restart", container.name);
        ContainerToKill::new(running, message, KillReason::Normal)
    };

    let kills: Vec<ContainerToKill> = restarts.map(kill).collect();

    if !kills.is_empty() {
        return (vec![PodAction::Replace(kills)], None);
    }

    if !is_in_progress(pod, observed, worker_state) {
        return (Vec::new(), None);
    }

    match &worker_state.resize_error {
        Some((_, retry_at)) if now < *retry_at => (Vec::new(), Some(*retry_at)),
        _ => (vec![PodAction::Resize], None),
    }
}

/// Whether the policy of a changed resource demands a restart.
fn needs_restart(container: &Spec, applied: &ContainerAmounts, wanted: &ContainerAmounts) -> bool {
    let cpu = |amounts: &ContainerAmounts| (amounts.cpu_request, amounts.cpu_limit);
    let memory = |amounts: &ContainerAmounts| (amounts.memory_request, amounts.memory_limit);

    container.resize_policy.iter().flatten().any(|policy| {
        let changed = match policy.resource_name.as_str() {
            "cpu" => cpu(applied) != cpu(wanted),
            "memory" => memory(applied) != memory(wanted),
            _ => false,
        };

        changed && policy.restart_policy == "RestartContainer"
    })
}

/// Whether a running container or the pod's cgroup does not have its allocated resources yet.
fn is_in_progress(pod: &Pod, observed: &RuntimePod, worker_state: &WorkerState) -> bool {
    let differs = |id: &str, wanted: &ContainerAmounts| {
        worker_state
            .sizes
            .get(id)
            .is_some_and(|applied| applied != wanted)
    };

    worker_state
        .pod_size
        .is_some_and(|size| size != resources::totals(pod))
        || running(pod, observed).any(|(_, running, wanted)| differs(&running.id, &wanted))
}

/// Resizes the running containers and the pod's cgroup.
pub async fn run(pod_sync: &PodSync) {
    let record = |severity, reason: &str, what: &str, error: Option<&str>| {
        let message = format!("{what}: {}", summary(&pod_sync.pod, error));
        pod_sync
            .context
            .recorder
            .pod(&pod_sync.pod, severity, reason, message);
    };

    match apply(pod_sync).await {
        Ok(()) => {
            // After a start of the agent, the limits are written again without a resize.
            if pod_sync
                .worker_state
                .pod_size
                .is_some_and(|size| size != resources::PodTotals::default())
            {
                record(EventType::Normal, "ResizeCompleted", "Pod resize completed", None);
            }

            pod_sync.send(WorkerUpdate::ResizeFailed(None));
        }
        Err(message) => {
            record(
                EventType::Warning,
                "ResizeError",
                "Pod resize error",
                Some(&message),
            );

            pod_sync.send(WorkerUpdate::ResizeFailed(Some((
                message,
                Timestamp::now() + RETRY,
            ))));
        }
    }
}

async fn apply(pod_sync: &PodSync) -> Result<(), String> {
    let pod = &pod_sync.pod;
    let cgroups = &pod_sync.context.cgroups;

    let outdated: Vec<_> = running(pod, &pod_sync.observed)
        .filter(|(_, running, wanted)| pod_sync.worker_state.sizes.get(&running.id) != Some(wanted))
        .collect();

    // The kernel would kill processes to reach a limit below the current use.
    for (container, running, wanted) in &outdated {
        let used = cgroups
            .container(pod, &running.id)
            .and_then(|path| cgroups.used_memory(&path));

        fits(
            &format!("container {:?}", container.name),
            used,
            Some(wanted.memory_limit),
        )?;
    }

    fits(
        "pod",
        cgroups.used_memory_of(pod),
        resources::totals(pod).memory_limit,
    )?;

    // A container's limit may not exceed the pod's at any time. The pod therefore grows first and shrinks last.
    let policy = pod_sync.context.reservation_policy();
    cgroups
        .raise(pod, policy)
        .await
        .map_err(|error| error.to_string())?;

    for (container, running, wanted) in outdated {
        let limits = pod_sync.context.container_resources(pod, container);

        let resized = pod_sync
            .context
            .runtime
            .resize_container(running.id.clone(), limits)
            .await;

        resized.map_err(|error| format!("container {:?}: {}", container.name, error.message))?;
        pod_sync.send(WorkerUpdate::Sized(running.id.clone(), wanted));
    }

    cgroups
        .set(pod, policy)
        .await
        .map_err(|error| error.to_string())?;
    pod_sync.send(WorkerUpdate::PodSized(resources::totals(pod)));
    Ok(())
}

fn fits(what: &str, used: Option<u64>, limit: Option<i128>) -> Result<(), String> {
    match (used, limit.filter(|limit| *limit != 0)) {
        (Some(used), Some(limit)) if i128::from(used) >= limit => Err(format!(
            "attempting to set {what} memory limit ({limit}) below current usage ({used})"
        )),
        _ => Ok(()),
    }
}

/// Returns the resources that the pod should have, as JSON for an event.
pub fn summary(pod: &Pod, error: Option<&str>) -> String {
    let list = |containers: &[Spec]| -> Vec<json_tree::Value> {
        let one = |container: &Spec| json!({"name": container.name, "resources": container.resources});
        containers.iter().map(one).collect()
    };

    let mut summary = json!({
        "containers": list(spec::main_containers(pod)),
        "generation": pod.metadata.generation,
    });

    if !spec::init_containers(pod).is_empty() {
        summary["initContainers"] = list(spec::init_containers(pod)).into();
    }

    if let Some(error) = error {
        summary["error"] = error.into();
    }

    summary.to_string()
}

/// The inputs of the part of the status that describes a resize.
#[derive(Debug, Clone, Copy)]
pub struct ResizeStatusInputs<'a> {
    pub pod: &'a Pod,
    /// The last reported status.
    pub old: &'a PodStatus,
    pub observed: &'a RuntimePod,
    pub worker_state: &'a WorkerState,
    /// The reason why the node has not accepted the resize.
    pub deferred: Option<&'a str>,
    pub now: Timestamp,
}

/// Adds the resources that the containers have, and the conditions of a resize that is not complete.
pub fn report(status: &mut PodStatus, progress: ResizeStatusInputs<'_>) {
    let ResizeStatusInputs {
        pod,
        old,
        observed,
        worker_state,
        ..
    } = progress;

    let lists = [
        &mut status.init_container_statuses,
        &mut status.container_statuses,
    ];

    for status in lists.into_iter().flatten().flatten() {
        let outdated = running(pod, observed).any(|(container, running, wanted)| {
            let applied = worker_state.sizes.get(&running.id);
            container.name == status.name && applied.is_some_and(|applied| *applied != wanted)
        });

        let before = spec::container_statuses(old).find(|before| same_container(before, status));

        if let Some(before) = before.filter(|_| outdated) {
            status.resources.clone_from(&before.resources);
        }
    }

    let total = resources::summary(pod);
    status.allocated_resources.clone_from(&total.requests);
    let resized = worker_state
        .pod_size
        .is_none_or(|size| size == resources::totals(pod));
    status.resources = old.resources.clone().filter(|_| !resized).or(Some(total));
    let ended = matches!(status.phase.as_deref(), Some("Succeeded" | "Failed"));
    let conditions = status.conditions.get_or_insert_default();
    conditions.retain(|condition| !CONDITIONS.contains(&condition.type_.as_str()));

    if ended {
        return;
    }

    if let Some(message) = progress.deferred {
        conditions.push(condition(
            &progress,
            CONDITIONS[0],
            Some("Deferred"),
            Some(message),
        ));
    }

    // The first size after a start of the agent is unknown, which is no resize.
    let known = worker_state
        .pod_size
        .is_none_or(|size| size != resources::PodTotals::default());

    if known && is_in_progress(pod, observed, worker_state) {
        let error = worker_state
            .resize_error
            .as_ref()
            .map(|(message, _)| message.as_str());
        conditions.push(condition(&progress, CONDITIONS[1], error.map(|_| "Error"), error));
    }
}

fn same_container(a: &ContainerStatus, b: &ContainerStatus) -> bool {
    a.name == b.name && a.container_id == b.container_id
}

fn condition(
    progress: &ResizeStatusInputs<'_>,
    kind: &str,
    reason: Option<&str>,
    message: Option<&str>,
) -> PodCondition {
    let old = progress
        .old
        .conditions
        .iter()
        .flatten()
        .find(|old| old.type_ == kind);

    PodCondition {
        type_: kind.to_owned(),
        status: "True".to_owned(),
        reason: reason.map(str::to_owned),
        message: message.map(str::to_owned),
        last_transition_time: old
            .and_then(|old| old.last_transition_time.clone())
            .or(Some(Time(progress.now))),
        observed_generation: progress.pod.metadata.generation,
        last_probe_time: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_memory_limit_is_not_lowered_below_the_use() {
        let refusal = "attempting to set pod memory limit (5) below current usage (9)";
        assert_eq!(fits("pod", Some(9), Some(5)), Err(refusal.to_owned()));
        assert!(fits("pod", Some(4), Some(5)).is_ok() && fits("pod", Some(9), Some(0)).is_ok());
    }
}
