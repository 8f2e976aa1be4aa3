//! Creates the Jobs of CronJobs on schedule, and deletes finished ones beyond the history limits.
//!
//! Upstream: `pkg/controller/cronjob`.

mod plan;

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, DeleteOptions, EventRecorder, EventType, Expectations, ObjectKey, ObjectPath,
    ObjectReference, ObjectView as _, OwnerReference, Reconcile, WorkQueue, failure,
};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};

use self::plan::{CronJobView, SCHEDULED};
use crate::metrics::MetricDescriptor;
use crate::ownership::write_status;
use crate::views::WithText;
use crate::views::batch::{CronJob, CronJobStatus, Job, JobReference};
use crate::views::pod::controlled_by;
use crate::{ControllerContext, ControllerMetrics, resources};

const WORKERS: usize = 5;
/// Pause until the next attempt if a cache lacks a write of this controller.
const LAG_PAUSE: Duration = Duration::from_secs(1);
/// Added to the scheduled time, so that it has passed when the key is reconciled.
const MARGIN: SignedDuration = SignedDuration::from_millis(100);

const CREATION_SKEW: MetricDescriptor = MetricDescriptor {
    name: "cronjob_controller_job_creation_skew_duration_seconds",
    help: "Time from the scheduled time of a job to its creation.",
    labels: &[],
};

const SKEW_BOUNDS: [f64; 10] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0];

struct CronJobController {
    client: Client,
    recorder: EventRecorder,
    metrics: ControllerMetrics,
    cronjobs: Cache<WithText<CronJob>>,
    jobs: Cache<WithText<Job>>,
    jobs_written: Expectations,
    cronjob_written: Expectations,
    queue: WorkQueue,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    cronjobs: &Cache<WithText<CronJob>>,
    jobs: &Cache<WithText<Job>>,
) {
    let queue = WorkQueue::new();
    let changed = queue.clone();
    cronjobs.on_change(move |change| changed.add(change.latest().metadata().key()));
    let touched = queue.clone();

    jobs.on_change(move |change| {
        for metadata in [change.old, change.new]
            .into_iter()
            .flatten()
            .map(|job| job.metadata())
        {
            if let Some(owner) = metadata.controller().filter(|owner| owner.kind == "CronJob") {
                touched.add(ObjectKey::new(metadata.namespace.clone(), owner.name.clone()));
            }
        }
    });

    let client = context.client("cronjob-controller");

    let controller = Arc::new(CronJobController {
        recorder: context.recorder(&client, "cronjob-controller"),
        client,
        metrics: context.metrics.clone(),
        cronjobs: cronjobs.clone(),
        jobs: jobs.clone(),
        jobs_written: Expectations::default(),
        cronjob_written: Expectations::default(),
        queue: queue.clone(),
    });

    context.work(controller, queue, WORKERS, vec![cronjobs.synced(), jobs.synced()]);
}

impl Reconcile for CronJobController {
    fn name(&self) -> &'static str {
        "cronjob"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(cronjob) = self.cronjobs.get(key) else {
            self.jobs_written.forget(key);
            self.cronjob_written.forget(key);
            return Ok(Action::AwaitChange);
        };

        let fresh = self.cronjob_written.satisfied(key, &self.cronjobs, now)
            && self.jobs_written.satisfied(key, &self.jobs, now);

        if !fresh {
            return Ok(Action::RequeueAfter(LAG_PAUSE));
        }

        let jobs = self.jobs.group(&controlled_by(&cronjob.metadata().uid));
        let released = self.released(&cronjob, &jobs);

        let view = CronJobView {
            cronjob: &cronjob,
            jobs: jobs.iter().map(|job| &***job).collect(),
            released: released.iter().map(|job| &***job).collect(),
            now,
        };

        let step = plan::plan(&view);

        // The next scheduled time does not wait for the pause after a failed step.
        if let Some(at) = step.wake_at.and_then(|at| at.checked_add(MARGIN).ok()) {
            self.queue.add_after(
                key.clone(),
                Duration::try_from(at.duration_since(now)).unwrap_or_default(),
            );
        }

        self.execute(&cronjob, step).await.map(|()| Action::AwaitChange)
    }
}

impl CronJobController {
    /// The active jobs that have lost their owner. They still run, so the concurrency policy applies to them.
    fn released(&self, cronjob: &CronJob, owned: &[Arc<WithText<Job>>]) -> Vec<Arc<WithText<Job>>> {
        let find = |active: &JobReference| {
            let job = self.jobs.get(&ObjectKey::new(
                cronjob.metadata.namespace.clone(),
                active.name.clone(),
            ))?;

            let is_owned = owned.iter().any(|owned| owned.metadata.uid == active.uid);
            (job.metadata.uid == active.uid && !is_owned).then_some(job)
        };

        cronjob.status.active.iter().filter_map(find).collect()
    }

