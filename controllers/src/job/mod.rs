//! Runs Jobs to completion, and deletes finished ones after their time to live.
//!
//! Upstream: `pkg/controller/job`, `pkg/controller/ttlafterfinished`.

mod abandoned;
mod indexes;
mod metrics;
mod plan;
mod policy;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::client::Preconditions;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, Expectations, LabelSelector, ObjectKey, ObjectPath,
    ObjectView as _, PatchKind, Reconcile, WorkQueue, failure,
};
use futures::FutureExt as _;
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use self::metrics::{JobMetrics, SyncAction};
use self::plan::backoff::JobBackoff;
use self::plan::index_limits::{FAILURES, IGNORED};
use self::plan::{FINALIZER, INDEX, JobView, NewJobPod};
use crate::ownership::{claim_pods, owners_of, pod_of, write_status};
use crate::podcontrol::{self, PodControl};
use crate::views::batch::{Job, JobStatus};
use crate::views::{Pod, WithText};
use crate::{ControllerContext, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if a cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// Length to which the server cuts the prefix of a generated name.
const PREFIX_MAX: usize = 58;

type JobWithText = WithText<Job>;

struct JobController {
    control: PodControl,
    /// A client with the permission to delete jobs.
    cleaner: Client,
    jobs: Cache<JobWithText>,
    pods: Cache<Pod>,
    job_written: Expectations,
    /// For each job that runs, its uid and its recent failures.
    backoffs: Mutex<BTreeMap<ObjectKey, (String, JobBackoff)>>,
    metrics: JobMetrics,
    queue: WorkQueue,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, jobs: &Cache<JobWithText>, pods: &Cache<Pod>) {
    let queue = WorkQueue::new();
    let metrics = JobMetrics(context.metrics.clone());
    let changed = queue.clone();
    let of_jobs = metrics.clone();

    jobs.on_change(move |change| {
        if change.old.is_none() {
            of_jobs.job_added(change.latest());
        }

        changed.add(change.latest().metadata().key());
    });

    let touched = queue.clone();
    let owners = jobs.clone();
    let of_pods = metrics.clone();

    pods.on_change(move |change| {
        of_pods.pod_changed(change.old.map(Arc::as_ref), change.new.map(Arc::as_ref));

        for key in owners_of(change, &resources::JOBS.kind, &owners, |job| {
            job.spec.selector.as_ref()
        }) {
            touched.add(key);
        }
    });

    let client = context.client("job-controller");
    abandoned::start(context, client.clone(), jobs, pods);
    let recorder = context.recorder(&client, "job-controller");

    let controller = Arc::new(JobController {
        control: PodControl::new(client, recorder, &resources::JOBS),
        cleaner: context.client("ttl-after-finished-controller"),
        jobs: jobs.clone(),
        pods: pods.clone(),
        job_written: Expectations::default(),
        backoffs: Mutex::default(),
        metrics,
        queue: queue.clone(),
    });

    context.work(controller, queue, WORKERS, vec![jobs.synced(), pods.synced()]);
}

impl Reconcile for JobController {
    fn name(&self) -> &'static str {
        "job"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(job) = self.jobs.get(key) else {
            self.control.forget(key);
            self.job_written.forget(key);
            self.backoffs().remove(key);
            return Ok(Action::AwaitChange);
        };

        if let Some(condition) = job.finished() {
            self.backoffs().remove(key);
            return self.clean_up(&job, condition.last_transition_time, now).await;
        }

        if plan::is_external(&job) {
            return Ok(Action::AwaitChange);
        }

        let began = Instant::now();
        let mut action = SyncAction::Reconciling;
        let result = self.sync(key, &job, now, &mut action).await;
        self.metrics.synced(&job, action, result.is_ok(), began.elapsed());

        result
    }
}

