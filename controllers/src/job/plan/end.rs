//! Decides whether a job ends, and sets its conditions: `FailureTarget` or `SuccessCriteriaMet` as soon as
//! the result is known, and `Failed` or `Complete` when no pod runs and all pods have been counted.

use controller_runtime::EventType;
use jiff::{SignedDuration, Timestamp};

use super::{JobEvent, JobPlan, JobPodCounts, JobView, condition, is_indexed, number};
use crate::job::policy::{self, PodFailureAction};
use crate::views::Pod;
use crate::views::batch::JobCondition;

/// The result of a job and its reason.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobOutcome {
    pub(super) succeeds: bool,
    reason: String,
    message: String,
}

impl JobOutcome {
    fn fails(reason: &str, message: impl Into<String>) -> Option<JobOutcome> {
        Some(JobOutcome {
            succeeds: false,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    fn succeeds(reason: &str, message: impl Into<String>) -> Option<JobOutcome> {
        Some(JobOutcome {
            succeeds: true,
            reason: reason.to_owned(),
            message: message.into(),
        })
    }

    fn of(condition: &JobCondition, succeeds: bool) -> JobOutcome {
        JobOutcome {
            succeeds,
            reason: condition.reason.clone(),
            message: condition.message.clone(),
        }
    }
}

/// The result of the job, if it ends. A result in the conditions is final.
pub(super) fn outcome(view: &JobView<'_>, tally: &JobPodCounts<'_>) -> Option<JobOutcome> {
    let job = view.job;

    if let Some(condition) = job.condition("FailureTarget") {
        return Some(JobOutcome::of(condition, false));
    }

    if let Some(condition) = job.condition("SuccessCriteriaMet") {
        return Some(JobOutcome::of(condition, true));
    }

    failure(view, tally).or_else(|| success(view, tally))
}

fn failure(view: &JobView<'_>, tally: &JobPodCounts<'_>) -> Option<JobOutcome> {
    let job = view.job;

    let by_policy = tally.newly_failed.iter().find_map(|(_, failure)| match failure {
        PodFailureAction::FailJob(message) => Some(message.clone()),
        _ => None,
    });

    if let Some(message) = by_policy {
        return JobOutcome::fails("PodFailurePolicy", message);
    }

    if tally.failed > job.spec.backoff_limit || restarts_exceed(view, tally) {
        return JobOutcome::fails(
            "BackoffLimitExceeded",
            "Job has reached the specified backoff limit",
        );
    }

    if deadline(view).is_some_and(|deadline| deadline <= view.now) {
        return JobOutcome::fails(
            "DeadlineExceeded",
            "Job was active longer than specified deadline",
        );
    }

    let failed = number(tally.failed_indexes.len());

    if job.spec.max_failed_indexes.is_some_and(|most| failed > most) {
        let message = "Job has exceeded the specified maximal number of failed indexes";
        return JobOutcome::fails("MaxFailedIndexesExceeded", message);
    }

    let ended = failed + number(tally.succeeded_indexes.len());

    if failed > 0
        && job
            .spec
            .completions
            .is_some_and(|completions| ended >= completions)
    {
        return JobOutcome::fails("FailedIndexes", "Job has failed indexes");
    }

    None
}

/// Containers that are restarted in place count by their restarts.
fn restarts_exceed(view: &JobView<'_>, tally: &JobPodCounts<'_>) -> bool {
    let job = view.job;

    if job.spec.template.spec.restart_policy != "OnFailure" {
        return false;
    }

    let of_pod = |pod: &Pod| -> i32 {
        let statuses = pod
            .status
            .container_statuses
            .iter()
            .chain(&pod.status.init_container_statuses);

        statuses.map(|status| status.restart_count).sum()
    };

    let restarts: i32 = tally.active.iter().map(|pod| of_pod(pod)).sum();

    if job.spec.backoff_limit == 0 {
        restarts > 0
    } else {
        restarts >= job.spec.backoff_limit
    }
}

fn deadline(view: &JobView<'_>) -> Option<Timestamp> {
    let job = view.job;
    let seconds = job.spec.active_deadline_seconds.filter(|_| !job.spec.suspend)?;

    job.status
        .start_time?
        .checked_add(SignedDuration::from_secs(seconds))
        .ok()
}

fn success(view: &JobView<'_>, tally: &JobPodCounts<'_>) -> Option<JobOutcome> {
    let job = view.job;

    if is_indexed(job)
        && let Some(message) = policy::success(job, &tally.succeeded_indexes)
    {
        return JobOutcome::succeeds("SuccessPolicy", message);
    }

    let enough = match job.spec.completions {
        None => tally.succeeded > 0 && tally.active.is_empty(),
        Some(completions) => tally.succeeded >= completions && tally.active.is_empty(),
    };

    if !enough || job.metadata.deleting() {
        return None;
    }

    JobOutcome::succeeds("CompletionsReached", "Reached expected number of succeeded pods")
}

/// Sets the conditions of a step and adds their events.
pub(super) fn conclude(
    view: &JobView<'_>,
    tally: &JobPodCounts<'_>,
    outcome: Option<JobOutcome>,
    step: &mut JobPlan,
) {
    match outcome {
        Some(outcome) => end(view, tally, &outcome, step),
        None if view.job.metadata.deleting() => {}
        None => {
            suspend(view, step);
            let wakes = [step.wake_at, deadline(view)];
            step.wake_at = wakes.into_iter().flatten().min();
        }
    }
}

fn end(view: &JobView<'_>, tally: &JobPodCounts<'_>, outcome: &JobOutcome, step: &mut JobPlan) {
    let (target, terminal) = if outcome.succeeds {
        ("SuccessCriteriaMet", "Complete")
    } else {
        ("FailureTarget", "Failed")
    };

    let conditions = &mut step.status.conditions;

    if view.job.condition(target).is_none() {
        conditions.push(condition(
            target,
            "True",
            &outcome.reason,
            &outcome.message,
            view.now,
        ));
    }

    let uncounted = step.status.uncounted_terminated_pods.clone().unwrap_or_default();

    let all_counted =
        uncounted.succeeded.is_empty() && uncounted.failed.is_empty() && step.release.is_empty();

    if !all_counted || !tally.active.is_empty() || tally.terminating > 0 {
        return;
    }

    let conditions = &mut step.status.conditions;

    conditions.push(condition(
        terminal,
        "True",
        &outcome.reason,
        &outcome.message,
        view.now,
    ));

    step.status.start_time.get_or_insert(view.now);

    if outcome.succeeds {
        step.status.completion_time = Some(view.now);

        if view
            .job
            .spec
            .completions
            .is_some_and(|completions| tally.succeeded > completions)
        {
            let message = "Too many succeeded pods running after completion count reached";
            add_event(step, EventType::Warning, "TooManySucceededPods", message);
        }

        add_event(step, EventType::Normal, "Completed", "Job completed");
    } else {
        add_event(step, EventType::Warning, &outcome.reason, &outcome.message);
    }
}

fn suspend(view: &JobView<'_>, step: &mut JobPlan) {
    let conditions = &mut step.status.conditions;

    let present = conditions
        .iter_mut()
        .find(|condition| condition.r#type == "Suspended");

    let (status, reason, message, event) = if view.job.spec.suspend {
        ("True", "JobSuspended", "Job suspended", "Suspended")
    } else {
        ("False", "JobResumed", "Job resumed", "Resumed")
    };

    let changed = condition("Suspended", status, reason, message, view.now);

    match present {
        Some(condition) if condition.status == status => return,
        Some(condition) => *condition = changed,
        // The condition is missing until a job is suspended for the first time.
        None if !view.job.spec.suspend => return,
        None => conditions.push(changed),
    }

    step.status.start_time = (!view.job.spec.suspend).then_some(view.now);
    add_event(step, EventType::Normal, event, message);
}

fn add_event(step: &mut JobPlan, severity: EventType, reason: &str, message: &str) {
    step.events.push(JobEvent {
        severity,
        reason: reason.to_owned(),
        message: message.to_owned(),
    });
}
