//! Selects the pod that shows why a workload fails. Pure.
//!
//! The newest pod does not: it may replace a pod of an earlier template, or only be starting in the place of a failing one.

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};

use super::super::outcome::GRACE;
use super::super::pods::WorkloadPod;
use super::super::sources::has_lasted;
use super::super::symptoms::SymptomKind;
use super::outage::Outage;
use super::workload::Workload;

pub(super) struct WorkloadPods {
    /// The newest first.
    pub(super) present: Vec<WorkloadPod>,
    /// As they were when their deletion began.
    pub(super) replaced: Vec<WorkloadPod>,
}

pub(super) struct FailureWitness {
    pub(super) pod: WorkloadPod,
    /// The time in which it and the pods before it have failed.
    pub(super) failure: Outage,
    /// Whether another pod is taking its place, and has neither failed nor proven itself so far.
    pub(super) is_superseded: bool,
}

impl WorkloadPods {
    pub(super) fn new(mut present: Vec<WorkloadPod>) -> Self {
        present.sort_by_key(|pod| Reverse((pod.metadata.creation_timestamp, !pod.is_ready)));

        Self {
            present,
            replaced: Vec::new(),
        }
    }

    /// How long a pod has to be ready, if the pods keep crashing. A further template may crash as the last one did.
    pub(super) fn probation(&self) -> Option<SignedDuration> {
        let alive = self.present.iter().filter(|pod| !pod.metadata.deleting());

        alive.chain(&self.replaced).filter_map(|pod| pod.probation).max()
    }

    pub(super) fn has_lasting_failure(&self, workload: &Workload) -> bool {
        self.wanted(workload).any(has_failed_for_long)
    }

    /// The pods that are not being deleted, and that no rollout is about to replace.
    pub(super) fn wanted<'a>(&'a self, workload: &'a Workload) -> impl Iterator<Item = &'a WorkloadPod> {
        self.present
            .iter()
            .filter(|pod| !pod.metadata.deleting() && (workload.is_current(pod) || !workload.is_rolling()))
    }

    pub(super) fn witness(&self, workload: &Workload, now: Timestamp) -> Option<FailureWitness> {
        let alive = || self.present.iter().filter(|pod| !pod.metadata.deleting());
        let earlier = || alive().chain(&self.replaced).filter(|pod| has_failed(pod));

        let of = |pod: &WorkloadPod, is_superseded| FailureWitness {
            pod: pod.clone(),
            failure: failure(pod),
            is_superseded,
        };

        if let Some(pod) = self.wanted(workload).find(|pod| has_failed(pod)) {
            let mut witness = of(pod, false);
            let began = earlier().map(|pod| failure(pod).since);
            witness.failure.since = began.fold(witness.failure.since, Timestamp::min);

            return Some(witness);
        }

        let is_kept =
            |pod: &&WorkloadPod| pod.is_unwell() && (pod.has_lost_node || workload.has_abandoned(pod));

        if let Some(pod) = alive().find(is_kept) {
            return Some(of(pod, false));
        }

        let probation = self.probation().unwrap_or_default();
        let newest = self.wanted(workload).next();
        let has_recovered = newest.is_some_and(|pod| pod.is_ready && has_lasted(pod.changed, probation, now));

        if !has_recovered
            && let Some(pod) = earlier()
                .filter(|pod| has_failed_for_long(pod))
                .max_by_key(|pod| pod.seen)
        {
            return Some(of(pod, true));
        }

        // In a rollout, an older pod fails for a reason of its own.
        let starting = self.wanted(workload).find(|pod| pod.is_unwell());

        match starting {
            None if workload.is_down() => self
                .present
                .iter()
                .find(|pod| pod.is_unwell())
                .map(|pod| of(pod, false)),
            _ => starting.map(|pod| of(pod, false)),
        }
    }
}

/// Whether a pod has failed, and is not only starting.
pub(super) fn has_failed(pod: &WorkloadPod) -> bool {
    match pod.symptom.kind {
        _ if pod.has_lost_node || !pod.is_unwell() => false,
        SymptomKind::Starting => false,
        SymptomKind::Unready => failure(pod).length() >= GRACE,
        _ => true,
    }
}

fn has_failed_for_long(pod: &WorkloadPod) -> bool {
    has_failed(pod) && failure(pod).length() >= GRACE
}

/// The time in which a pod has not worked. One that keeps crashing may have been ready in between.
fn failure(pod: &WorkloadPod) -> Outage {
    let changed = pod.changed.unwrap_or(pod.seen);

    Outage {
        since: match pod.probation {
            Some(_) => pod.metadata.creation_timestamp.unwrap_or(changed),
            None => changed,
        },
        until: if pod.is_ready { changed } else { pod.seen },
    }
}