impl JobController {
    /// Plans and executes the next step of a job that runs. `action` is set as soon as the plan exists.
    async fn sync(
        &self,
        key: &ObjectKey,
        job: &JobWithText,
        now: Timestamp,
        action: &mut SyncAction,
    ) -> Result<Action, kube::Error> {
        let is_current =
            |cached: Arc<JobWithText>| cached.metadata.resource_version == job.metadata.resource_version;

        // The cache may have got the last write only after the job was read from it.
        if !self.job_written.satisfied(key, &self.jobs, now) || !self.jobs.get(key).is_some_and(is_current) {
            self.metrics.skipped("batch", "jobs");
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        if !self.control.fresh(key, &self.pods, now) {
            self.metrics.skipped("", "pods");
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let none = LabelSelector::default();
        let selector = job.spec.selector.as_ref().unwrap_or(&none);
        let client = &self.control.client;
        let claimed = claim_pods(client, &resources::JOBS, job.metadata(), selector, &self.pods).await?;

        let Some((owned, unclaimed)) = claimed else {
            return Ok(Action::AwaitChange);
        };

        let before = self
            .backoffs()
            .remove(key)
            .filter(|(uid, _)| *uid == job.metadata.uid);

        let backoff = before.unwrap_or_default().1;

        let view = JobView {
            job,
            pods: owned.iter().map(Arc::as_ref).collect(),
            backoff,
            now,
        };

        let step = plan::plan(&view);
        *action = SyncAction::of(&step);

        self.backoffs()
            .insert(key.clone(), (job.metadata.uid.clone(), step.backoff.clone()));

        // The deadline of the job does not wait for the pause after a failed step.
        if let Some(at) = step.wake_at {
            self.queue.add_after(
                key.clone(),
                Duration::try_from(at.duration_since(now)).unwrap_or_default(),
            );
        }

        self.execute(job, &owned, step).await?;
        unclaimed.map_or(Ok(Action::AwaitChange), Err)
    }

    fn backoffs(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, (String, JobBackoff)>> {
        self.backoffs.lock()
    }

    /// Executes a step. The status is written first, because it must contain the terminal pods before their
    /// finalizers are removed.
    async fn execute(
        &self,
        job: &JobWithText,
        pods: &[Arc<Pod>],
        step: plan::JobPlan,
    ) -> Result<(), kube::Error> {
        let key = job.metadata().key();

        if step.status != job.status {
            let written = write_status(
                &self.control.client,
                &resources::JOBS,
                job.tree(),
                json!(step.status),
            )
            .await?;

            if let Some(position) = written {
                self.job_written
                    .wrote(&key, position, controller_runtime::clock::now());

                self.metrics.status_written(job, &step.status);
            }
        }

        for event in step.events {
            self.control
                .event(job.metadata(), event.severity, &event.reason, event.message);
        }

        let releases = step.release.iter().map(|name| self.release(&key, name));
        let answers = futures::future::join_all(releases).await;
        let mut delete = step.delete;
        let mut released = Ok(());
        let mut untracked = BTreeSet::new();

        for (name, answer) in step.release.iter().zip(answers) {
            // A surplus pod that is deleted with its finalizer would count as failed.
            if answer.is_err() && !step.has_outcome {
                delete.retain(|(other, _)| other != name);
            }

            if answer.is_ok() {
                untracked.insert(name);
            }

            released = released.and(answer);
        }

        for pod in pods.iter().filter(|pod| untracked.contains(&pod.metadata.name)) {
            self.metrics.pod_released(job, pod);
        }

        let deleted = self.control.delete_all(job.metadata(), delete).await;
        self.create(job, &step.status, &step.create)
            .await
            .and(deleted)
            .and(released)
    }

    async fn create(
        &self,
        job: &JobWithText,
        status: &JobStatus,
        new: &[NewJobPod],
    ) -> Result<(), kube::Error> {
        if new.is_empty() {
            return Ok(());
        }

        let common = common_pod(job);
        let pods = podcontrol::burst(new.iter().map(|new| pod(common.clone(), job, new)));

        // The server may refuse the pod of one index and accept the next. Other pods are equal.
        let failures_max = if plan::is_indexed(job) {
            podcontrol::FAILURES_MAX
        } else {
            1
        };

        let requests = pods.iter().map(|pod| self.create_pod(job, status, pod).boxed());
        podcontrol::slow_start(requests.collect(), failures_max).await
    }

    async fn create_pod(
        &self,
        job: &JobWithText,
        status: &JobStatus,
        pod: &Value,
    ) -> Result<(), kube::Error> {
        let created = self.control.try_create(job.metadata(), pod).await;
        self.metrics.pod_created(job, status, created.is_ok());

        created
    }

    /// Removes the finalizer of a pod that has been counted.
    async fn release(&self, key: &ObjectKey, name: &str) -> Result<(), kube::Error> {
        let patch = json!({ "metadata": { "$deleteFromPrimitiveList/finalizers": [FINALIZER] } });
        let path = ObjectPath::namespaced(&key.namespace, name);

        match self
            .control
            .client
            .patch(&resources::PODS, path, PatchKind::Strategic, &patch)
            .await
        {
            Ok(written) => {
                self.control.wrote(key, &written.metadata);
                Ok(())
            }
            Err(error) if failure::is_not_found(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Deletes a finished job if its time to live is over.
    async fn clean_up(
        &self,
        job: &JobWithText,
        finished: Option<Timestamp>,
        now: Timestamp,
    ) -> Result<Action, kube::Error> {
        let seconds = job
            .spec
            .ttl_seconds_after_finished
            .filter(|_| !job.metadata().deleting());

        let (Some(seconds), Some(finished)) = (seconds, finished) else {
            return Ok(Action::AwaitChange);
        };

        let at = finished
            .saturating_add(SignedDuration::from_secs(seconds))
            .unwrap_or(Timestamp::MAX);

        if at > now {
            return Ok(Action::RequeueAfter(
                Duration::try_from(at.duration_since(now)).unwrap_or_default(),
            ));
        }

        let ObjectKey { namespace, name } = job.metadata().key();

        // The time to live may have been extended since the job was cached.
        let preconditions = Some(Preconditions {
            uid: Some(job.metadata.uid.clone()),
            resource_version: Some(job.metadata.resource_version.clone()),
        });

        let options = DeleteOptions {
            propagation_policy: Some("Foreground"),
            preconditions,
            ..DeleteOptions::default()
        };

        match self
            .cleaner
            .delete(&resources::JOBS, &namespace, &name, &options)
            .await
        {
            Err(error) if !failure::is_not_found(&error) && !failure::is_conflict(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

/// The pod that a job's template describes.
fn common_pod(job: &JobWithText) -> Value {
    let mut pod = pod_of(&job.tree(), &resources::JOBS, job.metadata());

    let mut finalizers = pod["metadata"]["finalizers"]
        .as_array()
        .cloned()
        .unwrap_or_default();

    finalizers.retain(|other| *other != FINALIZER);
    finalizers.push(json!(FINALIZER));
    pod["metadata"]["finalizers"] = Value::Array(finalizers);
    pod
}

/// A pod of a job, with its index if the job is indexed.
fn pod(mut pod: Value, job: &JobWithText, new: &NewJobPod) -> Value {
    let Some(index) = new.index else { return pod };
    let name = &job.metadata().name;
    let suffix = format!("-{index}-");
    let prefix: String = name.chars().take(PREFIX_MAX - suffix.len()).collect();
    pod["metadata"]["generateName"] = json!(prefix + &suffix);
    pod["spec"]["hostname"] = json!(format!("{name}-{index}"));

    for field in ["annotations", "labels"] {
        if pod["metadata"][field].is_null() {
            pod["metadata"][field] = json!({});
        }

        pod["metadata"][field][INDEX] = json!(index.to_string());
    }

    for (annotation, count) in [(FAILURES, new.failures), (IGNORED, new.ignored)] {
        if let Some(count) = count {
            pod["metadata"]["annotations"][annotation] = json!(count.to_string());
        }
    }

    for list in ["containers", "initContainers"] {
        for container in pod["spec"][list].as_array_mut().into_iter().flatten() {
            add_index_variable(container);
        }
    }

    pod
}

/// Adds an environment variable with the index to a container, unless the template defines it.
fn add_index_variable(container: &mut Value) {
    const NAME: &str = "JOB_COMPLETION_INDEX";
    let mut variables = container["env"].as_array().cloned().unwrap_or_default();

    if variables.iter().any(|variable| variable["name"] == NAME) {
        return;
    }

    let path = format!("metadata.labels['{INDEX}']");
    variables.push(json!({ "name": NAME, "valueFrom": { "fieldRef": { "fieldPath": path } } }));
    container["env"] = Value::Array(variables);
}
