//! Decides the next step of a Job: which terminal pods are counted, which pods are created or deleted, and
//! its status.
//!
//! A pod has a finalizer until it has been counted. Three writes count a pod exactly once, even if the
//! controller is interrupted in between: the first adds its uid to the status, the second removes its
//! finalizer, and the third replaces the uid by a higher number.

pub(super) mod backoff;
mod end;
pub(super) mod index_limits;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use controller_runtime::EventType;
use jiff::{SignedDuration, Timestamp};

use self::backoff::JobBackoff;
use self::index_limits::IndexFailures;
use super::indexes::CompletionIndexes;
use super::policy::{self, PodFailureAction};
use crate::views::Pod;
use crate::views::batch::{Job, JobCondition, JobStatus};

/// The finalizer of a pod that has not been counted.
pub(super) const FINALIZER: &str = crate::ownership::JOB_TRACKING;
/// The name of this controller in `spec.managedBy`.
const MANAGER: &str = "kubernetes.io/job-controller";
/// Annotation and label with the index of a pod.
pub(super) const INDEX: &str = "batch.kubernetes.io/job-completion-index";

/// Number of pods that one step creates or deletes at most, as upstream.
const BURST_MAX: usize = 500;
/// Number of pods that one step counts at most, which limits the size of the status.
const COUNTED_MAX: usize = 500;
/// Pause after the first failed pod. Each further one doubles it.
const BACKOFF: SignedDuration = SignedDuration::from_secs(10);
const BACKOFF_MAX: SignedDuration = SignedDuration::from_secs(600);

/// The input of a plan.
pub(super) struct JobView<'a> {
    pub(super) job: &'a Job,
    /// The pods that the job owns, including terminal ones.
    pub(super) pods: Vec<&'a Pod>,
    /// That of the previous step.
    pub(super) backoff: JobBackoff,
    pub(super) now: Timestamp,
}

/// A pod to create.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct NewJobPod {
    /// The index of the pod, if the job is indexed.
    pub(super) index: Option<i32>,
    /// The previous failures of the index that count towards its limit. `None` if indexes have no limit.
    pub(super) failures: Option<i32>,
    /// The previous failures of the index that a policy ignores, if there are any.
    pub(super) ignored: Option<i32>,
}

/// An event about the job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct JobEvent {
    pub(super) severity: EventType,
    pub(super) reason: String,
    pub(super) message: String,
}

/// One step. The status is written first, then finalizers are removed, then pods are deleted and created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct JobPlan {
    pub(super) status: JobStatus,
    /// Names of pods whose finalizer is removed.
    pub(super) release: Vec<String>,
    pub(super) create: Vec<NewJobPod>,
    /// Names and uids of the pods to delete.
    pub(super) delete: Vec<(String, String)>,
    pub(super) events: Vec<JobEvent>,
    /// The result of the job is known, so that the deletion of a pod cannot change it.
    pub(super) has_outcome: bool,
    pub(super) backoff: JobBackoff,
    pub(super) wake_at: Option<Timestamp>,
}

/// The next step of a job that is not finished.
pub(super) fn plan(view: &JobView<'_>) -> JobPlan {
    let tally = JobPodCounts::new(view);
    let outcome = end::outcome(view, &tally);

    let mut step = JobPlan {
        status: view.job.status.clone(),
        has_outcome: outcome.is_some(),
        backoff: JobBackoff::of(view),
        ..JobPlan::default()
    };

    tally.count(view, outcome.as_ref(), &mut step);
    let deleting = view.job.metadata.deleting();

    match (&outcome, deleting) {
        (Some(_), _) => step.delete = all(&tally.active),
        (None, true) => {}
        (None, false) => manage(view, &tally, &mut step),
    }

    write_numbers(view, &tally, &mut step);
    end::conclude(view, &tally, outcome, &mut step);
    step
}

/// The pods of a job by their state, and the numbers counted so far.
pub(super) struct JobPodCounts<'a> {
    pub(super) active: Vec<&'a Pod>,
    pub(super) terminating: usize,
    /// Failed pods that have not been counted, with the consequence of their failure.
    pub(super) newly_failed: Vec<(&'a Pod, PodFailureAction)>,
    pub(super) succeeded: i32,
    pub(super) failed: i32,
    pub(super) succeeded_indexes: CompletionIndexes,
    pub(super) failed_indexes: CompletionIndexes,
    /// The failures of each index. `None` if indexes have no limit.
    limits: Option<IndexFailures<'a>>,
}

