//! Updates the volumes of a running pod. It has a task of its own, so that an API server or a storage driver that does not
//! answer delays no container, and a long pull delays no token.

use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::panics;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::pod_sync::std_duration;
use crate::container::env;
use crate::context::AgentContext;
use crate::events::EventType;
use crate::model::spec;
use crate::pod_table::DesiredPod;
use crate::volumes::{self, VolumeUpdateScope};

/// Longest time between two updates of all volumes; upstream's sync period.
const PERIOD: Duration = Duration::from_secs(60);
/// Shortest time between two updates, which bounds the work for an object that changes all the time.
const PAUSE: Duration = Duration::from_millis(500);
/// Shortest time between two attempts to renew a token.
const RETRY: Duration = Duration::from_secs(2);

/// Keeps the ConfigMaps and Secrets of a pod for as long as its worker exists, and controls the task.
pub struct VolumeRefresher {
    task: RefreshTask,
    running: Option<DropGuard>,
}

#[derive(Clone)]
struct RefreshTask {
    context: Arc<AgentContext>,
    desired: watch::Receiver<DesiredPod>,
    /// Notified when a ConfigMap or a Secret of the pod has changed.
    changed: Arc<Notify>,
}

impl VolumeRefresher {
    pub fn new(context: &Arc<AgentContext>, desired: &watch::Receiver<DesiredPod>) -> Self {
        let changed = context.objects.register(spec::uid(&desired.borrow().pod));

        let task = RefreshTask {
            context: Arc::clone(context),
            desired: desired.clone(),
            changed,
        };

        VolumeRefresher { task, running: None }
    }

    /// Starts or ends the task. It must have been told to end before the volumes are released.
    pub fn set_running(&mut self, is_wanted: bool) {
        if !is_wanted {
            self.running = None;
        } else if self.running.is_none() {
            let task = self.task.clone();
            let stop = CancellationToken::new();
            self.running = Some(stop.clone().drop_guard());

            tasks::spawn(panics::retrying("pod-volumes", move || {
                let task = task.clone();
                let stop = stop.clone();

                async move {
                    stop.run_until_cancelled(task.run(&stop)).await;
                }
            }));
        }
    }
}

impl Drop for VolumeRefresher {
    fn drop(&mut self) {
        self.task.context.objects.forget(spec::uid(&self.task.pod()));
    }
}

impl RefreshTask {
    async fn run(mut self, stop: &CancellationToken) {
        let mut all_at = Instant::now() + PERIOD;

        loop {
            let pod = self.pod();

            let scope = if Instant::now() < all_at {
                VolumeUpdateScope::Generated
            } else {
                VolumeUpdateScope::All
            };

            let is_complete = Box::pin(self.update(&pod, scope, stop)).await;

            if scope == VolumeUpdateScope::All {
                all_at = Instant::now() + PERIOD;
            }

            Box::pin(self.read_ahead(&pod)).await;

            // A failure is repeated with the next change or period. Each one is an event.
            let token_at = self
                .context
                .objects
                .token_refresh_at(spec::uid(&pod))
                .filter(|_| is_complete);

            let wait = token_at.map(|at| std_duration(at.duration_since(Timestamp::now())).max(RETRY));
            let due = wait.map_or(all_at, |wait| all_at.min(Instant::now() + wait));
            tokio::time::sleep(PAUSE).await;

            tokio::select! {
                () = self.changed.notified() => {}
                () = tokio::time::sleep_until(due) => {}
                true = changes(&mut self.desired, &pod) => {}
            }
        }
    }

    /// Returns whether no volume has failed. The old content remains if a source cannot be read.
    async fn update(&self, pod: &Pod, scope: VolumeUpdateScope, stop: &CancellationToken) -> bool {
        let pod_dir = self.context.options.pod_dir(spec::uid(pod));

        // A volume cannot select the addresses of its pod.
        let downward_values = self.context.downward_values(pod, &[]);

        let context = volumes::VolumeSetupContext {
            shared: &self.context,
            pod_dir: &pod_dir,
            downward_values: &downward_values,
            now: Timestamp::now(),
        };

        let Err(failure) = volumes::update(context, pod, scope, stop).await else {
            return true;
        };

        self.context
            .recorder
            .pod(pod, EventType::Warning, "FailedMount", failure.to_string());

        false
    }

    /// Reads what the next start of a container needs. After a restart of the agent, no start has read it yet.
    async fn read_ahead(&self, pod: &Pod) {
        let objects = &self.context.objects;
        let owner = (spec::uid(pod), spec::namespace(pod));

        let all: Vec<_> = spec::containers(pod)
            .map(|(_, container)| env::references(container))
            .collect();

        for references in &all {
            for name in &references.config_maps {
                objects.keep_config_map(owner, name).await;
            }

            for name in &references.secrets {
                objects.keep_secret(owner, name).await;
            }
        }

        for reference in spec::spec(pod).image_pull_secrets.as_deref().unwrap_or_default() {
            objects.keep_secret(owner, &reference.name).await;
        }
    }

    fn pod(&self) -> Arc<Pod> {
        Arc::clone(&self.desired.borrow().pod)
    }
}

/// Waits until the pod differs from `old`. Returns false if the supervisor has ended.
async fn changes(desired: &mut watch::Receiver<DesiredPod>, old: &Pod) -> bool {
    desired
        .wait_for(|now| shows_otherwise(old, &now.pod))
        .await
        .is_ok()
}

/// Whether the downward API may give other files for the new pod.
fn shows_otherwise(old: &Pod, new: &Pod) -> bool {
    let before = &old.metadata;
    let now = &new.metadata;
    before.labels != now.labels || before.annotations != now.annotations || old.spec != new.spec
}
