//! Decides whether a workload is reported, under which name, and with which next step. Pure.
//!
//! A pod that is not ready may only be slow. A warning therefore comes early only if waiting cannot help, or if a change that
//! fits the symptom has come before it. A pod that is replaced, or ready between two crashes, prolongs a finding but begins none.

use jiff::{SignedDuration, Timestamp};
use values::command_line;
use values::shell::CommandLine;

use super::super::changes::{ChangeEffect, Fit, FoundChanges, ROUNDING, SuspectedChange, WorkloadFailure};
use super::super::outcome::{GRACE, SHORT_GRACE, age, quoted, word};
use super::super::pods::WorkloadPod;
use super::super::sources::WarningEvent;
use super::super::symptoms::{Symptom, SymptomKind};
use super::outage::{Outage, Outages};
use super::refusals::Refusals;
use super::witness::{FailureWitness, WorkloadPods, has_failed};
use super::workload::{DEPLOYMENT, PodReadiness, Workload};
use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;

/// Replacing the only pod takes less, also with the pull of an image. With the delay of the notification it stays below 5 minutes.
const DOWN_GRACE: SignedDuration = SignedDuration::from_mins(3);
/// The other pods still serve. It is the time of upstream's alerts for missing replicas.
const MISSING_GRACE: SignedDuration = SignedDuration::from_mins(15);
/// A quota counts a deleted pod until it has ended, which takes up to 30 seconds by default.
const REFUSAL_GRACE: SignedDuration = SignedDuration::from_secs(45);
/// The pods that one command deletes.
const DELETED_MAX: usize = 10;
const WITHOUT_SURGE: &str = r#"{"spec":{"strategy":{"rollingUpdate":{"maxSurge":0,"maxUnavailable":1}}}}"#;

pub(super) struct FailingWorkload {
    pub(super) workload: Workload,
    outages: Outages,
    /// The pods that are not ready, or keep crashing.
    pub(super) unready: Vec<WorkloadPod>,
    /// `None` if no pod fails, or the refusal says more.
    witness: Option<FailureWitness>,
    /// Why it cannot create a pod, if that is all that fails.
    refusal: Option<String>,
    /// Whether a rollout advances in spite of the refusal, as its old pods end.
    is_advancing: bool,
    symptom: Symptom,
    /// The time in which its pods have failed, or have been refused.
    failure: Option<Outage>,
    probation: Option<SignedDuration>,
}

impl FailingWorkload {
    /// `warning` is the last refusal of one of its pods. It may be outdated.
    pub(super) fn new(
        workload: Workload,
        mut outages: Outages,
        pods: WorkloadPods,
        refusals: Option<Refusals>,
        warning: Option<&WarningEvent>,
        now: Timestamp,
    ) -> Self {
        let probation = pods.probation();

        if probation.is_none() && !workload.is_down() {
            outages.of_all = None;
        }

        if probation.is_none() && workload.readiness() == PodReadiness::AllReady {
            outages.of_some = None;
        }

        let mut witness = pods.witness(&workload, now);
        let refused = refusal(&workload, &pods, refusals.as_ref(), warning);
        let has_failing_pod = witness
            .as_ref()
            .is_some_and(|one| !one.is_superseded && has_failed(&one.pod));
        let mut symptom = Symptom::new(SymptomKind::Starting, "");
        let mut failure = None;
        let mut refusal = None;

        if let Some((message, since)) = refused
            && !has_failing_pod
        {
            let since = since.or(outages.of_some.map(|shortage| shortage.since));
            symptom = Symptom::new(SymptomKind::Refused, message);
            failure = since.map(|since| Outage { since, until: now });
            refusal = Some(quoted(message));
            witness = None;
        } else if let Some(witness) = &witness {
            symptom = witness.pod.symptom.clone();
            failure = Some(witness.failure);
        }

        // Its pods have outlived their probation a moment before its status has.
        if failure.is_none() && refusal.is_none() && !workload.is_down() {
            outages.of_all = None;
        }

        let is_advancing = workload.is_rolling()
            && pods.wanted(&workload).any(|pod| pod.is_ready)
            && pods.present.iter().any(|pod| pod.metadata.deleting());

        let mut unready = pods.present;
        unready.retain(WorkloadPod::is_unwell);
        unready.sort_by_key(|pod| pod.metadata.deleting());

        Self {
            workload,
            outages,
            unready,
            witness,
            refusal,
            is_advancing,
            symptom,
            failure,
            probation,
        }
    }

    pub(super) fn has_lost_node(&self) -> bool {
        if self.workload.is_down() {
            return self.unready.iter().any(|pod| pod.has_lost_node);
        }

        self.pod().is_some_and(|pod| pod.has_lost_node)
    }

    /// Whether it has failed for long enough to be reported at all.
    pub(super) fn has_outlasted_start(&self) -> bool {
        let has_failed = !self.has_lost_node() && lasts(self.failure, GRACE);
        let is_down = self.workload.is_down() && self.has_lost_node();

        self.workload.has_missed_deadline()
            || has_failed
            || is_down
            || lasts(self.outages.of_all, SHORT_GRACE)
    }

