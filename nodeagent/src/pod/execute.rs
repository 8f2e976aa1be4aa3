//! Executes the actions of a plan. All decisions are in the plan.

use std::time::Instant;

use jiff::Timestamp;
use proto::cri::PodSandboxConfig;

use super::action::PodAction;
use super::pod_sync::{ActionFailed, PodSync, START_RETRY, WorkerUpdate};
use super::worker_state::VolumeSetupState;
use super::{bandwidth, isolation, resize, start, stop};
use crate::container::sandbox;
use crate::events::EventType;
use crate::hardware::claims;
use crate::hardware::grant::{self, HardwareError};
use crate::logs::cleanup;
use crate::model::resources::{self, PodTotals};
use crate::model::waiting::ContainerWaiting;
use crate::model::{sandbox_failures, spec};
use crate::runtime::RuntimeError;
use crate::volumes;

/// Executes the actions in order, until one fails or the sync is cancelled.
pub async fn run(pod_sync: PodSync, actions: Vec<PodAction>) -> Result<(), ActionFailed> {
    for action in actions {
        if pod_sync.cancelled.is_cancelled() {
            return Ok(());
        }

        pod_sync.act(action).await?;
    }

    Ok(())
}

impl PodSync {
    async fn act(&self, action: PodAction) -> Result<(), ActionFailed> {
        match action {
            PodAction::SetUp => self.set_up().await,
            PodAction::RunSandbox { attempt } => self.run_sandbox(attempt).await,
            PodAction::StopSandbox { id } => self.stop_sandbox(id).await,
            PodAction::DiscardSandbox { id } => self.discard_sandbox(id).await,
            PodAction::RemoveSandbox { id } => {
                self.checked("remove sandbox", self.context.runtime.remove_sandbox(id))
                    .await
            }
            PodAction::Start {
                sandbox,
                name,
                role,
                attempt,
            } => {
                let exists = self
                    .observed
                    .sandboxes
                    .iter()
                    .any(|observed| observed.id == sandbox);

                assert!(exists, "containers start only in an observed sandbox");
                start::start(self, sandbox, &name, role, attempt).await;
                Ok(())
            }
            PodAction::Kill(kills) => stop::kill_all(self, &kills).await,
            PodAction::Replace(kills) => {
                for kill in &kills {
                    self.send(WorkerUpdate::Replaced(kill.id.clone()));

                    // An exit code of zero must not look like the end of the pod.
                    let waiting = ContainerWaiting {
                        reason: "ContainerCreating".into(),
                        message: String::new(),
                    };

                    self.send(WorkerUpdate::Waiting(kill.name.clone(), Some(waiting)));
                }

                stop::kill_all(self, &kills).await
            }
            PodAction::Resize => {
                resize::run(self).await;
                Ok(())
            }
            PodAction::Remove { id } => self.remove_container(&id).await,
            PodAction::TearDown => self.tear_down().await,
            PodAction::RemoveDirectories => self.remove_directories(),
        }
    }

    /// Makes a request that removes something. A missing object counts as success.
    async fn checked(
        &self,
        what: &str,
        answer: crate::runtime::RuntimeFuture<'_, ()>,
    ) -> Result<(), ActionFailed> {
        match answer.await {
            Err(error) if !error.is_not_found() => {
                tracing::warn!(pod = spec::full_name(&self.pod), %error, operation = what, "request to the runtime failed");
                Err(ActionFailed)
            }
            _ => Ok(()),
        }
    }

    fn now(&self) -> Timestamp {
        Timestamp::now()
    }

    fn ips(&self) -> Vec<String> {
        self.observed
            .sandboxes
            .first()
            .map(|sandbox| sandbox.ips.clone())
            .unwrap_or_default()
    }

