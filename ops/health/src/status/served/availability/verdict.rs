//! Decides whether a workload is reported, under which name, and with which next step. Pure.
//!
//! A pod that is not ready may only be slow. A warning therefore comes early only if waiting cannot help, or if a change that
//! fits the symptom has come before it.

use std::cmp::Reverse;

use jiff::{SignedDuration, Timestamp};
use values::command_line;
use values::shell::CommandLine;

use super::super::changes::{ChangeEffect, Fit, FoundChanges, SuspectedChange, WorkloadFailure};
use super::super::outcome::{GRACE, SHORT_GRACE, age, quoted, word};
use super::super::pods::WorkloadPod;
use super::super::sources::{WarningEvent, condition, has_lasted, said, time};
use super::super::symptoms::{Symptom, SymptomKind};
use super::workload::{DEPLOYMENT, Workload};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

/// Replacing the only pod takes less, also with the pull of an image. With the delay of the notification it stays below 5 minutes.
const DOWN_GRACE: SignedDuration = SignedDuration::from_mins(3);
/// For the kinds without a deadline of their own. It is the default of a Deployment.
const ROLLOUT_DEADLINE: SignedDuration = SignedDuration::from_mins(10);
/// The times of objects have whole seconds.
const ROUNDING: SignedDuration = SignedDuration::from_secs(1);
/// The pods that one command deletes.
const DELETED_MAX: usize = 10;

pub(super) struct FailingWorkload {
    pub(super) workload: Workload,
    /// `None` if it has a ready pod, or has never had one.
    down_since: Option<Timestamp>,
    /// The pods that are not ready. The first one says the most.
    pub(super) unready: Vec<WorkloadPod>,
    /// Why it cannot create a pod, if that is all that fails.
    refusal: Option<String>,
    symptom: Symptom,
    /// When the failing pod was created, or its creation was first refused.
    attempted: Option<Timestamp>,
}

impl FailingWorkload {
    /// `warning` is the last refusal of one of its pods. It may be outdated.
    pub(super) fn new(
        workload: Workload,
        down_since: Option<Timestamp>,
        mut pods: Vec<WorkloadPod>,
        warning: Option<&WarningEvent>,
    ) -> Self {
        // A replacement that cannot start says more than the pod that it replaces.
        pods.sort_by_key(|pod| {
            (
                pod.metadata.deleting(),
                Reverse(pod.metadata.creation_timestamp),
                pod.is_ready,
            )
        });

        let lacks_pod =
            Some(pods.len() as u64) < workload.object.spec["replicas"].as_u64() || pods.is_empty();

        // The pod of a lost node counts as ready for a while. In a rollout, an older pod fails for a reason of its own.
        let is_newest_ready = pods.first().is_some_and(|pod| pod.is_ready && !pod.has_lost_node);
        pods.retain(|pod| !pod.is_ready || pod.has_lost_node);

        if is_newest_ready && !workload.is_down() && !workload.has_missed_deadline() {
            pods.retain(|pod| workload.has_abandoned(pod));
        }

        let of_replicas = condition(&workload.object.status, "ReplicaFailure");
        let first = pods.first().filter(|pod| !pod.metadata.deleting());

        let refusal = match (first, said(of_replicas), warning) {
            (None, Some(message), _) => Some(message),
            (None, None, Some(warning)) if lacks_pod => Some(warning.message.as_str()),
            _ => None,
        };

        let (symptom, attempted) = match (first, refusal) {
            (Some(pod), _) => (pod.symptom.clone(), pod.metadata.creation_timestamp),
            (None, Some(refusal)) => (
                Symptom::new(SymptomKind::Refused, refusal),
                time(&of_replicas["lastTransitionTime"]).or(down_since),
            ),
            (None, None) => (Symptom::new(SymptomKind::Starting, ""), down_since),
        };

        Self {
            refusal: refusal.map(quoted),
            workload,
            down_since,
            unready: pods,
            symptom,
            attempted,
        }
    }

    pub(super) fn has_lost_node(&self) -> bool {
        self.unready.iter().any(|pod| pod.has_lost_node)
    }

    /// Whether it has failed for long enough to be reported at all.
    pub(super) fn has_outlasted_start(&self, now: Timestamp) -> bool {
        match self.down_since {
            _ if self.workload.has_missed_deadline() => true,
            Some(since) => self.has_lost_node() || has_lasted(Some(since), SHORT_GRACE, now),
            None => {
                let has_attempt = !self.unready.is_empty() || self.refusal.is_some();
                has_attempt && !self.has_lost_node() && has_lasted(self.attempted, GRACE, now)
            }
        }
    }

    pub(super) fn failure(&self) -> WorkloadFailure {
        let first = self.unready.first();
        let changed = first.and_then(|pod| pod.changed).or(self.attempted);

        WorkloadFailure {
            key: self.workload.key(),
            symptom: self.symptom.clone(),
            down_since: self.down_since,
            observed: changed
                .and_then(|time| time.checked_add(ROUNDING).ok())
                .max(self.down_since)
                .unwrap_or_else(|| {
                    self.workload
                        .object
                        .metadata
                        .creation_timestamp
                        .unwrap_or_default()
                }),
            claims: first.map(|pod| pod.claims.clone()).unwrap_or_default(),
        }
    }