    pub(super) fn failure(&self) -> WorkloadFailure {
        let down_since = self.outages.of_all.map(|outage| outage.since);
        let changed = self.pod().and_then(|pod| pod.changed).or(self.attempted());
        let observed = changed
            .and_then(|time| time.checked_add(ROUNDING).ok())
            .max(down_since);

        WorkloadFailure {
            key: self.workload.key(),
            symptom: self.symptom.clone(),
            down_since,
            observed: observed
                .or(self.workload.object.metadata.creation_timestamp)
                .unwrap_or_default(),
            claims: self.pod().map(|pod| pod.claims.clone()).unwrap_or_default(),
            probation: self.probation,
        }
    }

    pub(super) fn finding(&self, found: FoundChanges, now: Timestamp) -> Option<HealthFinding> {
        let is_superseded = self.witness.as_ref().is_some_and(|witness| witness.is_superseded);
        let is_past = is_superseded || self.pod().is_some_and(|pod| pod.is_ready);
        let is_repaired = found.repaired.is_some() && found.repaired >= self.attempted();

        if is_past && is_repaired && !self.workload.is_down() {
            return None;
        }

        let is_certain = self.is_certain(found.suspect) && !(is_past && is_repaired);
        let name = self.name(is_certain)?;

        // What is left of advice whose first command has been run.
        let has_run_since = self.pod().is_some_and(|pod| pod.last_run > found.repaired);
        let is_stale = is_repaired && !is_past && self.is_failing() && !has_run_since;
        let is_abandoned = self.abandoned().is_some();
        let deletion = if is_abandoned || is_stale {
            self.deletion()
        } else {
            None
        };

        let is_settled = |suspect: &SuspectedChange| {
            let is_replaced = (is_abandoned || is_superseded) && suspect.is_overwritten;
            let is_followed = (deletion.is_some() || is_past) && found.repaired.is_some();
            is_replaced || (is_followed && suspect.fit < Fit::Named)
        };

        let suspect = found
            .suspect
            .filter(|suspect| self.is_failing() && !is_settled(suspect));

        let mut changes = found.changes;

        if let Some((suspect, change)) = suspect.zip(changes.first_mut()) {
            change.repair = suspect.repair(change, self.workload.namespace(), self.restart(suspect.effect));
        }

        // The quota would have blocked any other change too.
        if self.symptom.is_of_quota() && suspect.is_none() {
            changes.clear();
        }

        let fix = deletion.map_or_else(|| self.next_step(), String::from);
        let state = format!("{}: {}", self.state(name, now), self.why());

        Some(HealthFinding {
            changes,
            ..self.workload.about().finding(name, state, fix)
        })
    }

    fn pod(&self) -> Option<&WorkloadPod> {
        self.witness.as_ref().map(|witness| &witness.pod)
    }

    /// The pod of a StatefulSet that keeps an earlier template.
    fn abandoned(&self) -> Option<&WorkloadPod> {
        let witness = self.witness.as_ref().filter(|witness| !witness.is_superseded)?;
        Some(&witness.pod).filter(|pod| self.workload.has_abandoned(pod) && !pod.has_lost_node)
    }

    /// When the failing pod was created, or its creation was first refused.
    fn attempted(&self) -> Option<Timestamp> {
        match self.pod() {
            Some(pod) => pod.metadata.creation_timestamp,
            None => self.failure.or(self.outages.of_all).map(|failure| failure.since),
        }
    }

    /// Whether the pod has failed, and is not only starting.
    fn is_failing(&self) -> bool {
        match self.symptom.kind {
            SymptomKind::Starting => false,
            SymptomKind::Unready => self.workload.has_missed_deadline() || lasts(self.failure, GRACE),
            _ => true,
        }
    }

    /// Whether waiting will not help.
    fn is_certain(&self, suspect: Option<SuspectedChange>) -> bool {
        match self.symptom.kind {
            SymptomKind::Starting => false,
            SymptomKind::ImagePull | SymptomKind::Setup => true,
            SymptomKind::Unready => {
                suspect.is_some_and(|suspect| suspect.fit == Fit::Named || suspect.is_immediate)
            }
            SymptomKind::Refused => {
                suspect.is_some() || (!self.is_advancing && lasts(self.failure, REFUSAL_GRACE))
            }
            _ => suspect.is_some() || self.unready.iter().any(|pod| self.workload.has_abandoned(pod)),
        }
    }

    fn name(&self, is_certain: bool) -> Option<FindingName> {
        let Outages { of_all, of_some } = self.outages;
        let is_late = self.workload.has_missed_deadline();
        let is_rolling = self.workload.is_rolling();
        let has_failed = !self.has_lost_node() && self.is_failing() && lasts(self.failure, GRACE);
        let is_overdue = !self.has_lost_node() && lasts(self.failure, self.workload.deadline().max(GRACE));

        let down_grace = if is_late {
            SHORT_GRACE
        } else if is_certain {
            GRACE
        } else {
            DOWN_GRACE
        };

        // The lost node is reported in any case, and should be so together with what it has taken down.
        if lasts(of_all, down_grace) || (self.has_lost_node() && of_all.is_some()) {
            Some(FindingName::WorkloadDown)
        } else if is_late || (is_rolling && (is_overdue || (has_failed && is_certain))) {
            Some(FindingName::RolloutStalled)
        } else if !is_rolling && has_failed && lasts(of_some, if is_certain { GRACE } else { MISSING_GRACE })
        {
            Some(FindingName::ReplicasMissing)
        } else {
            lasts(of_all, SHORT_GRACE).then_some(FindingName::WorkloadNotReady)
        }
    }