    async fn set_up(&self) -> Result<(), ActionFailed> {
        let options = &self.context.options;
        let pod = &self.pod;
        let pod_dir = options.pod_dir(spec::uid(pod));
        let logs = options.pod_log_dir(spec::namespace(pod), spec::name(pod), spec::uid(pod));
        let created = crate::tree::private_directory(&pod_dir).and_then(|()| std::fs::create_dir_all(&logs));

        let created = match created {
            Ok(()) => self.create_cgroup().await,
            Err(error) => Err(error),
        };

        if let Err(error) = created {
            self.context.sandbox_failed.notify_one();
            let message = format!("error making pod data directories: {error}");

            self.context
                .recorder
                .pod(pod, EventType::Warning, "Failed", message);

            self.send(WorkerUpdate::Volumes(
                self.worker_state.volumes.after_failure(self.now()),
            ));

            return Ok(());
        }

        // The handler is recorded now, so that a pod of an earlier agent restarts without the API server.
        if !self.observed.containers.is_empty() {
            self.unless_cancelled(isolation::handler(&self.context, pod, &self.observed))
                .await;
        }

        // Running containers have their hardware, also while its driver is absent.
        if self.observed.running().next().is_none()
            && self.unless_cancelled(Box::pin(self.get_hardware())).await != Some(true)
        {
            return Ok(());
        }

        let downward_values = self.context.downward_values(pod, &self.ips());

        let context = volumes::VolumeSetupContext {
            shared: &self.context,
            pod_dir: &pod_dir,
            downward_values: &downward_values,
            now: self.now(),
        };

        match self.unless_cancelled(volumes::set_up(context, pod)).await {
            Some(Ok(())) => self.send(WorkerUpdate::Volumes(VolumeSetupState::Ready {
                count: spec::needed_volumes(pod).count(),
            })),
            Some(Err(failure)) => {
                self.context
                    .recorder
                    .pod(pod, EventType::Warning, "FailedMount", failure.to_string());

                if failure.is_attach_limit() && self.observed.running().next().is_none() {
                    self.send(WorkerUpdate::AttachLimit(failure.to_string()));
                }

                self.send(WorkerUpdate::Volumes(match failure.is_locked() {
                    true => VolumeSetupState::while_locked(self.now()),
                    false => self.worker_state.volumes.after_failure(self.now()),
                }));
            }
            None => {}
        }

        Ok(())
    }

    /// Returns whether the pod has its devices and exclusive CPUs.
    async fn get_hardware(&self) -> bool {
        let (reason, message) = match grant::assign(&self.context, &self.pod).await {
            Ok(()) => match claims::prepare(&self.context, &self.pod).await {
                Ok(()) => return true,
                Err(why) => (
                    "FailedPrepareDynamicResources",
                    format!("Failed to prepare dynamic resources: {why}"),
                ),
            },
            Err(HardwareError::Retry(why)) => {
                ("FailedAllocation", format!("Failed to allocate resources: {why}"))
            }
            Err(HardwareError::Locality) => {
                self.send(WorkerUpdate::Misplaced);
                return false;
            }
        };

        self.context
            .recorder
            .pod(&self.pod, EventType::Warning, reason, message);

        self.send(WorkerUpdate::Volumes(
            self.worker_state.volumes.after_failure(self.now()),
        ));

        false
    }

    /// Creates the pod's cgroup. If its containers run already, a resize may be incomplete, and the next plan completes it.
    async fn create_cgroup(&self) -> std::io::Result<()> {
        let is_new = self.observed.containers.is_empty();
        let cgroups = &self.context.cgroups;
        let policy = self.context.reservation_policy();

        let size = if is_new {
            resources::totals(&self.pod)
        } else {
            PodTotals::default()
        };

        if is_new {
            cgroups.set(&self.pod, policy).await?
        } else {
            cgroups.raise(&self.pod, policy).await?
        }

        self.send(WorkerUpdate::PodSized(size));
        Ok(())
    }

    async fn run_sandbox(&self, attempt: u32) -> Result<(), ActionFailed> {
        let options = &self.context.options;
        let pod = &self.pod;
        options.metrics.user_namespace(pod, false);

        if attempt > 0 {
            let message = "Pod sandbox changed, it will be killed and re-created.";

            self.context
                .recorder
                .pod(pod, EventType::Normal, "SandboxChanged", message);
        }

        let isolation = match bandwidth::check(&self.context, pod).await {
            Ok(()) => isolation::of(&self.context, pod, &self.observed).await,
            Err(why) => Err(why),
        };

        let created = match isolation {
            Ok(mut isolation) => {
                isolation.is_pause_confined =
                    crate::pause::is_built_in(self.context.runtime.as_ref(), &self.context.state).await;
                let dns = self.dns();

                for (reason, message) in dns.warnings {
                    self.context
                        .recorder
                        .pod(pod, EventType::Warning, reason, message);
                }

                let cgroup_parent = self.context.cgroups.parent(pod);
                let config = sandbox::config(pod, attempt, dns.config, cgroup_parent, &isolation, options);
                let created = self.request_sandbox(config, isolation.handler).await;
                created.map_err(|error| error.to_string())
            }
            Err(why) => Err(why),
        };

        match created {
            Ok(_) => self.send(WorkerUpdate::SandboxRetry(None)),
            Err(error) => {
                options.metrics.user_namespace(pod, true);
                let message = format!("Failed to create pod sandbox: {error}");

                self.context
                    .recorder
                    .pod(pod, EventType::Warning, "FailedCreatePodSandBox", message);

                self.send(WorkerUpdate::SandboxRetry(Some(self.now() + START_RETRY)));
            }
        }

        Ok(())
    }