    pub(super) fn finding(&self, found: FoundChanges, now: Timestamp) -> Option<HealthFinding> {
        let name = self.name(found.suspect, now)?;
        let about = self.workload.about();
        let first = self.unready.first();

        let mut why = match (&self.refusal, first) {
            (Some(refusal), _) => format!("it cannot create a pod: {refusal}"),
            (None, Some(pod)) => pod.why.clone(),
            (None, None) if self.workload.is_down() => "it has no pods".to_owned(),
            (None, None) => "its new pods have not become available".to_owned(),
        };

        let abandoned = first.filter(|pod| self.workload.has_abandoned(pod) && !pod.has_lost_node);

        if let Some(pod) = abandoned {
            why += &format!(
                "; pod {} keeps an earlier template until it is deleted",
                pod.metadata.name
            );
        }

        // What is left of advice whose first command has been run.
        let is_stale = found.repaired.is_some() && found.repaired >= self.attempted && self.is_failing(now);
        let deletion = if abandoned.is_some() || is_stale {
            self.deletion()
        } else {
            None
        };

        let is_settled = |suspect: &SuspectedChange| {
            let is_replaced = abandoned.is_some() && suspect.is_overwritten;
            is_replaced || (deletion.is_some() && found.repaired.is_some() && suspect.fit < Fit::Named)
        };

        let suspect = found
            .suspect
            .filter(|suspect| self.is_failing(now) && !is_settled(suspect));
        let mut changes = found.changes;

        if let Some((suspect, change)) = suspect.zip(changes.first_mut()) {
            change.repair = self.repair(suspect.effect, change.undo.as_deref());
        }

        let fix = match (deletion, first) {
            (Some(deletion), _) => deletion.into(),
            (None, Some(pod)) if self.refusal.is_none() => pod.fix.clone(),
            (None, _) => about.describe(),
        };

        let state = match self.down_since {
            Some(since) => format!("has had no ready pod for {}: {why}", age(since, now)),
            None if self.workload.has_missed_deadline() => {
                format!("has missed the deadline of its rollout: {why}")
            }
            None => format!("cannot finish its rollout: {why}"),
        };

        Some(HealthFinding {
            changes,
            ..about.finding(name, state, fix)
        })
    }

    fn name(&self, suspect: Option<SuspectedChange>, now: Timestamp) -> Option<FindingName> {
        let fit = suspect.map(|suspect| suspect.fit);

        let is_certain = match self.symptom.kind {
            SymptomKind::Starting => false,
            SymptomKind::ImagePull | SymptomKind::Setup => true,
            SymptomKind::Unready => fit == Some(Fit::Named),
            _ => fit.is_some() || self.unready.iter().any(|pod| self.workload.has_abandoned(pod)),
        };

        let is_late = self.workload.has_missed_deadline();

        let Some(since) = self.down_since else {
            let has_own_deadline = self.workload.kind.name == DEPLOYMENT;
            let is_overdue = !has_own_deadline && has_lasted(self.attempted, ROLLOUT_DEADLINE, now);

            return (is_late || is_certain || is_overdue).then_some(FindingName::RolloutStalled);
        };

        let grace = if is_certain { GRACE } else { DOWN_GRACE };

        // The lost node is reported in any case, and should be so together with what it has taken down.
        Some(
            match is_late || self.has_lost_node() || has_lasted(Some(since), grace, now) {
                true => FindingName::WorkloadDown,
                false => FindingName::WorkloadNotReady,
            },
        )
    }

    /// Whether the pod has failed, and is not only starting.
    fn is_failing(&self, now: Timestamp) -> bool {
        match self.symptom.kind {
            SymptomKind::Starting => false,
            SymptomKind::Unready => {
                self.workload.has_missed_deadline() || has_lasted(self.attempted, GRACE, now)
            }
            _ => true,
        }
    }

    /// The commands that undo a change, and make the pods notice that at once.
    fn repair(&self, effect: ChangeEffect, undo: Option<&str>) -> Option<String> {
        let metadata = &self.workload.object.metadata;
        let object = command_line!(
            "{}/{} -n {}",
            self.workload.kind.name,
            metadata.name,
            metadata.namespace
        );

        let restart = match effect {
            ChangeEffect::Push => {
                let push = command_line!("kontiki image push -n {} IMAGE", metadata.namespace);
                return Some(format!(
                    "push the earlier image again, and delete the pods that are not ready: {push}"
                ));
            }
            ChangeEffect::Rollout if !self.workload.keeps_broken_pods() => None,
            ChangeEffect::AtOnce if self.symptom.kind == SymptomKind::Unready => None,
            // A controller retries a refused pod only after minutes.
            ChangeEffect::AtStart if self.refusal.is_some() => {
                Some(command_line!("kubectl rollout restart {}", object))
            }
            _ => self.deletion(),
        };

        let undo = undo?;
        Some(restart.map_or(undo.to_owned(), |restart| format!("{undo} && {restart}")))
    }

    /// A controller may have replaced the pods by the time of the command.
    fn deletion(&self) -> Option<CommandLine> {
        let names: Vec<_> = self
            .unready
            .iter()
            .filter(|pod| !pod.metadata.deleting() && !pod.has_lost_node)
            .map(|pod| word(&pod.metadata.name))
            .take(DELETED_MAX)
            .collect();

        (!names.is_empty()).then(|| {
            command_line!(
                "kubectl delete pod -n {} {} --ignore-not-found",
                self.workload.namespace(),
                CommandLine::of_words(names)
            )
        })
    }
}
