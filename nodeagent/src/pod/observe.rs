//! Observes the sandboxes and containers of one pod in the runtime.
//!
//! Upstream: `pkg/kubelet/pleg`, `pkg/kubelet/kuberuntime`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use proto::cri;

use super::{out_of_memory, start};
use crate::container::{NODE_LABEL, labels};
use crate::context::AgentContext;
use crate::logs;
use crate::model::observed::{
    ObservedContainer, ObservedSandbox, ObservedUser, RuntimeContainerState, RuntimePod,
};
use crate::model::spec;
use crate::runtime::{ContainerRuntime, RuntimeError, RuntimeInventory};

/// Longest termination message, in bytes; upstream's limit.
const MESSAGE_MAX: usize = 4096;
/// Bytes of the messages of all containers of a pod; upstream's limit.
const MESSAGES_MAX: usize = 12 << 10;
/// Number of log lines that may replace a missing termination message; upstream's limit.
const FALLBACK_LINES: usize = 80;
/// The same in bytes.
const FALLBACK_MAX: usize = 2048;

/// Details that cannot have changed since the last observation.
#[derive(Debug, Default)]
pub struct RuntimeStatusCache {
    containers: BTreeMap<String, ObservedContainer>,
    sandboxes: BTreeMap<String, ObservedSandbox>,
}

/// Observes one pod. Requests details only of containers and sandboxes whose state has changed.
pub async fn observe(
    context: &AgentContext,
    pod: &Pod,
    known: &mut RuntimeStatusCache,
) -> Result<RuntimePod, RuntimeError> {
    let runtime = context.runtime.as_ref();
    let label = (labels::POD_UID.to_owned(), spec::uid(pod).to_owned());
    let inventory = runtime.inventory(label).await?;
    let is_left = !runs_under_kubelet(&inventory);

    let is_ours = |labels: &std::collections::HashMap<String, String>| {
        labels
            .get(NODE_LABEL)
            .map_or(is_left, |node| *node == context.options.node_name)
    };

    let mut observed = RuntimePod::default();

    for item in inventory
        .sandboxes
        .into_iter()
        .filter(|item| is_ours(&item.labels))
    {
        observed.sandboxes.extend(sandbox(runtime, item, known).await?);
    }

    for item in inventory
        .containers
        .into_iter()
        .filter(|item| is_ours(&item.labels))
    {
        observed
            .containers
            .extend(container(context, pod, item, known).await?);
    }

    observed
        .sandboxes
        .sort_by_key(|sandbox| std::cmp::Reverse((sandbox.created, sandbox.attempt)));

    observed
        .containers
        .sort_by_key(|container| std::cmp::Reverse((container.created, container.attempt)));

    out_of_memory::fail_init_containers(pod, &mut observed);

    known.sandboxes = observed
        .sandboxes
        .iter()
        .map(|item| (item.id.clone(), item.clone()))
        .collect();

    known.containers = observed
        .containers
        .iter()
        .map(|item| (item.id.clone(), item.clone()))
        .collect();

    Ok(observed)
}

/// Whether something of the pod still runs that upstream's kubelet has started. Once all of it has stopped, it counts as an
/// earlier attempt of this agent: the runtime refuses a second sandbox or container with the same number.
fn runs_under_kubelet(inventory: &RuntimeInventory) -> bool {
    let sandboxes = inventory
        .sandboxes
        .iter()
        .filter(|item| item.state() == cri::PodSandboxState::SandboxReady);

    let containers = inventory
        .containers
        .iter()
        .filter(|item| item.state() != cri::ContainerState::ContainerExited);

    let mut labels = sandboxes
        .map(|item| &item.labels)
        .chain(containers.map(|item| &item.labels));

    labels.any(|labels| !labels.contains_key(NODE_LABEL))
}

async fn sandbox(
    runtime: &dyn ContainerRuntime,
    item: cri::PodSandbox,
    known: &RuntimeStatusCache,
) -> Result<Option<ObservedSandbox>, RuntimeError> {
    let ready = item.state() == cri::PodSandboxState::SandboxReady;

    if let Some(known) = known.sandboxes.get(&item.id)
        && known.ready == ready
        && !(ready && known.ips.is_empty())
    {
        return Ok(Some(known.clone()));
    }

    let status = match runtime.sandbox_status(item.id.clone()).await {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };

    let network = status.network.unwrap_or_default();
    let further = network.additional_ips.into_iter().map(|ip| ip.ip);

    let ips = std::iter::once(network.ip)
        .chain(further)
        .filter(|ip| !ip.is_empty())
        .collect();

    Ok(Some(ObservedSandbox {
        id: item.id,
        attempt: item.metadata.map_or(0, |metadata| metadata.attempt),
        ready,
        created: nanoseconds(item.created_at).unwrap_or_default(),
        ips,
    }))
}