    /// Asks the runtime for a sandbox, and tells [`super::sandbox_trial`] the outcome.
    async fn request_sandbox(
        &self,
        config: PodSandboxConfig,
        handler: String,
    ) -> Result<String, RuntimeError> {
        let context = &self.context;
        let is_ordinary = sandbox_failures::is_ordinary(&config, &handler);
        let created = context.runtime.run_sandbox(config, handler).await;

        if is_ordinary {
            let mut failures = context.sandbox_failures.lock();

            match &created {
                Ok(_) => failures.on_start(),
                Err(_) => failures.on_failure(spec::namespace(&self.pod), Instant::now()),
            }
        }

        if created.is_err() {
            context.sandbox_failed.notify_one();
        }

        created
    }

    async fn stop_sandbox(&self, id: String) -> Result<(), ActionFailed> {
        self.checked("stop sandbox", self.context.runtime.stop_sandbox(id))
            .await
    }

    /// containerd stops each sandbox that it removes, so after a separate stop it would run all CNI plugins twice. CRI does not
    /// promise that a removal releases the network. A sandbox that cannot be removed must not keep the pod from ending.
    async fn discard_sandbox(&self, id: String) -> Result<(), ActionFailed> {
        if self.context.runtime_name == "containerd" {
            let removal = self.context.runtime.remove_sandbox(id.clone());

            if self.checked("remove sandbox", removal).await.is_ok() {
                return Ok(());
            }
        }

        self.stop_sandbox(id).await
    }

    async fn tear_down(&self) -> Result<(), ActionFailed> {
        let pod_dir = self.context.options.pod_dir(spec::uid(&self.pod));
        let context = &self.context;
        let uid = spec::uid(&self.pod);

        let released = Box::pin(async {
            grant::release(context, uid).await?;
            claims::release(context, uid).await?;

            volumes::tear_down(context, uid)
                .await
                .map_err(|error| error.to_string())
        });

        if let Err(error) = released.await {
            tracing::warn!(
                pod = spec::full_name(&self.pod),
                error,
                "failed to release volumes and devices, retrying"
            );

            return Err(ActionFailed);
        }

        let runtime = self.context.runtime.as_ref();
        let released = volumes::image::release(runtime, &pod_dir, spec::uid(&self.pod));
        self.checked("release image volumes", Box::pin(released)).await?;
        self.context.cgroups.remove(&self.pod).await;
        self.context.objects.forget(spec::uid(&self.pod));
        self.send(WorkerUpdate::TornDown);
        Ok(())
    }

    fn remove_directories(&self) -> Result<(), ActionFailed> {
        // Deleting through a mount would destroy data that does not belong to the pod.
        assert!(
            self.worker_state.torn_down,
            "directories are removed only after the volumes are unmounted"
        );

        let options = &self.context.options;
        let pod = &self.pod;
        cleanup::remove_logs(options, spec::uid(pod));
        let removed = volumes::remove(&options.pod_dir(spec::uid(pod)));

        if let Err(error) = removed {
            tracing::warn!(pod = spec::full_name(pod), %error, "failed to remove pod directory");
        }

        Ok(())
    }

    async fn remove_container(&self, id: &str) -> Result<(), ActionFailed> {
        self.checked(
            "remove container",
            self.context.runtime.remove_container(id.to_owned()),
        )
        .await?;

        let Some(removed) = self
            .observed
            .containers
            .iter()
            .find(|container| container.id == id)
        else {
            return Ok(());
        };

        if let Some(link) = self.log_link(&removed.name, id) {
            let _ = std::fs::remove_file(link);
        }

        let runs = || {
            self.observed
                .containers
                .iter()
                .filter(|container| container.name == removed.name)
        };

        let newest = runs().map(|run| run.attempt).max().unwrap_or(0);

        // The plan removes the runs before this one as well.
        let existing: Vec<u32> = runs()
            .filter(|run| run.attempt > removed.attempt || run.is_running())
            .map(|run| run.attempt)
            .collect();

        cleanup::remove_runs(&self.context.options, &self.pod, &removed.name, newest, &existing);
        Ok(())
    }
}
