//! The pause of a job after failed pods. The controller keeps it between steps, because failed pods may be deleted.

use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{JobView, ended_at, has_failed, pause, tracked};

/// Failures that are kept. Further ones do not make the pause longer.
const FAILURES_MAX: usize = 8;

/// The last success of a job, and the failures since then.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct JobBackoff {
    success: Option<Timestamp>,
    /// By the uid of the pod.
    failures: BTreeMap<String, Timestamp>,
}

impl JobBackoff {
    /// Adds the pods of a view to what it remembers. Failures that a policy ignores count too, because no limit ends them.
    pub(super) fn of(view: &JobView<'_>) -> JobBackoff {
        let JobBackoff {
            mut success,
            mut failures,
        } = view.backoff.clone();

        for pod in &view.pods {
            // The time of a deletion lies in the future by the grace period.
            let Some(at) = ended_at(pod).map(|at| at.min(view.now)) else {
                continue;
            };

            // A pod that the job itself deletes loses its finalizer first, and is no failure.
            let counts = tracked(pod) || !pod.metadata.deleting();

            if pod.status.phase == "Succeeded" {
                success = success.max(Some(at));
            } else if counts && has_failed(view.job, pod) {
                failures.entry(pod.metadata.uid.clone()).or_insert(at);
            }
        }

        let mut recent: Vec<_> = failures
            .into_iter()
            .filter(|(_, at)| Some(*at) > success)
            .collect();

        recent.sort_by_key(|(_, at)| *at);

        JobBackoff {
            success,
            failures: recent.into_iter().rev().take(FAILURES_MAX).collect(),
        }
    }

    /// The time before which no pod is created.
    pub(super) fn until(&self, now: Timestamp) -> Option<Timestamp> {
        let last = self.failures.values().max()?;

        last.checked_add(pause(self.failures.len()))
            .ok()
            .filter(|until| *until > now)
    }
}
