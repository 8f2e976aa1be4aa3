//! Finds out whether the node can start no sandbox at all. After the failure of a pod, the agent starts and removes a sandbox of
//! its own. No pod has an influence on that one, so neither the result nor its text comes from a tenant.
//!
//! The sandbox has a label of its own, so the supervisor never sees it.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_problems::NodeProblem;
use proto::cri::DnsConfig;

use crate::container::isolation::PodIsolation;
use crate::container::{NODE_LABEL, sandbox};
use crate::context::AgentContext;
use crate::runtime::RuntimeError;
use crate::runtime::report::{DEFAULT_HANDLER, RuntimeReport};

const NAMESPACE: &str = "kube-system";
const NAME: &str = "kontiki-sandbox-trial";
/// It has the name of the node as its value.
const LABEL: &str = "io.kontiki.sandbox-trial";
/// Time between two trials while they fail. Only the second failure is reported.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// Time after a success in which failures of pods cause no trial. It bounds what a tenant's broken pod costs.
const QUIET_PAUSE: Duration = Duration::from_secs(60);
/// Number of sandboxes of earlier trials that the runtime may refuse to remove before the trials pause.
const LEFTOVERS_MAX: usize = 4;
/// The cause is at the end of a runtime's error, and `kontiki status` shows a short line.
const SHOWN_CHARS_MAX: usize = 350;

#[derive(Debug, thiserror::Error)]
enum SandboxTrialError {
    #[error("cannot create the directories of a pod: {0}")]
    Directories(std::io::Error),
    #[error("cannot create the cgroup of a pod: {0}")]
    Cgroup(std::io::Error),
    #[error("{}", .0.message)]
    Runtime(RuntimeError),
    #[error("the runtime removes no sandbox that has failed")]
    Leftovers,
    #[error(
        "the network of pods fails in several namespaces, whereas a sandbox in the host's network starts"
    )]
    Network,
}

/// Runs a trial after failures of pods, and repeats it until it succeeds.
pub async fn run(context: &AgentContext) {
    let problems = &context.options.problems;

    // An earlier agent has ended during a trial.
    if marker(context).exists() {
        clean_up(context).await;
    }

    loop {
        let mut failures = 0_u32;

        if !problems.reported().contains_key(&NodeProblem::NoSandbox) {
            context.sandbox_failed.notified().await;
        }

        while let Err(error) = judge(context).await {
            failures = failures.saturating_add(1);

            // Later errors differ in their ids, and each change would be a write to the Node object.
            if failures == 2 {
                tracing::warn!(%error, "this node cannot start a sandbox");
                problems.set(NodeProblem::NoSandbox, Some(end_of(&error.to_string())));
            }

            tokio::time::sleep(RETRY_PAUSE).await;
        }

        problems.set(NodeProblem::NoSandbox, None);
        tokio::time::sleep(QUIET_PAUSE).await;
    }
}

/// Succeeds also if the runtime itself says that it is not ready, because the condition of the node reports that.
async fn judge(context: &AgentContext) -> Result<(), SandboxTrialError> {
    let Ok(status) = context.runtime.status().await else {
        return Ok(());
    };

    let mut conditions = status.status.iter().flat_map(|status| &status.conditions);

    if conditions.any(|condition| condition.r#type.ends_with("Ready") && !condition.status) {
        return Ok(());
    }

    // Other plugins than the standard ones look the pod up in the API, and fail for this one.
    let report = RuntimeReport::of(&status);
    let tries_network = report.has_standard_network;
    let mut isolation = PodIsolation::default();

    // A default handler with a virtual machine cannot use the network of the host.
    if !tries_network
        && report
            .handlers
            .iter()
            .flatten()
            .any(|name| name == DEFAULT_HANDLER)
    {
        DEFAULT_HANDLER.clone_into(&mut isolation.handler);
    }

    let mut pod = trial_pod();
    pod.spec.get_or_insert_default().host_network = Some(!tries_network);

    if marker(context).exists() && clean_up(context).await >= LEFTOVERS_MAX {
        return Err(SandboxTrialError::Leftovers);
    }

    let started = start(context, &pod, isolation).await;
    clean_up(context).await;
    started?;

    let failures = context.sandbox_failures.lock();

    if !tries_network && failures.are_widespread(Instant::now()) {
        return Err(SandboxTrialError::Network);
    }

    Ok(())
}

async fn start(context: &AgentContext, pod: &Pod, isolation: PodIsolation) -> Result<(), SandboxTrialError> {
    let options = &context.options;

    for directory in [marker(context), options.pod_log_dir(NAMESPACE, NAME, NAME)] {
        std::fs::create_dir_all(directory).map_err(SandboxTrialError::Directories)?;
    }

    context
        .cgroups
        .set(pod, None)
        .await
        .map_err(SandboxTrialError::Cgroup)?;

    // If the missing image is the cause, this ends it.
    crate::pause::ensure(context.runtime.as_ref(), &context.state).await;

    // The runtime reserves the name with the attempt, also for a sandbox that it cannot remove.
    let attempt = u32::try_from(Timestamp::now().as_second()).unwrap_or_default();
    let cgroup_parent = context.cgroups.parent(pod);

    let mut config = sandbox::config(
        pod,
        attempt,
        DnsConfig::default(),
        cgroup_parent,
        &isolation,
        options,
    );
    config.labels.remove(NODE_LABEL);
    config.labels.insert(LABEL.to_owned(), options.node_name.clone());

    let started = context.runtime.run_sandbox(config, isolation.handler).await;
    started.map(drop).map_err(SandboxTrialError::Runtime)
}

/// Removes what trials have left. Returns the number of sandboxes that are known to remain.
async fn clean_up(context: &AgentContext) -> usize {
    let options = &context.options;
    let label = (LABEL.to_owned(), options.node_name.clone());

    let Ok(inventory) = context.runtime.inventory(label).await else {
        return 0;
    };

    let mut remaining = 0;

    for sandbox in inventory.sandboxes {
        // If this fails, so does the removal.
        let _ = context.runtime.stop_sandbox(sandbox.id.clone()).await;

        if let Err(error) = context.runtime.remove_sandbox(sandbox.id).await {
            tracing::debug!(%error, "failed to remove the sandbox of a trial");
            remaining += 1;
        }
    }

    if remaining == 0 {
        context.cgroups.remove(&trial_pod()).await;

        // A trial that has failed early has not created them.
        let _ = std::fs::remove_dir(options.pod_log_dir(NAMESPACE, NAME, NAME));
        let _ = std::fs::remove_dir(marker(context));
    }

    remaining
}

/// A directory that exists while the runtime may have the sandbox of a trial.
fn marker(context: &AgentContext) -> std::path::PathBuf {
    context.options.pods_dir.join(NAME)
}

fn trial_pod() -> Pod {
    Pod {
        metadata: ObjectMeta {
            namespace: Some(NAMESPACE.to_owned()),
            name: Some(NAME.to_owned()),
            uid: Some(NAME.to_owned()),
            ..ObjectMeta::default()
        },
        // The limits of a pod are the sums of its containers', so one without containers would get no memory.
        spec: Some(PodSpec {
            containers: vec![Container::default()],
            ..PodSpec::default()
        }),
        status: None,
    }
}

fn end_of(text: &str) -> String {
    match text.char_indices().nth_back(SHOWN_CHARS_MAX) {
        Some((start, _)) => format!("…{}", &text[start..]),
        None => text.to_owned(),
    }
}
