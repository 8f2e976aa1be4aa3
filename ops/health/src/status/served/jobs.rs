//! Finds the CronJobs whose runs fail, and the Jobs that have failed.
//!
//! A CronJob keeps one failed Job by default, and perhaps none. So its runs are counted in the history of its own status.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use controller_runtime::ResourceType;
use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::{UntypedObject, items, text};
use raft_store::Key;
use values::command_line;
use values::shell::CommandLine;

use super::changes::{self, FoundChanges, WorkloadFailure};
use super::outcome::{CheckOutput, FindingObject, GRACE, quoted, word};
use super::past::{self, BudgetedHistory};
use super::pods::{self, WorkloadPod};
use super::sources::{CheckError, CheckSources, condition, has_lasted, said, time};
use super::symptoms::{Symptom, SymptomKind};
use crate::status::catalog::FindingName;
use crate::status::finding::{HealthFinding, in_turns};

const CRON_JOBS: ResourceType = ResourceType::namespaced("batch", "v1", "cronjobs", "CronJob");
const JOBS: ResourceType = ResourceType::namespaced("batch", "v1", "jobs", "Job");

/// The annotation of `kubectl create job --from cronjob/NAME`.
const BY_HAND: &str = "cronjob.kubernetes.io/instantiate";

/// The CronJobs that one status examines, and the newest Jobs of each.
const CRON_JOBS_MAX: usize = 250;
const JOBS_MAX: usize = 5;
/// So many runs in a row are no accident.
const FAILURES_MIN: usize = 2;
/// The failed pods after which a running Job is unlikely to succeed. Their back-off takes half a minute.
const ATTEMPTS_MIN: u64 = 3;
/// A single failure is worth a warning if no run has made up for it in this time, as with a nightly dump.
const RETRY_MAX: SignedDuration = SignedDuration::from_mins(15);
/// After this time, a Job that was left behind is no news.
const FAILURE_AGE_MAX: SignedDuration = SignedDuration::from_hours(24);

struct FailingCronJob {
    object: UntypedObject,
    /// The runs that have ended since the last success, and when the earliest of them was due.
    failures: usize,
    since: Option<Timestamp>,
    why: String,
    fix: String,
    /// The names of the running Jobs whose pods fail.
    stuck: Vec<String>,
    /// Whether one of those pods cannot even start. Otherwise a further attempt may succeed.
    is_blocked: bool,
    /// The subjects of the pods of the running Jobs.
    explains: Vec<String>,
    failure: WorkloadFailure,
}

pub(super) async fn check(sources: &CheckSources) -> Result<CheckOutput, CheckError> {
    let mut findings = Vec::new();

    for job in sources.list_rare(&JOBS, "", failed_alone).await? {
        let failed = condition(&job.status, "Failed");

        if !has_lasted(
            time(&failed["lastTransitionTime"]),
            FAILURE_AGE_MAX,
            sources.now(),
        ) {
            let about = FindingObject::new("job", &job.metadata);
            let state = format!("has failed: {}", quoted(said(failed).unwrap_or_default()));
            findings.push(about.finding(FindingName::JobFailed, state, about.describe()));
        }
    }

    let mut candidates = sources.list_rare(&CRON_JOBS, "", without_success).await?;
    candidates.sort_by_key(|(_, cron_job)| items(&cron_job.status["active"]).len());
    let mut candidates = in_turns(candidates, |(subject, _)| subject);
    candidates.truncate(CRON_JOBS_MAX);

    let counted = past::read_each(
        sources,
        candidates,
        |(_, cron_job)| &cron_job.metadata.namespace,
        |history, (_, cron_job)| runs_since_success(history, cron_job),
    );

    let mut failing = Vec::new();

    for ((_, cron_job), runs) in counted.await? {
        failing.extend(FailingCronJob::read(sources, cron_job, &runs).await?);
    }

    let searched = past::read_each(
        sources,
        failing,
        |failing| &failing.object.metadata.namespace,
        |history, failing| changes::find(history, &failing.failure),
    );

    for (failing, found) in searched.await? {
        findings.extend(failing.finding(found, sources.now()));
    }

    Ok(CheckOutput::of(findings))
}

/// A failed Job that no controller looks after. A CronJob owns one that was started by hand, but its status does not count it.
fn failed_alone(job: UntypedObject) -> Option<UntypedObject> {
    let is_alone = job.metadata.controller().is_none() || job.metadata.annotations.contains_key(BY_HAND);
    (is_alone && !job.metadata.deleting() && has_failed(&job)).then_some(job)
}

