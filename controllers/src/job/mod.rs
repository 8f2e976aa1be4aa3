//! Runs Jobs to completion, and deletes finished ones after their time to live.
//!
//! Upstream: `pkg/controller/job`, `pkg/controller/ttlafterfinished`.

mod indexes;
mod plan;
mod policy;

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use runtime::{
    Cache, Change, Client, DeleteOptions, Expectations, Key, LabelSelector, Next, PatchKind, Queue,
    Reconcile, View as _, failure,
};
use serde_json::{Value, json};

use self::plan::index_limits::{FAILURES, IGNORED};
use self::plan::{FINALIZER, INDEX, NewPod, View};
use crate::ownership::{claim_pods, owners_of, pod_of, write_status};
use crate::podcontrol::{self, PodControl};
use crate::views::batch::Job;
use crate::views::{Pod, WithText};
use crate::{Starter, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if a cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// The name of this controller in `spec.managedBy`.
const MANAGER: &str = "kubernetes.io/job-controller";
const NAME_LABEL: &str = "batch.kubernetes.io/job-name";

type JobWithText = WithText<Job>;

struct Jobs {
    control: PodControl,
    /// A client with the permission to delete jobs.
    cleaner: Client,
    jobs: Cache<JobWithText>,
    pods: Cache<Pod>,
    job_written: Expectations,
}

pub(crate) fn start(starter: &mut Starter<'_>, jobs: &Cache<JobWithText>, pods: &Cache<Pod>) {
    let queue = Queue::new();
    let changed = queue.clone();
    jobs.on_change(move |change| changed.add(change.latest().metadata().key()));
    let (touched, owners) = (queue.clone(), jobs.clone());
    pods.on_change(move |change| {
        for key in owners_of(change, &resources::JOBS.kind, &owners, |job| job.spec.selector.as_ref()) {
            touched.add(key);
        }
        if let Some(key) = deleted_job(change, &owners) {
            touched.add(key);
        }
    });
    let client = starter.client("job-controller");
    let recorder = starter.recorder(&client, "job-controller");
    let controller = Arc::new(Jobs {
        control: PodControl::new(client, recorder, &resources::JOBS),
        cleaner: starter.client("ttl-after-finished-controller"),
        jobs: jobs.clone(),
        pods: pods.clone(),
        job_written: Expectations::default(),
    });
    starter.work(controller, queue, WORKERS, vec![jobs.synced(), pods.synced()]);
}

/// The deleted job of a pod that still has the finalizer. The name is empty if the pod was released and its labels do not
/// name a job.
fn deleted_job(change: &Change<'_, Pod>, jobs: &Cache<JobWithText>) -> Option<Key> {
    let pod = change.new.filter(|pod| plan::tracked(pod))?;
    let name = job_name(pod)?;
    let key = Key::new(pod.metadata.namespace.clone(), name);
    jobs.get(&key).is_none().then_some(key)
}

fn job_name(pod: &Pod) -> Option<String> {
    match pod.metadata.controller() {
        Some(owner) if owner.kind == "Job" => Some(owner.name.clone()),
        Some(_) => None,
        None => Some(pod.metadata.labels.get(NAME_LABEL).cloned().unwrap_or_default()),
    }
}

impl Reconcile for Jobs {
    fn name(&self) -> &'static str {
        "job"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let now = runtime::clock::now();
        let Some(job) = self.jobs.get(key) else {
            self.control.forget(key);
            self.job_written.forget(key);
            return if self.jobs.is_unreadable(key) { Ok(Next::Retry) } else { self.release_all(key).await };
        };
        if job.spec.managed_by.as_deref().is_some_and(|manager| manager != MANAGER) {
            return Ok(Next::Change);
        }
        let fresh =
            self.job_written.satisfied(key, &self.jobs, now) && self.control.fresh(key, &self.pods, now);
        if !fresh {
            return Ok(Next::After(LAG_PAUSE));
        }
        if let Some(finished) = job.finished().and_then(|condition| condition.last_transition_time) {
            return self.clean_up(&job, finished, now).await;
        }
        let none = LabelSelector::default();
        let selector = job.spec.selector.as_ref().unwrap_or(&none);
        let client = &self.control.client;
        let (owned, unclaimed) =
            claim_pods(client, &resources::JOBS, job.metadata(), selector, &self.pods).await?;
        let view = View { job: &job, pods: owned.iter().map(Arc::as_ref).collect(), now };
        let step = plan::plan(&view);
        let wake_at = step.wake_at;
        self.execute(&job, step).await?;
        if let Some(error) = unclaimed {
            return Err(error);
        }
        Ok(match wake_at {
            Some(at) => Next::After(Duration::try_from(at.duration_since(now)).unwrap_or_default()),
            None => Next::Change,
        })
    }
}