    fn state(&self, name: FindingName, now: Timestamp) -> String {
        let age = |outage: Option<Outage>| age(outage.map_or(now, |outage| outage.since), now);

        match name {
            FindingName::RolloutStalled if self.workload.has_missed_deadline() => {
                "has missed the deadline of its rollout".to_owned()
            }
            FindingName::RolloutStalled => "cannot finish its rollout".to_owned(),
            FindingName::ReplicasMissing => {
                format!("has lacked ready pods for {}", age(self.outages.of_some))
            }
            _ if self.probation.is_some() => {
                format!("has had no pod that stays ready for {}", age(self.outages.of_all))
            }
            _ => format!("has had no ready pod for {}", age(self.outages.of_all)),
        }
    }

    fn why(&self) -> String {
        match (&self.refusal, &self.witness) {
            (Some(refusal), _) if self.lacks_room_to_surge() => {
                format!("it cannot create a pod: {refusal}; raise the quota, or let it stop an old pod first")
            }
            (Some(refusal), _) => format!("it cannot create a pod: {refusal}"),
            (None, Some(witness)) if witness.is_superseded => {
                format!("{}; its replacement has only just been started", witness.pod.why)
            }
            (None, Some(FailureWitness { pod, .. })) if self.abandoned().is_some() => format!(
                "{}; pod {} keeps an earlier template until it is deleted",
                pod.why, pod.metadata.name
            ),
            (None, Some(witness)) => witness.pod.why.clone(),
            (None, None) if self.workload.is_down() => "it has no pods".to_owned(),
            (None, None) => "its new pods have not become available".to_owned(),
        }
    }

    /// The advice if no change is worth undoing.
    fn next_step(&self) -> String {
        let about = self.workload.about();

        match &self.witness {
            Some(witness) if witness.is_superseded => about.rollout_status(),
            Some(witness) => witness.pod.fix.clone(),
            None if self.lacks_room_to_surge() => {
                let patch = command_line!("kubectl patch {} -p {}", self.object(), WITHOUT_SURGE);
                command_line!("{} && kubectl rollout restart {}", patch, self.object()).into()
            }
            None if self.symptom.is_of_quota() => format!("{} describe resourcequota", about.kubectl_alone()),
            None => about.describe(),
        }
    }

    /// Whether a quota has room for the pods of a Deployment, but not for the further one of its rollout.
    fn lacks_room_to_surge(&self) -> bool {
        let rolling_update = &self.workload.object.spec["strategy"]["rollingUpdate"];
        let surges = rolling_update.is_object() && rolling_update["maxSurge"] != 0;

        self.workload.kind.name == DEPLOYMENT
            && self.workload.is_rolling()
            && self.workload.readiness() == PodReadiness::AllReady
            && self.symptom.is_of_quota()
            && surges
    }

    /// The command that makes the pods notice an undo at once.
    fn restart(&self, effect: ChangeEffect) -> Option<CommandLine> {
        match effect {
            ChangeEffect::Rollout if !self.workload.keeps_broken_pods() => None,
            ChangeEffect::AtOnce if self.symptom.kind == SymptomKind::Unready => None,
            // A controller retries a refused pod only after minutes.
            ChangeEffect::AtStart if self.refusal.is_some() => {
                Some(command_line!("kubectl rollout restart {}", self.object()))
            }
            _ => self.deletion(),
        }
    }

    /// The workload as the arguments of kubectl.
    fn object(&self) -> CommandLine {
        let metadata = &self.workload.object.metadata;
        command_line!(
            "{}/{} -n {}",
            self.workload.kind.name,
            metadata.name,
            metadata.namespace
        )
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

fn lasts(outage: Option<Outage>, grace: SignedDuration) -> bool {
    outage.is_some_and(|outage| outage.length() >= grace)
}

/// Why a workload cannot create a pod, and since when if it says so.
fn refusal<'a>(
    workload: &Workload,
    pods: &WorkloadPods,
    refusals: Option<&'a Refusals>,
    warning: Option<&'a WarningEvent>,
) -> Option<(&'a str, Option<Timestamp>)> {
    let is_starting = pods.wanted(workload).any(WorkloadPod::is_unwell);

    if let Some(Refusals { message, since }) = refusals {
        let waits_for_pod = is_starting && workload.is_rolling();
        return (!waits_for_pod).then_some((message, Some(*since)));
    }

    let wanted = workload.object.spec["replicas"].as_u64();
    let lacks_pod = Some(pods.present.len() as u64) < wanted || pods.present.is_empty();

    if !lacks_pod || pods.present.iter().any(WorkloadPod::is_unwell) {
        return None;
    }

    Some((&warning?.message, None))
}
