//! A sync: the execution of one plan for one pod. The actions read its inputs and send their results to the worker.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::worker_state::{VolumeSetupState, WorkerState};
use crate::container::dns;
use crate::context::AgentContext;
use crate::model::observed::RuntimePod;
use crate::model::resources::{ContainerAmounts, PodTotals};
use crate::model::spec;
use crate::model::waiting::{ContainerWaiting, PullState};
use crate::node;

/// Pause after a failed start; upstream's pause after a failed sync.
pub const START_RETRY: SignedDuration = SignedDuration::from_secs(10);

/// A change of the worker's state, sent while actions are executed.
#[derive(Debug)]
pub enum WorkerUpdate {
    /// Result of setting up the volumes.
    Volumes(VolumeSetupState),
    /// No sandbox is created before this time.
    SandboxRetry(Option<Timestamp>),
    /// The reason why a container waits; `None` if it does not.
    Waiting(String, Option<ContainerWaiting>),
    /// The container is not started before this time.
    Retry(String, Option<Timestamp>),
    /// The state of the pulls of an image.
    Pull(String, Option<PullState>),
    /// Whether the container with this id waits for the end of its postStart hook.
    InHook(String, bool),
    /// The preStop hook of the container with this id has started.
    Stopping(String),
    /// The container with this id has this CPU and memory.
    Sized(String, ContainerAmounts),
    /// The pod's cgroup has these limits.
    PodSized(PodTotals),
    /// The result of a resize: the failure, and the time of the next attempt.
    ResizeFailed(Option<(String, Timestamp)>),
    /// The container with this id is stopped because a resize demands a new one.
    Replaced(String),
    /// The topology policy of the node rejects the pod.
    Misplaced,
    /// A storage driver cannot attach another volume to the node. The text is its error.
    AttachLimit(String),
    /// All volumes are unmounted.
    TornDown,
}

impl WorkerUpdate {
    /// Only the worker calls this, so its state needs no lock.
    pub fn apply(self, worker_state: &mut WorkerState) {
        fn put<T>(map: &mut std::collections::BTreeMap<String, T>, key: String, value: Option<T>) {
            match value {
                Some(value) => {
                    map.insert(key, value);
                }
                None => {
                    map.remove(&key);
                }
            }
        }

        match self {
            WorkerUpdate::Volumes(volumes) => worker_state.volumes = volumes,
            WorkerUpdate::SandboxRetry(at) => worker_state.sandbox_retry_at = at,
            WorkerUpdate::Waiting(name, waiting) => put(&mut worker_state.waiting, name, waiting),
            WorkerUpdate::Retry(name, at) => put(&mut worker_state.retry_at, name, at),
            WorkerUpdate::Pull(image, pull) => put(&mut worker_state.pulls, image, pull),
            WorkerUpdate::InHook(id, is_in_hook) => {
                if is_in_hook {
                    worker_state.in_hook.insert(id);
                } else {
                    worker_state.in_hook.remove(&id);
                }
            }
            WorkerUpdate::Stopping(id) => {
                worker_state.stopping.entry(id).or_insert_with(Timestamp::now);
            }
            WorkerUpdate::Sized(id, amounts) => {
                worker_state.sizes.insert(id, amounts);
            }
            WorkerUpdate::PodSized(totals) => worker_state.pod_size = Some(totals),
            WorkerUpdate::ResizeFailed(error) => worker_state.resize_error = error,
            WorkerUpdate::Replaced(id) => {
                worker_state.replaced.insert(id);
            }
            WorkerUpdate::Misplaced => worker_state.is_misplaced = true,
            WorkerUpdate::AttachLimit(why) => worker_state.attach_limit = Some(why),
            WorkerUpdate::TornDown => worker_state.torn_down = true,
        }
    }
}

/// An action has failed, and the cause is in the log. The worker pauses before its next plan.
#[derive(Debug)]
pub struct ActionFailed;

/// The inputs of the actions of one plan.
#[derive(Clone)]
pub struct PodSync {
    pub context: Arc<AgentContext>,
    pub pod: Arc<Pod>,
    /// The observation that the plan is based on.
    pub observed: Arc<RuntimePod>,
    /// The worker's state that the plan is based on.
    pub worker_state: Arc<WorkerState>,
    /// Receives changes of the state.
    pub updates: mpsc::UnboundedSender<WorkerUpdate>,
    /// Cancelled when the plan is obsolete. The sync then stops waiting, but requests to the runtime that change its
    /// state are finished.
    pub cancelled: CancellationToken,
}

impl PodSync {
    /// Sends a change of the state to the worker.
    pub fn send(&self, update: WorkerUpdate) {
        // Fails only if the worker has ended and no longer needs its state.
        let _ = self.updates.send(update);
    }

    /// Returns the pod's resolver configuration.
    pub fn dns(&self) -> dns::PodDns {
        let options = &self.context.options;
        let node_resolver = node::resolver::read(&options.resolv_conf);

        dns::dns(
            &self.pod,
            &node_resolver,
            &options.cluster_dns,
            &options.cluster_domain,
        )
    }

    /// Returns the path of the link under which log collectors find a container's log.
    pub fn log_link(&self, name: &str, id: &str) -> Option<std::path::PathBuf> {
        let dir = self.context.options.log_links_dir.as_ref()?;
        let pod = spec::name(&self.pod);
        let namespace = spec::namespace(&self.pod);

        Some(dir.join(format!("{pod}_{namespace}_{name}-{id}.log")))
    }

    /// Returns `None` if the sync is cancelled before `work` ends.
    pub async fn unless_cancelled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = self.cancelled.cancelled() => None,
        }
    }
}

/// Converts a duration. Negative ones become zero.
pub fn std_duration(duration: SignedDuration) -> Duration {
    Duration::try_from(duration).unwrap_or_default()
}
