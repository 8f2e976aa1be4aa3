//! Decides whether a CronJob is due, which of its finished jobs are deleted, and its status.

use controller_runtime::EventType;
use cron::CronSchedule;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::views::batch::{CronJob, CronJobStatus, Job, JobReference};

/// Number of missed times above which a warning is recorded, as upstream.
const MISSED_MAX: usize = 100;
/// Annotation of a job with the time for which it was created.
pub(super) const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// The input of a plan.
pub(super) struct CronJobView<'a> {
    pub(super) cronjob: &'a CronJob,
    /// The jobs that it owns.
    pub(super) jobs: Vec<&'a Job>,
    /// The jobs of its active list that it no longer owns.
    pub(super) released: Vec<&'a Job>,
    pub(super) now: Timestamp,
}

/// An event about the CronJob: type, reason and message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CronJobEvent(pub(super) EventType, pub(super) &'static str, pub(super) String);

/// One step. Jobs are deleted first, then one is created, then the status is written.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct CronJobPlan {
    pub(super) status: CronJobStatus,
    /// Names and uids of the finished jobs to delete.
    pub(super) delete: Vec<(String, String)>,
    /// Names and uids of the running jobs that must be deleted before the new one is created.
    pub(super) replace: Vec<(String, String)>,
    /// The scheduled time for which a job is created. The status gets it when the job exists.
    pub(super) create: Option<Timestamp>,
    pub(super) events: Vec<CronJobEvent>,
    pub(super) wake_at: Option<Timestamp>,
}

pub(super) fn plan(view: &CronJobView<'_>) -> CronJobPlan {
    let cronjob = view.cronjob;

    let mut step = CronJobPlan {
        status: cronjob.status.clone(),
        ..CronJobPlan::default()
    };

    review_jobs(view, &mut step);

    if cronjob.metadata.deleting() || cronjob.spec.suspend {
        return step;
    }

    if cronjob.spec.schedule.contains("TZ") {
        let message = format!(
            "CRON_TZ or TZ used in schedule {:?} is not officially supported, see https://kubernetes.io/docs/concepts/workloads/controllers/cron-jobs/ for more details",
            cronjob.spec.schedule
        );

        step.events
            .push(CronJobEvent(EventType::Warning, "UnsupportedSchedule", message));
    }

    match due(view) {
        Ok((schedule, zone)) => start(view, &schedule, &zone, &mut step),
        Err(events) => step.events.push(events),
    }

    step
}