    /// The history, the new job and the status do not depend on each other's success.
    async fn execute(&self, cronjob: &WithText<CronJob>, step: plan::CronJobPlan) -> Result<(), kube::Error> {
        let key = cronjob.metadata().key();

        for plan::CronJobEvent(severity, reason, message) in step.events {
            self.event(cronjob, severity, reason, message);
        }

        let mut failed = None;

        for (name, uid) in step.delete {
            failed = self.delete(cronjob, &name, uid).await.err().or(failed);
        }

        let mut status = step.status;

        if let Some(at) = step.create {
            failed = self
                .run(cronjob, at, step.replace, &mut status)
                .await
                .err()
                .or(failed);
        }

        if status != cronjob.status {
            let written =
                write_status(&self.client, &resources::CRON_JOBS, cronjob.tree(), json!(status)).await?;

            if let Some(position) = written {
                self.cronjob_written
                    .wrote(&key, position, controller_runtime::clock::now());
            }
        }

        failed.map_or(Ok(()), Err)
    }

    /// Deletes the jobs that the one for a scheduled time replaces, then creates it. The status records what succeeded.
    async fn run(
        &self,
        cronjob: &WithText<CronJob>,
        at: Timestamp,
        replaced: Vec<(String, String)>,
        status: &mut CronJobStatus,
    ) -> Result<(), kube::Error> {
        for (name, uid) in replaced {
            self.delete(cronjob, &name, uid).await?;
            status.active.retain(|job| job.name != name);
        }

        status.active.extend(self.create(cronjob, at).await?);
        status.last_schedule_time = Some(at);
        Ok(())
    }

    async fn delete(&self, cronjob: &WithText<CronJob>, name: &str, uid: String) -> Result<(), kube::Error> {
        let key = cronjob.metadata().key();

        let options = DeleteOptions {
            propagation_policy: Some("Background"),
            ..DeleteOptions::of(&uid)
        };

        match self
            .client
            .delete(&resources::JOBS, &key.namespace, name, &options)
            .await
        {
            Err(error) if !failure::is_not_found(&error) && !failure::is_conflict(&error) => {
                let message = format!("Deleted job: {}", failure::message(&error));
                self.event(cronjob, EventType::Warning, "FailedDelete", message);
                Err(error)
            }
            _ => {
                self.event(
                    cronjob,
                    EventType::Normal,
                    "SuccessfulDelete",
                    format!("Deleted job {name}"),
                );

                let job = ObjectKey::new(key.namespace.clone(), name);

                self.jobs_written
                    .deleted(&key, job, uid, controller_runtime::clock::now());

                Ok(())
            }
        }
    }

    /// Creates the job for a scheduled time.
    async fn create(
        &self,
        cronjob: &WithText<CronJob>,
        at: Timestamp,
    ) -> Result<Option<JobReference>, kube::Error> {
        let key = cronjob.metadata().key();
        let job = job_of(cronjob, at);

        let written = match self
            .client
            .create(&resources::JOBS, ObjectPath::collection_in(&key.namespace), &job)
            .await
        {
            Ok(written) => written,
            Err(error) if failure::is_overtaken(&error) => return Ok(None),
            Err(error) => {
                let message = format!("Error creating job: {}", failure::message(&error));
                self.event(cronjob, EventType::Warning, "FailedCreate", message);
                return Err(error);
            }
        };

        let metadata = written.metadata;
        let created = metadata
            .creation_timestamp
            .unwrap_or_else(controller_runtime::clock::now);
        let skew = created.duration_since(at).as_secs_f64();
        self.metrics.observe(&CREATION_SKEW, &SKEW_BOUNDS, &[], skew);

        self.jobs_written
            .wrote(&key, metadata.position(), controller_runtime::clock::now());

        self.event(
            cronjob,
            EventType::Normal,
            "SuccessfulCreate",
            format!("Created job {}", metadata.name),
        );

        Ok(Some(JobReference {
            kind: "Job".to_owned(),
            namespace: metadata.namespace,
            name: metadata.name,
            uid: metadata.uid,
            api_version: "batch/v1".to_owned(),
            resource_version: String::new(),
        }))
    }

    fn event(&self, cronjob: &WithText<CronJob>, severity: EventType, reason: &str, message: String) {
        let regarding = ObjectReference::new(&resources::CRON_JOBS, cronjob.metadata());
        self.recorder.event(regarding, severity, reason, message);
    }
}

fn job_of(cronjob: &WithText<CronJob>, at: Timestamp) -> Value {
    let metadata = cronjob.metadata();
    let tree = cronjob.tree();
    let template = &tree["spec"]["jobTemplate"];
    let zone = cron::zone(cronjob.spec.time_zone.as_deref().unwrap_or("UTC"));

    let scheduled = match zone {
        Ok(zone) if zone.to_offset(at).seconds() != 0 => {
            at.to_zoned(zone).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
        }
        _ => values::time::format(at),
    };

    let mut annotations = template["metadata"]["annotations"]
        .as_object()
        .cloned()
        .unwrap_or_default();

    annotations.insert(SCHEDULED.to_owned(), json!(scheduled));

    let mut job = json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": plan::job_name(cronjob, at),
            "namespace": metadata.namespace,
            "annotations": annotations,
            "ownerReferences": [OwnerReference::controlled_by("batch/v1", "CronJob", metadata)],
        },
        "spec": template["spec"],
    });

    if !template["metadata"]["labels"].is_null() {
        job["metadata"]["labels"] = template["metadata"]["labels"].clone();
    }

    job
}
