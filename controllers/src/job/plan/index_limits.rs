//! Counts the failures of each index, for jobs with a limit per index. The annotations of a pod contain the
//! failures of its index before it. Therefore the last failed pod of an index keeps its finalizer until its
//! replacement exists, so that deleting pods does not lose failures.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use super::{JobView, NewJobPod, ended_at, has_failed, in_range, index_of, pause, tracked};
use crate::job::indexes::CompletionIndexes;
use crate::job::policy::{self, PodFailureAction};
use crate::views::Pod;

/// Annotation with the previous failures of the index that count towards the limit.
pub(crate) const FAILURES: &str = "batch.kubernetes.io/job-index-failure-count";
/// Annotation with the previous failures that a policy ignores.
pub(crate) const IGNORED: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The failures of the indexes of a job.
#[derive(Default)]
pub(super) struct IndexFailures<'a> {
    /// Indexes that have reached their limit or failed by a policy.
    pub(super) failed: CompletionIndexes,
    /// The last failed pod of each index without an active pod.
    last: BTreeMap<i32, &'a Pod>,
}

impl<'a> IndexFailures<'a> {
    /// Reads the failures from the pods. `limit` is the allowed number per index, `before` the indexes that
    /// have failed already.
    pub(super) fn new(
        view: &JobView<'a>,
        limit: i32,
        before: CompletionIndexes,
        succeeded: &CompletionIndexes,
    ) -> IndexFailures<'a> {
        let mut limits = IndexFailures {
            failed: before,
            last: BTreeMap::new(),
        };

        let failed_pods = || {
            let failed = view.pods.iter().copied().filter(|pod| has_failed(view.job, pod));

            // A pod without the finalizer has been counted, or was deleted by the job itself.
            failed.filter(|pod| tracked(pod) && in_range(view.job, pod))
        };

        for pod in failed_pods() {
            let Some(index) = index_of(pod) else { continue };
            let failure = policy::failure(view.job, pod);
            let counts = failure != PodFailureAction::Ignore && annotation(pod, FAILURES) >= limit;

            if counts || failure == PodFailureAction::FailIndex {
                limits.failed.insert(index);
            }
        }

        limits.failed = limits.failed.without(succeeded);

        let active: BTreeSet<i32> = view
            .pods
            .iter()
            .filter(|pod| pod.active())
            .filter_map(|pod| index_of(pod))
            .collect();

        for pod in failed_pods() {
            let Some(index) = index_of(pod) else { continue };

            if succeeded.contains(index) || limits.failed.contains(index) || active.contains(&index) {
                continue;
            }

            let order = |pod: &Pod| (count(pod), ended_at(pod));
            let last = limits.last.entry(index).or_insert(pod);

            if order(pod) >= order(last) {
                *last = pod;
            }
        }

        limits
    }

    /// Whether a pod must keep its finalizer until its replacement exists.
    pub(super) fn is_needed(&self, pod: &Pod) -> bool {
        self.last
            .values()
            .any(|last| last.metadata.uid == pod.metadata.uid)
    }

    /// The next pod of an index, with the failures before it.
    pub(super) fn next(&self, view: &JobView<'_>, index: i32) -> NewJobPod {
        let Some(last) = self.last.get(&index) else {
            return NewJobPod {
                index: Some(index),
                failures: Some(0),
                ignored: None,
            };
        };

        let is_ignored = policy::failure(view.job, last) == PodFailureAction::Ignore;
        let failures = annotation(last, FAILURES).saturating_add(i32::from(!is_ignored));
        let ignored = annotation(last, IGNORED).saturating_add(i32::from(is_ignored));

        NewJobPod {
            index: Some(index),
            failures: Some(failures),
            ignored: (ignored > 0).then_some(ignored),
        }
    }

    /// The time before which no pod is created for an index, because the last ones failed.
    pub(super) fn backoff_until(&self, view: &JobView<'_>, index: i32) -> Option<Timestamp> {
        let last = self.last.get(&index)?;
        let ended = ended_at(last)?;
        let failures = usize::try_from(count(last)).unwrap_or_default() + 1;

        ended
            .checked_add(pause(failures))
            .ok()
            .filter(|until| *until > view.now)
    }
}

/// All failures of the index before a pod.
fn count(pod: &Pod) -> i32 {
    annotation(pod, FAILURES).saturating_add(annotation(pod, IGNORED))
}

fn annotation(pod: &Pod, name: &str) -> i32 {
    pod.metadata
        .annotations
        .get(name)
        .and_then(|count| count.parse().ok())
        .unwrap_or(0)
}
