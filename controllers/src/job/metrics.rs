//! The metrics of the controller. Each is counted after the write that it describes has succeeded, so a retry does not count twice.
//!
//! Upstream: `pkg/controller/job/metrics`.

use std::time::Duration;

use super::indexes::CompletionIndexes;
use super::plan::{self, JobPlan};
use super::policy;
use crate::ControllerMetrics;
use crate::metrics::MetricDescriptor;
use crate::views::Pod;
use crate::views::batch::{Job, JobStatus};

const SYNCS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_job_syncs_total",
    help: "Number of reconciliations of jobs.",
    labels: &["action", "completion_mode", "result"],
};

const SYNC_SECONDS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_job_sync_duration_seconds",
    help: "Time to reconcile a job.",
    labels: &["action", "completion_mode", "result"],
};

const SYNC_BOUNDS: [f64; 15] = [
    0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096, 8.192, 16.384, 32.768,
    65.536,
];

const STALE_SKIPS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_stale_sync_skips_total",
    help: "Number of reconciliations that were put off because a cache lacked a write.",
    labels: &["group", "resource"],
};

const FINISHED_JOBS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_jobs_finished_total",
    help: "Number of jobs that have finished.",
    labels: &["completion_mode", "reason", "result"],
};

const EXTERNAL_JOBS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_jobs_by_external_controller_total",
    help: "Number of jobs that another controller runs.",
    labels: &["controller_name"],
};

const FINISHED_PODS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_job_pods_finished_total",
    help: "Number of pods that the status of their job counts as finished.",
    labels: &["completion_mode", "result"],
};

const FINISHED_INDEXES: MetricDescriptor = MetricDescriptor {
    name: "job_controller_job_finished_indexes_total",
    help: "Number of indexes that have finished.",
    labels: &["backoffLimit", "status"],
};

const CREATED_PODS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_job_pods_creation_total",
    help: "Number of attempts to create a pod.",
    labels: &["reason", "status"],
};

const HANDLED_FAILURES: MetricDescriptor = MetricDescriptor {
    name: "job_controller_pod_failures_handled_by_failure_policy_total",
    help: "Number of failed pods that a rule of a failure policy has matched.",
    labels: &["action"],
};

const TRACKED_PODS: MetricDescriptor = MetricDescriptor {
    name: "job_controller_terminated_pods_tracking_finalizer_total",
    help: "Number of times that a pod began or ceased to be terminal with the tracking finalizer.",
    labels: &["event"],
};

/// What a reconciliation did with the pods of a job.
#[derive(Debug, Clone, Copy)]
pub(super) enum SyncAction {
    /// It ended before it had a plan.
    Reconciling,
    Tracking,
    PodsCreated,
    PodsDeleted,
}

impl SyncAction {
    /// As upstream, the deletion of the last pods of a job with an outcome is tracking.
    pub(super) fn of(step: &JobPlan) -> SyncAction {
        if !step.delete.is_empty() && !step.has_outcome {
            SyncAction::PodsDeleted
        } else if step.create.is_empty() {
            SyncAction::Tracking
        } else {
            SyncAction::PodsCreated
        }
    }

    fn label(self) -> &'static str {
        match self {
            SyncAction::Reconciling => "reconciling",
            SyncAction::Tracking => "tracking",
            SyncAction::PodsCreated => "pods_created",
            SyncAction::PodsDeleted => "pods_deleted",
        }
    }
}

#[derive(Clone)]
pub(super) struct JobMetrics(pub(super) ControllerMetrics);

impl JobMetrics {
    pub(super) fn synced(&self, job: &Job, action: SyncAction, is_success: bool, took: Duration) {
        let result = if is_success { "success" } else { "error" };
        let labels = [action.label(), completion_mode(job), result];

        self.0.count(&SYNCS, &labels, 1);
        self.0
            .observe(&SYNC_SECONDS, &SYNC_BOUNDS, &labels, took.as_secs_f64());
    }

    /// Counts a reconciliation that waits for the cache of this resource.
    pub(super) fn skipped(&self, group: &str, resource: &str) {
        self.0.count(&STALE_SKIPS, &[group, resource], 1);
    }