fn has_failed(job: &UntypedObject) -> bool {
    condition(&job.status, "Failed")["status"] == "True"
}

fn is_running(job: &UntypedObject) -> bool {
    !has_failed(job) && job.status["completionTime"].is_null()
}

/// A CronJob whose latest run has not succeeded so far, with its subject.
fn without_success(cron_job: UntypedObject) -> Option<(String, UntypedObject)> {
    let is_wanted = cron_job.spec["suspend"] != true && !cron_job.metadata.deleting();
    let is_open = time(&cron_job.status["lastScheduleTime"]) > time(&cron_job.status["lastSuccessfulTime"]);

    (is_wanted && is_open).then(|| {
        (
            FindingObject::new("cronjob", &cron_job.metadata).subject(),
            cron_job,
        )
    })
}

fn key(cron_job: &UntypedObject) -> Key {
    Key::new(
        "cronjobs.batch",
        &*cron_job.metadata.namespace,
        &*cron_job.metadata.name,
    )
}

/// When the latest runs were due, as far as they are needed for a verdict.
fn runs_since_success(history: &mut BudgetedHistory, cron_job: &UntypedObject) -> BTreeSet<Timestamp> {
    let status = &cron_job.status;
    let success = time(&status["lastSuccessfulTime"]);
    let needed = items(&status["active"]).len() + FAILURES_MIN;
    let mut runs: BTreeSet<_> = time(&status["lastScheduleTime"]).into_iter().collect();

    let walked = history.versions(&key(cron_job), &mut |_, older: Value| {
        let due = time(&older["status"]["lastScheduleTime"]);

        if due <= success || runs.len() >= needed {
            return ControlFlow::Break(());
        }

        runs.extend(due);
        ControlFlow::Continue(())
    });

    if let Err(error) = walked {
        tracing::debug!(cronjob = %key(cron_job), %error, "the count of runs is incomplete");
    }

    // Such a Job can be deleted before its CronJob has noticed the success.
    if !cron_job.spec["jobTemplate"]["spec"]["ttlSecondsAfterFinished"].is_null() {
        let unnoticed = runs
            .iter()
            .rev()
            .copied()
            .find(|due| has_completed(history, cron_job, *due));
        runs.retain(|due| Some(*due) > unnoticed);
    }

    runs
}

/// Whether the deleted Job of a run had succeeded.
fn has_completed(history: &mut BudgetedHistory, cron_job: &UntypedObject, due: Timestamp) -> bool {
    let name = format!("{}-{}", cron_job.metadata.name, due.as_second() / 60);
    let key = Key::new("jobs.batch", &*cron_job.metadata.namespace, name);
    let mut has_completed = false;

    let walked = history.versions(&key, &mut |_, older| {
        has_completed = condition(&older["status"], "Complete")["status"] == "True";
        ControlFlow::Break(())
    });

    walked.is_ok() && has_completed
}

/// The Jobs of a CronJob that were created after its last success, the newest first.
async fn recent_jobs(
    sources: &CheckSources,
    cron_job: &UntypedObject,
) -> Result<Vec<UntypedObject>, CheckError> {
    let success = time(&cron_job.status["lastSuccessfulTime"]);
    let mut jobs = Vec::new();

    for key in sources
        .owned(&cron_job.metadata, &JOBS)
        .await?
        .iter()
        .take(JOBS_MAX)
    {
        jobs.extend(sources.get::<UntypedObject>(&JOBS, key).await?);
    }

    jobs.retain(|job| job.metadata.creation_timestamp >= success && !job.metadata.deleting());
    Ok(jobs)
}

/// Whether a pod keeps its Job from ever ending. A pod that fits no node may only wait for its turn.
fn cannot_start(pod: &WorkloadPod, now: Timestamp) -> bool {
    matches!(pod.symptom.kind, SymptomKind::ImagePull | SymptomKind::Setup)
        && has_lasted(pod.metadata.creation_timestamp, GRACE, now)
}