/// Updates the status with the state of the existing jobs, and selects the finished ones to delete.
fn review_jobs(view: &CronJobView<'_>, step: &mut CronJobPlan) {
    let before = std::mem::take(&mut step.status.active);
    let known = || view.jobs.iter().chain(&view.released);

    for job in known().filter(|job| job.finished().is_none()) {
        // A job that a user has made from the template neither delays a scheduled one nor is replaced by it.
        if job.metadata.annotations.contains_key(SCHEDULED)
            || before.iter().any(|old| old.uid == job.metadata.uid)
        {
            step.status.active.push(reference(job));
        } else {
            let message = format!(
                "Saw a job that the controller did not create or forgot: {}",
                job.metadata.name
            );

            step.events
                .push(CronJobEvent(EventType::Warning, "UnexpectedJob", message));
        }
    }

    step.status
        .active
        .sort_by(|left, right| left.name.cmp(&right.name));

    for old in &before {
        let job = known().find(|job| job.metadata.uid == old.uid);

        match job.and_then(|job| job.finished()) {
            Some(condition) => {
                let message = format!("Saw completed job: {}, condition: {}", old.name, condition.r#type);

                step.events
                    .push(CronJobEvent(EventType::Normal, "SawCompletedJob", message));
            }
            None if job.is_none() => {
                let message = format!("Active job went missing: {}", old.name);

                step.events
                    .push(CronJobEvent(EventType::Normal, "MissingJob", message));
            }
            None => {}
        }
    }

    let last_success = view
        .jobs
        .iter()
        .filter_map(|job| job.status.completion_time)
        .max();

    step.status.last_successful_time = step.status.last_successful_time.max(last_success);
    let spec = &view.cronjob.spec;

    for (ty, limit) in [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ] {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else {
            continue;
        };

        let mut finished: Vec<&&Job> = view
            .jobs
            .iter()
            .filter(|job| job.condition(ty).is_some())
            .collect();

        finished.sort_by_key(|job| {
            (
                job.status.start_time.unwrap_or(Timestamp::MAX),
                job.metadata.name.clone(),
            )
        });

        let surplus = finished.len().saturating_sub(limit);

        step.delete
            .extend(finished[..surplus].iter().map(|job| named(job)));
    }
}

/// The name contains the scheduled time, so that its job cannot be created twice.
pub(super) fn job_name(cronjob: &CronJob, at: Timestamp) -> String {
    format!("{}-{}", cronjob.metadata.name, at.as_second() / 60)
}

fn named(job: &Job) -> (String, String) {
    (job.metadata.name.clone(), job.metadata.uid.clone())
}

fn reference(job: &Job) -> JobReference {
    JobReference {
        kind: "Job".to_owned(),
        namespace: job.metadata.namespace.clone(),
        name: job.metadata.name.clone(),
        uid: job.metadata.uid.clone(),
        api_version: "batch/v1".to_owned(),
        resource_version: String::new(),
    }
}

fn due(view: &CronJobView<'_>) -> Result<(CronSchedule, TimeZone), CronJobEvent> {
    let spec = &view.cronjob.spec;
    let name = spec.time_zone.as_deref().unwrap_or("UTC");

    let zone = cron::zone(name).map_err(|error| {
        let message = format!("invalid timeZone: {name:?}: {error}");
        CronJobEvent(EventType::Warning, "UnknownTimeZone", message)
    })?;

    let schedule = CronSchedule::parse(&spec.schedule).map_err(|error| {
        let message = format!("unparseable schedule: {:?} : {error}", spec.schedule);
        CronJobEvent(EventType::Warning, "UnparseableSchedule", message)
    })?;

    Ok((schedule, zone))
}

fn start(view: &CronJobView<'_>, schedule: &CronSchedule, zone: &TimeZone, step: &mut CronJobPlan) {
    let cronjob = view.cronjob;
    step.wake_at = schedule.next_after(view.now, zone);

    if step.wake_at.is_none() {
        let why = "time difference between two schedules is less than 1 second";
        let message = format!("invalid schedule: {} : {why}", cronjob.spec.schedule);

        step.events
            .push(CronJobEvent(EventType::Warning, "InvalidSchedule", message));
    }

    let created = cronjob.metadata.creation_timestamp.unwrap_or(view.now);
    let mut since = cronjob.status.last_schedule_time.unwrap_or(created);

    let deadline = cronjob
        .spec
        .starting_deadline_seconds
        .map(SignedDuration::from_secs);

    if let Some(earliest) = deadline.and_then(|deadline| view.now.checked_sub(deadline).ok()) {
        since = since.max(earliest);
    }

    let Some(at) = latest(schedule, zone, since, view.now) else {
        return;
    };

    let name = job_name(cronjob, at);

    if view.jobs.iter().any(|job| job.metadata.name == name) {
        // An earlier step has created the job and could not write the status.
        step.status.last_schedule_time = Some(at);
        return;
    }

    if too_many_missed(schedule, zone, since, view.now) {
        let message =
            "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";

        step.events.push(CronJobEvent(
            EventType::Warning,
            "TooManyMissedTimes",
            message.to_owned(),
        ));
    }

    let is_running = !step.status.active.is_empty();

    match cronjob.spec.concurrency_policy.as_str() {
        "Forbid" if is_running => {
            let message =
                "Not starting job because prior execution is running and concurrency policy is Forbid";

            step.events.push(CronJobEvent(
                EventType::Normal,
                "JobAlreadyActive",
                message.to_owned(),
            ));

            return;
        }
        "Replace" if is_running => {
            step.replace = step
                .status
                .active
                .iter()
                .map(|job| (job.name.clone(), job.uid.clone()))
                .collect();
        }
        _ => {}
    }

    step.create = Some(at);
}

/// The last scheduled time in `since..=now`. The search goes backwards in steps that double, so that it costs
/// little even after a long pause.
fn latest(schedule: &CronSchedule, zone: &TimeZone, since: Timestamp, now: Timestamp) -> Option<Timestamp> {
    let mut back = SignedDuration::from_secs(60);

    let mut due = loop {
        let from = now.checked_sub(back).unwrap_or(since).max(since);

        match schedule.next_after(from, zone).filter(|due| *due <= now) {
            Some(due) => break due,
            None if from == since => return None,
            None => back = back.saturating_mul(2),
        }
    };

    while let Some(next) = schedule.next_after(due, zone).filter(|next| *next <= now) {
        due = next;
    }

    Some(due)
}

fn too_many_missed(schedule: &CronSchedule, zone: &TimeZone, since: Timestamp, now: Timestamp) -> bool {
    let times = std::iter::successors(schedule.next_after(since, zone), |due| {
        schedule.next_after(*due, zone)
    });

    times.take_while(|due| *due <= now).take(MISSED_MAX + 1).count() > MISSED_MAX
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    /// The step at `now` for a CronJob that runs every ten minutes and was last scheduled at 00:00.
    fn step(spec: Value, jobs: Value, now: &str) -> CronJobPlan {
        let mut whole = json!({"schedule": "*/10 * * * *", "concurrencyPolicy": "Allow",
            "successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 0});

        whole
            .as_object_mut()
            .expect("an object")
            .extend(spec.as_object().expect("an object").clone());

        let cronjob: CronJob = json_tree::from_value(json!({
            "metadata": {"name": "c", "namespace": "n", "creationTimestamp": "2025-12-31T00:00:00Z"},
            "spec": whole, "status": {"lastScheduleTime": "2026-01-01T00:00:00Z"}}))
        .expect("a cron job");

        let jobs: Vec<Job> = json_tree::from_value(jobs).expect("jobs");

        plan(&CronJobView {
            cronjob: &cronjob,
            jobs: jobs.iter().collect(),
            released: Vec::new(),
            now: now.parse().expect("a time"),
        })
    }

    fn time(text: &str) -> Option<Timestamp> {
        Some(text.parse().expect("a time"))
    }

    fn running() -> Value {
        json!([{"metadata": {"name": "c-1", "uid": "u1", "annotations": {SCHEDULED: "2026-01-01T00:00:00Z"}}}])
    }

    #[test]
    fn only_the_latest_missed_time_gets_a_job() {
        assert_eq!(step(json!({}), json!([]), "2026-01-01T00:09:59Z").create, None);
        let due = step(json!({}), json!([]), "2026-01-01T00:35:00Z");
        assert_eq!(due.create, time("2026-01-01T00:30:00Z"));
        assert_eq!(due.wake_at, time("2026-01-01T00:40:00Z"));
        let late = step(json!({}), json!([]), "2026-03-01T00:05:00Z");
        assert_eq!(late.create, time("2026-03-01T00:00:00Z"));
        assert_eq!(late.events[0].1, "TooManyMissedTimes");
    }

    #[test]
    fn suspended_and_late_times_are_skipped() {
        assert_eq!(
            step(json!({"suspend": true}), json!([]), "2026-01-01T00:35:00Z").create,
            None
        );

        let spec = json!({"startingDeadlineSeconds": 60});
        assert_eq!(step(spec.clone(), json!([]), "2026-01-01T00:35:00Z").create, None);

        assert_eq!(
            step(spec, json!([]), "2026-01-01T00:30:30Z").create,
            time("2026-01-01T00:30:00Z")
        );

        let unknown = step(json!({"timeZone": "Nope/X"}), json!([]), "2026-01-01T00:35:00Z");
        assert_eq!((unknown.create, unknown.events[0].1), (None, "UnknownTimeZone"));
    }

    #[test]
    fn the_concurrency_policy_decides_about_a_running_job() {
        let at = "2026-01-01T00:10:00Z";
        let forbid = step(json!({"concurrencyPolicy": "Forbid"}), running(), at);
        assert_eq!((forbid.create, forbid.events[0].1), (None, "JobAlreadyActive"));
        let replace = step(json!({"concurrencyPolicy": "Replace"}), running(), at);
        assert_eq!(replace.replace, [("c-1".to_owned(), "u1".to_owned())]);
        assert_eq!(replace.create, time(at));
        let allow = step(json!({}), running(), at);
        assert_eq!((allow.status.active.len(), allow.create), (1, time(at)));
    }

    #[test]
    fn finished_jobs_beyond_the_limits_are_deleted() {
        let job = |name: &str, ty: &str, start: &str| {
            json!({"metadata": {"name": name, "uid": name},
                "status": {"startTime": start, "completionTime": (ty == "Complete").then_some(start),
                    "conditions": [{"type": ty, "status": "True"}]}})
        };

        let jobs = json!([
            job("old", "Complete", "2026-01-01T00:00:01Z"),
            job("new", "Complete", "2026-01-01T00:00:02Z"),
            job("bad", "Failed", "2026-01-01T00:00:03Z")
        ]);

        let step = step(json!({}), jobs, "2026-01-01T00:05:00Z");
        let deleted: Vec<&str> = step.delete.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(deleted, ["old", "bad"]);
        assert_eq!(step.status.last_successful_time, time("2026-01-01T00:00:02Z"));
    }

    #[test]
    fn a_schedule_that_never_fires_is_reported() {
        let never = step(
            json!({"schedule": "59 23 31 2 *"}),
            json!([]),
            "2026-01-01T00:35:00Z",
        );

        assert_eq!(
            (never.create, never.wake_at, never.events[0].1),
            (None, None, "InvalidSchedule")
        );
    }

    #[test]
    fn a_job_of_a_user_is_neither_replaced_nor_awaited() {
        let at = "2026-01-01T00:10:00Z";

        for policy in ["Forbid", "Replace"] {
            let step = step(
                json!({"concurrencyPolicy": policy}),
                json!([{"metadata": {"name": "manual"}}]),
                at,
            );

            assert_eq!(
                (step.create, step.replace.len(), step.events[0].1),
                (time(at), 0, "UnexpectedJob")
            );
        }
    }

    #[test]
    fn a_job_that_the_status_lacks_is_not_run_twice() {
        let at = "2026-01-01T00:10:00Z";
        let mut jobs = running();
        jobs[0]["metadata"]["name"] = "c-29453770".into();
        let step = step(json!({"concurrencyPolicy": "Replace"}), jobs, at);
        assert_eq!((step.create, step.replace.len()), (None, 0));

        assert_eq!(
            (step.status.last_schedule_time, step.status.active.len()),
            (time(at), 1)
        );
    }
}