    /// Counts a job that the cache did not have before.
    pub(super) fn job_added(&self, job: &Job) {
        if let Some(manager) = job.spec.managed_by.as_deref()
            && plan::is_external(job)
        {
            self.0.count(&EXTERNAL_JOBS, &[manager], 1);
        }
    }

    pub(super) fn pod_changed(&self, old: Option<&Pod>, new: Option<&Pod>) {
        let is_held = |pod: &Pod| plan::tracked(pod) && pod.terminal();

        match (old.is_some_and(is_held), new.is_some_and(is_held)) {
            (false, true) => self.0.count(&TRACKED_PODS, &["add"], 1),
            (true, false) => self.0.count(&TRACKED_PODS, &["delete"], 1),
            _ => {}
        }
    }

    /// Counts what a status has beyond the one that the job had before. The job was not finished.
    pub(super) fn status_written(&self, job: &Job, new: &JobStatus) {
        let old = &job.status;
        let mode = completion_mode(job);
        let growth = |old: i32, new: i32| usize::try_from(new - old).unwrap_or(0);

        let succeeded = if plan::is_indexed(job) {
            self.count_indexes(job, new)
        } else {
            growth(old.succeeded, new.succeeded)
        };

        self.0.count(&FINISHED_PODS, &[mode, "succeeded"], succeeded);
        self.0
            .count(&FINISHED_PODS, &[mode, "failed"], growth(old.failed, new.failed));

        for condition in new
            .conditions
            .iter()
            .filter(|condition| condition.status == "True")
        {
            let result = match condition.r#type.as_str() {
                "Complete" => "succeeded",
                "Failed" => "failed",
                _ => continue,
            };

            self.0
                .count(&FINISHED_JOBS, &[mode, &condition.reason, result], 1);
        }
    }

    /// Counts a pod whose finalizer was removed.
    pub(super) fn pod_released(&self, job: &Job, pod: &Pod) {
        if plan::has_failed(job, pod)
            && plan::in_range(job, pod)
            && let Some(rule) = policy::matched_rule(job, pod)
        {
            self.0.count(&HANDLED_FAILURES, &[rule.action], 1);
        }
    }

    /// Counts an attempt to create a pod for a job that has this status.
    pub(super) fn pod_created(&self, job: &Job, status: &JobStatus, is_success: bool) {
        let uncounted = status.uncounted_terminated_pods.as_ref();
        let has_failures = status.failed > 0 || uncounted.is_some_and(|pods| !pods.failed.is_empty());

        let reason = if has_failures && job.spec.pod_replacement_policy == "Failed" {
            "recreate_failed"
        } else if has_failures || status.terminating > Some(0) {
            "recreate_terminating_or_failed"
        } else {
            "new"
        };

        let result = if is_success { "succeeded" } else { "failed" };
        self.0.count(&CREATED_PODS, &[reason, result], 1);
    }

    /// Counts the indexes that have newly finished, and returns the number of those that have succeeded.
    fn count_indexes(&self, job: &Job, new: &JobStatus) -> usize {
        let old = &job.status;

        // The sets are compared, because they also shrink when a job is scaled down.
        let added = |old: &str, new: &str| {
            CompletionIndexes::parse(new)
                .without(&CompletionIndexes::parse(old))
                .len()
        };

        let succeeded = added(&old.completed_indexes, &new.completed_indexes);

        if let Some(failed) = &new.failed_indexes {
            let failed = added(old.failed_indexes.as_deref().unwrap_or_default(), failed);

            self.0
                .count(&FINISHED_INDEXES, &["perIndex", "succeeded"], succeeded);
            self.0.count(&FINISHED_INDEXES, &["perIndex", "failed"], failed);
        } else {
            self.0
                .count(&FINISHED_INDEXES, &["global", "succeeded"], succeeded);
        }

        succeeded
    }
}

fn completion_mode(job: &Job) -> &'static str {
    if plan::is_indexed(job) {
        "Indexed"
    } else {
        "NonIndexed"
    }
}