impl<'a> JobPodCounts<'a> {
    fn new(view: &JobView<'a>) -> JobPodCounts<'a> {
        let job = view.job;
        let status = &view.job.status;
        let uncounted = status.uncounted_terminated_pods.clone().unwrap_or_default();

        let is_new = |pod: &Pod| {
            tracked(pod)
                && !uncounted.succeeded.contains(&pod.metadata.uid)
                && !uncounted.failed.contains(&pod.metadata.uid)
        };

        let new_pods = || view.pods.iter().copied().filter(|pod| is_new(pod));
        let newly_succeeded: Vec<&Pod> = new_pods().filter(|pod| pod.status.phase == "Succeeded").collect();

        let newly_failed: Vec<(&Pod, PodFailureAction)> = new_pods()
            .filter(|pod| has_failed(job, pod) && in_range(job, pod))
            .map(|pod| (pod, policy::failure(job, pod)))
            .collect();

        let counts = |failure: &PodFailureAction| *failure != PodFailureAction::Ignore;

        let failed = status.failed
            + number(uncounted.failed.len())
            + number(newly_failed.iter().filter(|(_, failure)| counts(failure)).count());

        let mut succeeded_indexes = CompletionIndexes::parse(&status.completed_indexes);

        newly_succeeded
            .iter()
            .filter_map(|pod| index_of(pod))
            .for_each(|index| succeeded_indexes.insert(index));

        if let Some(completions) = job.spec.completions {
            succeeded_indexes = succeeded_indexes.below(completions);
        }

        let succeeded = if is_indexed(job) {
            number(succeeded_indexes.len())
        } else {
            status.succeeded + number(uncounted.succeeded.len() + newly_succeeded.len())
        };

        let mut tally = JobPodCounts {
            active: view.pods.iter().copied().filter(|pod| pod.active()).collect(),
            terminating: view
                .pods
                .iter()
                .filter(|pod| pod.metadata.deleting() && !pod.terminal())
                .count(),
            newly_failed,
            succeeded,
            failed,
            succeeded_indexes,
            failed_indexes: CompletionIndexes::default(),
            limits: None,
        };

        if let Some(limit) = job.spec.backoff_limit_per_index {
            let before = CompletionIndexes::parse(status.failed_indexes.as_deref().unwrap_or_default());
            let limits = IndexFailures::new(view, limit, before, &tally.succeeded_indexes);
            tally.failed_indexes.clone_from(&limits.failed);
            tally.limits = Some(limits);
        }

        tally
    }

    /// Advances the count of each terminal pod by one of the three writes.
    fn count(&self, view: &JobView<'_>, outcome: Option<&end::JobOutcome>, step: &mut JobPlan) {
        let tracked_uids: BTreeSet<&str> = view
            .pods
            .iter()
            .filter(|pod| tracked(pod))
            .map(|pod| pod.metadata.uid.as_str())
            .collect();

        let status = &mut step.status;
        let uncounted = status.uncounted_terminated_pods.get_or_insert_default();

        let settle = |list: &mut Vec<String>| {
            let before = list.len();
            list.retain(|uid| tracked_uids.contains(uid.as_str()));
            number(before - list.len())
        };

        status.succeeded += settle(&mut uncounted.succeeded);
        status.failed += settle(&mut uncounted.failed);

        let mut room = COUNTED_MAX;

        for pod in view.pods.iter().filter(|pod| tracked(pod)) {
            let uid = &pod.metadata.uid;
            let known = uncounted.succeeded.contains(uid) || uncounted.failed.contains(uid);

            let ends_with_job = outcome.is_some_and(|outcome| !outcome.succeeds)
                && !pod.terminal()
                && in_range(view.job, pod);

            let fails = has_failed(view.job, pod) || ends_with_job;
            let all_done = outcome.is_some() || view.job.metadata.deleting();
            let is_needed = || self.limits.as_ref().is_some_and(|limits| limits.is_needed(pod));
            let done = all_done || ((pod.terminal() || fails) && !is_needed());

            if !done || room == 0 {
                continue;
            }

            room -= 1;
            step.release.push(pod.metadata.name.clone());

            if known {
                continue;
            }

            if pod.status.phase == "Succeeded" {
                if !is_indexed(view.job) {
                    uncounted.succeeded.push(uid.clone());
                }
            } else if fails
                && in_range(view.job, pod)
                && policy::failure(view.job, pod) != PodFailureAction::Ignore
            {
                uncounted.failed.push(uid.clone());
            }
        }
    }
}

/// Creates or deletes pods of a job that continues.
fn manage(view: &JobView<'_>, tally: &JobPodCounts<'_>, step: &mut JobPlan) {
    let job = view.job;

    if job.spec.suspend {
        step.delete = all(&tally.active);
        return release_deleted(view, step);
    }

    let active = number(tally.active.len());
    let wanted = wanted(job, tally, active);
    step.delete = surplus(job, tally, usize::try_from(active - wanted).unwrap_or(0));

    if !step.delete.is_empty() {
        return release_deleted(view, step);
    }

    let waits_for_end = job.spec.pod_replacement_policy == "Failed";

    let occupied = active
        + if waits_for_end {
            number(tally.terminating)
        } else {
            0
        };

    let lacking = usize::try_from(wanted - occupied).unwrap_or(0).min(BURST_MAX);

    if lacking == 0 {
        return;
    }

    if tally.limits.is_none()
        && let Some(at) = step.backoff.until(view.now)
    {
        step.wake_at = Some(at);
        return;
    }

    step.create = if is_indexed(job) {
        let occupied: BTreeSet<i32> = view
            .pods
            .iter()
            .filter(|pod| pod.active() || (waits_for_end && pod.metadata.deleting() && !pod.terminal()))
            .filter_map(|pod| index_of(pod))
            .collect();

        let all = CompletionIndexes::all(job.spec.completions.unwrap_or(0));

        let left = all
            .without(&tally.succeeded_indexes)
            .without(&tally.failed_indexes);

        let open = left.iter().filter(|index| !occupied.contains(index));
        open_indexes(view, tally, open, lacking, &mut step.wake_at)
    } else {
        vec![
            NewJobPod {
                index: None,
                failures: None,
                ignored: None
            };
            lacking
        ]
    };
}

/// Removes the finalizers of the pods that the job no longer wants, so that they do not count as failed.
fn release_deleted(view: &JobView<'_>, step: &mut JobPlan) {
    let unwanted = |pod: &&&Pod| step.delete.iter().any(|(_, uid)| *uid == pod.metadata.uid) && tracked(pod);

    let released: Vec<String> = view
        .pods
        .iter()
        .filter(unwanted)
        .map(|pod| pod.metadata.name.clone())
        .collect();

    step.release.extend(released);
}

/// Up to `lacking` pods for open indexes. If indexes have limits, each has its own pause after failures.
fn open_indexes(
    view: &JobView<'_>,
    tally: &JobPodCounts<'_>,
    open: impl Iterator<Item = i32>,
    lacking: usize,
    wake_at: &mut Option<Timestamp>,
) -> Vec<NewJobPod> {
    let Some(limits) = &tally.limits else {
        let plain = |index| NewJobPod {
            index: Some(index),
            failures: None,
            ignored: None,
        };

        return open.take(lacking).map(plain).collect();
    };

    let mut ready = Vec::new();

    for index in open {
        match limits.backoff_until(view, index) {
            None if ready.len() == lacking => break,
            None => ready.push(limits.next(view, index)),
            Some(at) => *wake_at = Some(wake_at.map_or(at, |before| before.min(at))),
        }
    }

    ready
}

/// The desired number of running pods.
fn wanted(job: &Job, tally: &JobPodCounts<'_>, active: i32) -> i32 {
    let parallelism = job.spec.parallelism;

    match job.spec.completions {
        // One successful pod means that the work queue is empty. The other pods may finish.
        None if tally.succeeded > 0 => active,
        None => parallelism,
        Some(completions) => {
            let left = completions - tally.succeeded - number(tally.failed_indexes.len());
            left.clamp(0, parallelism)
        }
    }
}

/// The pods to delete: first duplicates of an index and pods of unneeded indexes, then the least useful ones.
fn surplus(job: &Job, tally: &JobPodCounts<'_>, count: usize) -> Vec<(String, String)> {
    let mut seen = BTreeSet::new();
    let mut ranked: Vec<(bool, &Pod)> = tally.active.iter().map(|pod| (true, *pod)).collect();

    if is_indexed(job) {
        // Of the pods of an index, the one with the most progress stays.
        ranked.sort_by_key(|(_, pod)| Reverse(progress(pod)));

        for (is_needed, pod) in &mut ranked {
            *is_needed = index_of(pod).is_some_and(|index| {
                in_range(job, pod) && !tally.succeeded_indexes.contains(index) && seen.insert(index)
            });
        }
    }

    ranked.sort_by_key(|(is_needed, pod)| (*is_needed, progress(pod)));
    let count = count.max(ranked.iter().filter(|(is_needed, ..)| !is_needed).count());

    all(&ranked
        .into_iter()
        .take(count.min(BURST_MAX))
        .map(|(.., pod)| pod)
        .collect::<Vec<_>>())
}

/// Orders pods by the work that their deletion loses.
fn progress(pod: &Pod) -> impl Ord + use<> {
    let state = (
        !pod.spec.node_name.is_empty(),
        pod.status.phase == "Running",
        pod.ready(),
    );

    (
        state,
        Reverse((pod.ready_since(), pod.restarts(), pod.metadata.creation_timestamp)),
    )
}

/// The pause after a number of failures, which is at least one.
pub(super) fn pause(failures: usize) -> SignedDuration {
    let doublings = u32::try_from(failures.saturating_sub(1))
        .unwrap_or(u32::MAX)
        .min(10);

    (BACKOFF * 2_i32.pow(doublings)).min(BACKOFF_MAX)
}

/// When the last container ended. A pod whose containers have not all run, for example after a failed init container,
/// ended when it was last reported as not ready.
pub(super) fn ended_at(pod: &Pod) -> Option<Timestamp> {
    let statuses = pod.status.container_statuses.iter();

    let ends: Option<Vec<Timestamp>> = statuses
        .map(|status| status.state.terminated.as_ref()?.finished_at)
        .collect();

    let unready = pod.condition("Ready").filter(|ready| ready.status == "False");
    let unready = unready.and_then(|ready| ready.last_transition_time);
    let ended = ends.into_iter().flatten().max().or(unready);

    ended
        .or(pod.metadata.deletion_timestamp)
        .or(pod.metadata.creation_timestamp)
}

fn write_numbers(view: &JobView<'_>, tally: &JobPodCounts<'_>, step: &mut JobPlan) {
    let deleted = step.delete.len();
    let status = &mut step.status;
    let ready = tally.active.iter().filter(|pod| pod.ready()).count();
    status.active = number(tally.active.len().saturating_sub(deleted));
    status.ready = Some(number(ready).min(status.active));
    status.terminating = Some(number(tally.terminating + deleted));

    if is_indexed(view.job) {
        status.completed_indexes = tally.succeeded_indexes.to_string();
        status.succeeded = number(tally.succeeded_indexes.len());
    }

    if view.job.spec.backoff_limit_per_index.is_some() {
        status.failed_indexes = Some(tally.failed_indexes.to_string());
    }

    if status.start_time.is_none() && !view.job.spec.suspend {
        status.start_time = Some(view.now);
    }
}

fn all(pods: &[&Pod]) -> Vec<(String, String)> {
    pods.iter()
        .map(|pod| (pod.metadata.name.clone(), pod.metadata.uid.clone()))
        .collect()
}

pub(super) fn tracked(pod: &Pod) -> bool {
    pod.metadata
        .finalizers
        .iter()
        .any(|finalizer| finalizer == FINALIZER)
}

/// Whether a pod has failed. A pod that is being deleted counts as failed immediately, unless the job waits
/// for its end.
pub(super) fn has_failed(job: &Job, pod: &Pod) -> bool {
    match pod.status.phase.as_str() {
        "Failed" => true,
        "Succeeded" => false,
        _ => pod.metadata.deleting() && job.spec.pod_replacement_policy != "Failed",
    }
}

/// Whether another controller runs the job.
pub(super) fn is_external(job: &Job) -> bool {
    job.spec
        .managed_by
        .as_deref()
        .is_some_and(|manager| manager != MANAGER)
}

pub(super) fn is_indexed(job: &Job) -> bool {
    job.spec.completion_mode == "Indexed"
}

pub(super) fn index_of(pod: &Pod) -> Option<i32> {
    pod.metadata
        .annotations
        .get(INDEX)
        .and_then(|index| index.parse().ok())
}

/// Whether the index of a pod is one of the job's indexes.
pub(super) fn in_range(job: &Job, pod: &Pod) -> bool {
    !is_indexed(job) || index_of(pod).is_some_and(|index| index >= 0 && Some(index) < job.spec.completions)
}

pub(super) fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// A condition that changes now.
pub(super) fn condition(ty: &str, status: &str, reason: &str, message: &str, now: Timestamp) -> JobCondition {
    JobCondition {
        r#type: ty.to_owned(),
        status: status.to_owned(),
        last_probe_time: Some(now),
        last_transition_time: Some(now),
        reason: reason.to_owned(),
        message: message.to_owned(),
    }
}
