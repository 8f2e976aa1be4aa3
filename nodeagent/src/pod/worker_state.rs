//! The state that a worker keeps between two observations, besides the state in the runtime and in the API.
//!
//! All of it may be lost. After a restart, the agent starts the back-offs anew and takes the probe results from the
//! last reported status.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, PodStatus};

use crate::model::backoff::RetryBackoff;
use crate::model::resources::{self, ContainerAmounts, PodTotals};
use crate::model::spec;
use crate::model::waiting::{ContainerWaiting, PullState};

/// The failed probe that demands a restart.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedProbe {
    /// The container has stopped working.
    Liveness,
    /// The container has not started in time.
    Startup,
}

/// The state of the pod's volumes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum VolumeSetupState {
    /// Not set up yet.
    #[default]
    Unknown,
    /// All volumes are set up.
    Ready {
        /// Their number. An ephemeral container may need another one.
        count: usize,
    },
    /// A volume could not be set up.
    Failed {
        /// Time of the next attempt.
        retry_at: Timestamp,
        /// The pause after the next failure.
        pause: jiff::SignedDuration,
    },
}

/// The state of one worker.
#[derive(Debug, Clone, Default)]
pub struct WorkerState {
    /// State of the restarts, by container name.
    pub restarts: BTreeMap<String, RetryBackoff>,
    /// State of the pulls, by image.
    pub pulls: BTreeMap<String, PullState>,
    /// Reasons why containers do not run, by name. Removed when the container starts.
    pub waiting: BTreeMap<String, ContainerWaiting>,
    /// Earliest time of the next start, by name, for containers whose start failed before they were created.
    pub retry_at: BTreeMap<String, Timestamp>,
    /// Results of startup probes, by container id. Missing if not known yet.
    pub started: BTreeMap<String, bool>,
    /// Results of readiness probes, by container id. Missing if not known yet.
    pub ready: BTreeMap<String, bool>,
    /// Containers that have to be restarted because of a probe, by id.
    pub unhealthy: BTreeMap<String, FailedProbe>,
    /// Names of the containers that the current sync starts. Their back-off has been checked already.
    pub starting: std::collections::BTreeSet<String>,
    /// Ids of the containers whose postStart hook has not ended. They are neither ready nor probed.
    pub in_hook: std::collections::BTreeSet<String>,
    /// CPU and memory that the containers have, by id.
    pub sizes: BTreeMap<String, ContainerAmounts>,
    /// CPU and memory that the pod's cgroup has. Zero if another agent created it; `None` before it exists.
    pub pod_size: Option<PodTotals>,
    /// The last failure of a resize, and the time of the next attempt.
    pub resize_error: Option<(String, Timestamp)>,
    /// Containers that are stopped because a resize demands new ones, by id.
    pub replaced: std::collections::BTreeSet<String>,
    /// Containers for whose exit the restart of all containers has begun, by id.
    pub resets: std::collections::BTreeSet<String>,
    /// Containers whose preStop hook has started, by id, with the time of the start.
    pub stopping: BTreeMap<String, Timestamp>,
    pub volumes: VolumeSetupState,
    /// No sandbox is created before this time.
    pub sandbox_retry_at: Option<Timestamp>,
    /// The topology policy of the node rejects the pod.
    pub is_misplaced: bool,
    /// The error of a volume for which the node has no room. It rejects the pod.
    pub attach_limit: Option<String>,
    /// Volumes are unmounted and cgroups removed.
    pub torn_down: bool,
}

impl VolumeSetupState {
    /// Whether every volume that the pod needs is set up.
    pub fn are_ready(&self, pod: &Pod) -> bool {
        matches!(self, VolumeSetupState::Ready { count } if *count == spec::needed_volumes(pod).count())
    }

    /// Returns the state after a failure at `now`. The pause doubles from half a second to two minutes, as
    /// upstream's.
    pub fn after_failure(&self, now: Timestamp) -> Self {
        const FIRST: jiff::SignedDuration = jiff::SignedDuration::from_millis(500);
        const LONGEST: jiff::SignedDuration = jiff::SignedDuration::from_secs(122);

        let pause = match self {
            VolumeSetupState::Failed { pause, .. } => *pause,
            VolumeSetupState::Unknown | VolumeSetupState::Ready { .. } => FIRST,
        };

        assert!(
            (FIRST..=LONGEST).contains(&pause),
            "the pause stays between its bounds"
        );

        VolumeSetupState::Failed {
            retry_at: now + pause,
            pause: (pause * 2).min(LONGEST),
        }
    }

    /// Returns the state while an operation has locked a volume. The pause does not grow, because it adds to the downtime.
    pub fn while_locked(now: Timestamp) -> Self {
        const PAUSE: jiff::SignedDuration = jiff::SignedDuration::from_secs(2);

        VolumeSetupState::Failed {
            retry_at: now + PAUSE,
            pause: PAUSE,
        }
    }
}

impl WorkerState {
    /// Removes the entries of containers that the runtime no longer has.
    pub fn keep_only(&mut self, is_known: impl Fn(&str) -> bool) {
        self.started.retain(|id, _| is_known(id));
        self.ready.retain(|id, _| is_known(id));
        self.unhealthy.retain(|id, _| is_known(id));
        self.stopping.retain(|id, _| is_known(id));
        self.sizes.retain(|id, _| is_known(id));
        self.replaced.retain(|id| is_known(id));
        self.resets.retain(|id| is_known(id));
    }
}

/// Restores the probe results and sizes from the last reported status, so that a restart of the agent leaves a ready pod
/// ready.
pub fn seed(pod: &Pod, stored: &PodStatus) -> WorkerState {
    let mut worker_state = WorkerState::default();

    for status in spec::container_statuses(stored) {
        let id = status
            .container_id
            .as_deref()
            .and_then(|id| id.split_once("://"))
            .map(|(_, id)| id.to_owned());

        let Some(id) = id else { continue };

        if status.started == Some(true) {
            worker_state.started.insert(id.clone(), true);
        }

        if status.resources.is_some() {
            worker_state
                .sizes
                .insert(id.clone(), resources::amounts(pod, status.resources.as_ref()));
        }

        if status.ready {
            worker_state.ready.insert(id, true);
        }
    }

    worker_state
}