impl Jobs {
    /// Executes a step. The status is written first, because it must contain the terminal pods before their
    /// finalizers are removed.
    async fn execute(&self, job: &JobWithText, step: plan::Step) -> Result<(), kube::Error> {
        let key = job.metadata().key();
        if step.status != job.status {
            let written =
                write_status(&self.control.client, &resources::JOBS, job.tree(), json!(step.status)).await?;
            if let Some(position) = written {
                self.job_written.wrote(&key, position, runtime::clock::now());
            }
        }
        for event in step.events {
            self.control.event(job.metadata(), event.severity, &event.reason, event.message);
        }
        let releases = step.release.iter().map(|name| self.release(&key, name));
        futures::future::join_all(releases).await.into_iter().collect::<Result<Vec<()>, kube::Error>>()?;
        self.control.delete_all(job.metadata(), step.delete).await?;
        if step.create.is_empty() {
            return Ok(());
        }
        let common = common_pod(job);
        let pods = podcontrol::burst(step.create.iter().map(|new| pod(common.clone(), job, new)));
        self.control.create_all(job.metadata(), &pods.iter().collect::<Vec<_>>()).await
    }

    /// Removes the finalizer of a pod that has been counted.
    async fn release(&self, key: &Key, name: &str) -> Result<(), kube::Error> {
        let patch = json!({ "metadata": { "$deleteFromPrimitiveList/finalizers": [FINALIZER] } });
        let path = (key.namespace.as_str(), name, "");
        match self.control.client.patch(&resources::PODS, path, PatchKind::Strategic, &patch).await {
            Ok(written) => {
                self.control.wrote(key, &written.metadata);
                Ok(())
            }
            Err(error) if failure::is_not_found(&error) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Removes the finalizers of the pods of a deleted job.
    async fn release_all(&self, key: &Key) -> Result<Next, kube::Error> {
        for pod in self.pods.in_namespace(&key.namespace) {
            if plan::tracked(&pod) && job_name(&pod).as_ref() == Some(&key.name) {
                self.release(key, &pod.metadata.name).await?;
            }
        }
        Ok(Next::Change)
    }

    /// Deletes a finished job if its time to live is over.
    async fn clean_up(
        &self,
        job: &JobWithText,
        finished: Timestamp,
        now: Timestamp,
    ) -> Result<Next, kube::Error> {
        let Some(seconds) = job.spec.ttl_seconds_after_finished.filter(|_| !job.metadata().deleting()) else {
            return Ok(Next::Change);
        };
        let at = finished.saturating_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX);
        if at > now {
            return Ok(Next::After(Duration::try_from(at.duration_since(now)).unwrap_or_default()));
        }
        let Key { namespace, name } = job.metadata().key();
        let options = DeleteOptions {
            propagation_policy: Some("Foreground"),
            ..DeleteOptions::of(&job.metadata().uid)
        };
        match self.cleaner.delete(&resources::JOBS, &namespace, &name, &options).await {
            Err(error) if !failure::is_not_found(&error) && !failure::is_conflict(&error) => Err(error),
            _ => Ok(Next::Change),
        }
    }
}

/// The pod that a job's template describes.
fn common_pod(job: &JobWithText) -> Value {
    let mut pod = pod_of(&job.tree(), &resources::JOBS, job.metadata());
    let mut finalizers = pod["metadata"]["finalizers"].as_array().cloned().unwrap_or_default();
    finalizers.push(json!(FINALIZER));
    pod["metadata"]["finalizers"] = Value::Array(finalizers);
    pod
}

/// A pod of a job, with its index if the job is indexed.
fn pod(mut pod: Value, job: &JobWithText, new: &NewPod) -> Value {
    let Some(index) = new.index else { return pod };
    let name = format!("{}-{index}", job.metadata().name);
    pod["metadata"]["generateName"] = json!(format!("{name}-"));
    pod["spec"]["hostname"] = json!(name);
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