async fn container(
    context: &AgentContext,
    pod: &Pod,
    item: cri::Container,
    known: &RuntimeStatusCache,
) -> Result<Option<ObservedContainer>, RuntimeError> {
    let state = state(item.state());

    if let Some(known) = known
        .containers
        .get(&item.id)
        .filter(|known| known.state == state)
    {
        return Ok(Some(known.clone()));
    }

    let status = match context.runtime.container_status(item.id.clone()).await {
        Err(error) if error.is_not_found() => return Ok(None),
        other => other?,
    };

    let metadata = status.metadata.clone().unwrap_or_default();

    let mut found = ObservedContainer {
        id: status.id.clone(),
        name: metadata.name,
        sandbox: item.pod_sandbox_id,
        attempt: metadata.attempt,
        state: self::state(status.state()),
        created: nanoseconds(status.created_at).unwrap_or_default(),
        started: nanoseconds(status.started_at),
        finished: nanoseconds(status.finished_at),
        exit_code: status.exit_code,
        reason: status.reason.clone(),
        message: status.message.clone(),
        image: image_name(&status),
        spec_image: status.annotations.get(labels::IMAGE).cloned(),
        image_ref: status.image_ref.clone(),
        user: status
            .user
            .as_ref()
            .and_then(|user| user.linux.as_ref())
            .map(|user| ObservedUser {
                uid: user.uid,
                gid: user.gid,
                groups: user.supplemental_groups.clone(),
            }),
        log_path: status.log_path.clone(),
        has_recursive_mounts: status.annotations.contains_key(labels::RECURSIVE_MOUNTS),
    };

    if found.state == RuntimeContainerState::Exited {
        let file = start::termination_log(
            &context.options.pod_dir(spec::uid(pod)),
            &found.name,
            found.attempt,
        );

        let termination_message = termination_message(&file, &status);
        let parts = [found.message.clone(), termination_message];

        found.message = parts
            .into_iter()
            .filter(|part| !part.is_empty())
            .collect::<Vec<_>>()
            .join(": ");

        found
            .message
            .truncate(found.message.floor_char_boundary(message_share(pod)));
    }

    Ok(Some(found))
}

pub fn state(state: cri::ContainerState) -> RuntimeContainerState {
    match state {
        cri::ContainerState::ContainerCreated => RuntimeContainerState::Created,
        cri::ContainerState::ContainerRunning => RuntimeContainerState::Running,
        cri::ContainerState::ContainerExited => RuntimeContainerState::Exited,
        cri::ContainerState::ContainerUnknown => RuntimeContainerState::Unknown,
    }
}

/// Returns the image name from the pod's specification, if the runtime has stored it.
fn image_name(status: &cri::ContainerStatus) -> String {
    status
        .image
        .as_ref()
        .map(|image| image.image.clone())
        .unwrap_or_default()
}

/// Converts CRI's nanoseconds since 1970, where zero stands for no time.
fn nanoseconds(value: i64) -> Option<Timestamp> {
    Timestamp::from_nanosecond(value.into())
        .ok()
        .filter(|_| value != 0)
}

/// Returns the termination message that the container wrote, or the end of its log if the policy says so.
fn termination_message(file: &std::path::Path, status: &cri::ContainerStatus) -> String {
    let text = read_end(file, MESSAGE_MAX).unwrap_or_default();

    if !text.is_empty() {
        return text;
    }

    let falls_back = status
        .annotations
        .get(labels::TERMINATION_MESSAGE_POLICY)
        .map(String::as_str)
        == Some("FallbackToLogsOnError");

    if !falls_back || status.exit_code == 0 {
        return String::new();
    }

    logs::tail::last_lines(
        std::path::Path::new(&status.log_path),
        FALLBACK_LINES,
        FALLBACK_MAX,
    )
}

/// The bytes that the message of one container may have.
fn message_share(pod: &Pod) -> usize {
    MESSAGES_MAX / (spec::containers(pod).count() + spec::ephemeral(pod).len()).max(1)
}

fn read_end(path: &std::path::Path, max: usize) -> std::io::Result<String> {
    use std::io::{Read, Seek, SeekFrom};
    let mut file = std::fs::File::open(path)?;
    let mut bytes = Vec::new();
    let start = file.metadata()?.len().saturating_sub(max as u64);
    file.seek(SeekFrom::Start(start))?;
    file.take(max as u64).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_termination_message_is_the_end_of_its_file_or_of_the_log() {
        let folder = tempfile::tempdir().expect("a directory");
        let file = folder.path().join("0");
        let log = folder.path().join("0.log");
        std::fs::write(&log, "2026-07-01T10:00:00.000000000Z stdout F last\n").expect("written");

        let message = |policy: &str, exit_code| {
            let annotations = [(labels::TERMINATION_MESSAGE_POLICY.to_owned(), policy.to_owned())].into();
            let log_path = log.display().to_string();

            termination_message(
                &file,
                &cri::ContainerStatus {
                    annotations,
                    exit_code,
                    log_path,
                    ..Default::default()
                },
            )
        };

        let falling_back = "FallbackToLogsOnError";

        assert_eq!(
            [
                message("File", 1),
                message(falling_back, 0),
                message(falling_back, 1)
            ],
            ["", "", "last\n"]
        );

        std::fs::write(&file, format!("first{}", "x".repeat(4096))).expect("written");
        assert_eq!(message(falling_back, 1), "x".repeat(4096));
        let pod = json_tree::json!({"spec": {"containers": vec![json_tree::json!({"name": "c"}); 6]}});
        assert_eq!(message_share(&json_tree::from_value(pod).expect("a pod")), 2048);
    }
}