impl FailingCronJob {
    /// `None` if its runs are only still going on.
    async fn read(
        sources: &CheckSources,
        object: UntypedObject,
        runs: &BTreeSet<Timestamp>,
    ) -> Result<Option<Self>, CheckError> {
        let jobs = recent_jobs(sources, &object).await?;
        let mut stuck = Vec::new();
        let mut explains = Vec::new();
        let mut witness = None;

        let mut is_blocked = false;

        for job in jobs.iter().filter(|job| is_running(job)) {
            let has_retried =
                job.status["failed"].as_u64() >= Some(ATTEMPTS_MIN) && job.status["succeeded"].is_null();

            for pod in pods::of_job(sources, &job.metadata).await? {
                explains.push(FindingObject::new("pod", &pod.metadata).subject());

                let is_old = has_lasted(pod.metadata.creation_timestamp, GRACE, sources.now());
                is_blocked |= cannot_start(&pod, sources.now());

                if cannot_start(&pod, sources.now())
                    || (pod.probation.is_some() && is_old)
                    || (has_retried && pod.symptom.is_of_program() && !pod.is_ready)
                {
                    stuck.push(job.metadata.name.clone());
                    witness.get_or_insert(pod);
                }
            }
        }

        stuck.dedup();
        let failed: Vec<_> = jobs.iter().filter(|job| has_failed(job)).collect();
        let ended = runs.len().saturating_sub(items(&object.status["active"]).len());
        let failures = ended.max(failed.len());

        if failures == 0 && stuck.is_empty() {
            return Ok(None);
        }

        let mut why = "its Job was deleted or replaced".to_owned();
        let mut fix = command_line!(
            "kontiki history cronjob/{} -n {}",
            object.metadata.name,
            object.metadata.namespace
        )
        .to_string();
        let mut symptom = Symptom::new(SymptomKind::Crash, "");
        let mut observed = runs.last().copied().unwrap_or_default();

        if let Some(job) = failed.first() {
            let end = condition(&job.status, "Failed");
            why = format!(
                "job {}: {}",
                job.metadata.name,
                quoted(said(end).unwrap_or_default())
            );
            symptom = Symptom::new(SymptomKind::Crash, text(&end["reason"]));
            observed = time(&end["lastTransitionTime"]).unwrap_or(observed);

            if witness.is_none() && end["reason"] != "DeadlineExceeded" {
                witness = pods::of_job(sources, &job.metadata).await?.into_iter().next();
            }
        }

        let mut claims = Vec::new();

        if let Some(pod) = witness {
            observed = observed.max(pod.changed.unwrap_or_default());
            why = pod.why;
            fix = pod.fix;
            symptom = pod.symptom;
            claims = pod.claims;
        }

        let created = failed.last().and_then(|job| job.metadata.creation_timestamp);

        let failure = WorkloadFailure {
            key: key(&object),
            symptom,
            down_since: None,
            observed: observed + changes::ROUNDING,
            claims,
            probation: None,
        };

        Ok(Some(Self {
            since: runs.first().copied().into_iter().chain(created).min(),
            object,
            failures,
            why,
            fix,
            stuck,
            is_blocked,
            explains,
            failure,
        }))
    }

    fn finding(self, found: FoundChanges, now: Timestamp) -> Option<HealthFinding> {
        let metadata = &self.object.metadata;
        let success = time(&self.object.status["lastSuccessfulTime"]);

        let is_lasting = self.failures >= FAILURES_MIN
            || self.is_blocked
            || success.is_none()
            || found.suspect.is_some()
            || found.repaired.is_some()
            || (self.failures > 0 && has_lasted(self.since, RETRY_MAX, now));

        if !is_lasting && self.failures == 0 {
            return None;
        }

        let name = if is_lasting {
            FindingName::CronJobFailing
        } else {
            FindingName::JobFailed
        };

        // A Job keeps the template with which it was created.
        let mut deletion = None;

        if !self.stuck.is_empty() {
            let names = CommandLine::of_words(self.stuck.iter().map(|name| word(name)));
            deletion = Some(command_line!(
                "kubectl delete job -n {} {} --ignore-not-found",
                metadata.namespace,
                names
            ));
        }

        let mut changes = found.changes;
        let mut fix = self.fix;

        if let Some((suspect, change)) = found.suspect.zip(changes.first_mut()) {
            change.repair = suspect.repair(change, &metadata.namespace, deletion);
        } else if found.repaired.is_some() {
            let job = format!("{}-{}", metadata.name, self.failure.observed.as_second());
            let run = command_line!(
                "kubectl create job {} -n {} --from cronjob/{}",
                job,
                metadata.namespace,
                metadata.name
            );
            fix = deletion.map_or(
                format!("wait for its next run, or start one: {run}"),
                String::from,
            );
        }

        let state = match success {
            Some(success) => format!("has not succeeded since {success:.0}: {}", self.why),
            None => format!("has never succeeded: {}", self.why),
        };

        Some(HealthFinding {
            changes,
            explains: self.explains,
            ..FindingObject::new("cronjob", metadata).finding(name, state, fix)
        })
    }
}
