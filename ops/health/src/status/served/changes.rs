//! Finds the changes that came before the failure of a workload: its own, and those of the objects that its pods use.
//!
//! The change that fits the symptom best comes first. One with which pods have started and worked comes after the others, and
//! one that has been undone is left out.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `uses` | which objects the pods use |
//! | `edits`, `fields` | what has changed in one object |
//! | `fit` | how well that fits the symptom |
//! | `undo` | the wording, and the command |
//! | `keeper` | which program would take that command back |
//! | `breaking` | the simpler search for objects without pods |

mod breaking;
mod edits;
mod fields;
mod fit;
mod keeper;
mod undo;
mod uses;

use std::cmp::Reverse;
use std::io;
use std::ops::ControlFlow;

use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use raft_store::{ChangeKind, Key, Revision};
use values::command_line;
use values::shell::CommandLine;

use super::past::{BudgetedHistory, time_of};
use super::restarts::STABLE;
use super::sources::time;
use super::symptoms::Symptom;
use crate::status::finding::PrecedingChange;
pub(super) use breaking::breaking_change;
use edits::{EditLog, FailureTimes, JudgedEdit};
pub(super) use fit::Fit;
use fit::ObjectRole;
use uses::{UseSearch, UsedObjects};

/// The changes that a finding names.
const NAMED_MAX: usize = 3;
/// How long before a failure every change counts, and how long one with which no pod has started yet.
const SHORTLY: SignedDuration = SignedDuration::from_mins(15);
const DORMANT_MAX: SignedDuration = SignedDuration::from_hours(24);
/// The time in which probes with the default settings notice a change of the network.
const PROBING_MAX: SignedDuration = SignedDuration::from_mins(1);
/// The times of objects have whole seconds.
pub(super) const ROUNDING: SignedDuration = SignedDuration::from_secs(1);

/// A workload or a CronJob whose pods fail.
pub(super) struct WorkloadFailure {
    pub(super) key: Key,
    pub(super) symptom: Symptom,
    /// Since when it has had no ready pod; `None` if only its rollout fails.
    pub(super) down_since: Option<Timestamp>,
    /// When its newest pod began to fail. A later change did not come before that.
    pub(super) observed: Timestamp,
    /// The claims of that pod.
    pub(super) claims: Vec<String>,
    /// Set if its pods keep crashing. A shorter time with ready pods then proves nothing.
    pub(super) probation: Option<SignedDuration>,
}

#[derive(Default)]
pub(super) struct FoundChanges {
    /// The best fit first.
    pub(super) changes: Vec<PrecedingChange>,
    /// Set if the first one is worth undoing.
    pub(super) suspect: Option<SuspectedChange>,
    /// When a suspicious change was last undone.
    pub(super) repaired: Option<Timestamp>,
}

#[derive(Clone, Copy)]
pub(super) struct SuspectedChange {
    pub(super) fit: Fit,
    pub(super) effect: ChangeEffect,
    /// Whether the field has got another value since.
    pub(super) is_overwritten: bool,
    /// Whether running pods have stopped working right after it, without a rollout.
    pub(super) is_immediate: bool,
}

/// How an undo reaches the pods.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ChangeEffect {
    /// It changes the template.
    Rollout,
    /// A pod notices it when it starts.
    AtStart,
    /// It changes the network of running pods.
    AtOnce,
    /// Only a push can undo the change.
    Push,
}

/// Finds the last time in which all pods of a workload worked, from its versions, the newest first.
#[derive(Default)]
struct WorkingPeriod {
    /// The revision and the time with which it began. `None` while the next version belongs to it too.
    start: Option<(Revision, Timestamp)>,
    end: Option<Timestamp>,
    /// Whether it has lasted, or a user has ended it. Otherwise the search continues with an earlier one.
    is_proven: bool,
    probation: Option<SignedDuration>,
}

struct ChangeSearch<'a> {
    failure: &'a WorkloadFailure,
    times: FailureTimes,
    best: Vec<JudgedEdit>,
    repaired: Option<Timestamp>,
    /// When the template was last changed before the failure.
    rolled_out: Option<Timestamp>,
}

pub(super) fn find(history: &mut BudgetedHistory, failure: &WorkloadFailure) -> FoundChanges {
    let mut search = ChangeSearch {
        failure,
        times: FailureTimes {
            onset: failure.down_since.unwrap_or(failure.observed),
            proven: Revision::ZERO,
            worked_until: None,
        },
        best: Vec::new(),
        repaired: None,
        rolled_out: None,
    };

    if let Err(error) = search.run(history) {
        tracing::debug!(workload = %failure.key, %error, "the search for changes is incomplete");
    }

    search.result(history)
}

impl SuspectedChange {
    /// The advice for its change. `restart` makes the pods notice an undo.
    pub(super) fn repair(
        self,
        change: &PrecedingChange,
        namespace: &str,
        restart: Option<CommandLine>,
    ) -> Option<String> {
        if self.effect == ChangeEffect::Push {
            let push = command_line!("kontiki image push -n {} IMAGE", namespace);
            return Some(format!(
                "push the earlier image again, and delete the pods that are not ready: {push}"
            ));
        }

        let advice = undo::advice(change)?;

        Some(match restart {
            Some(restart) if change.undo.is_some() => format!("{advice} && {restart}"),
            _ => advice,
        })
    }
}

impl ChangeSearch<'_> {
    fn run(&mut self, history: &mut BudgetedHistory) -> io::Result<()> {
        let WorkloadFailure { key, symptom, .. } = self.failure;

        let Some(created) = history.now().entry(key).map(|entry| entry.created) else {
            return Ok(());
        };

        let workload = history.present(key)?;
        let period = self.read_workload(history, workload.clone())?;
        let horizon = history
            .revision_at(period.horizon(self.times.onset))?
            .max(created);

        let uses = UseSearch {
            namespace: &key.namespace,
            template: &pod_source(&workload)["template"],
            symptom,
            horizon,
            working: period.start.map_or(horizon, |(start, _)| start.max(horizon)),
        };

        let named = uses.named(&self.failure.claims);
        self.read_objects(history, &uses, &named)?;

        let of_admission = uses.of_admission(history.now());
        self.read_objects(history, &uses, &of_admission)?;

        let of_network = uses.of_network(history, &named)?;
        self.read_objects(history, &uses, &of_network)?;

        let of_images = uses.of_images(history)?;
        self.read_objects(history, &uses, &of_images)
    }

    fn read_workload(&mut self, history: &mut BudgetedHistory, workload: Value) -> io::Result<WorkingPeriod> {
        let key = &self.failure.key;
        let mut log = EditLog::new(ObjectRole::Workload, &key.resource, &key.name, workload);
        let onset = self.times.onset;

        let mut period = WorkingPeriod {
            probation: self.failure.probation,
            ..WorkingPeriod::default()
        };

        let walked = history.versions(key, &mut |record, older| {
            let time = time_of(record);

            if record.kind != ChangeKind::Updated || time < period.horizon(onset) {
                return ControlFlow::Break(());
            }

            let changes_template = log.changes("template", &older);

            if changes_template && time <= onset {
                self.rolled_out.get_or_insert(time);
            }

            let is_edited = changes_template || log.changes("replicas", &older);
            period.visit((record.revision, time), is_whole(&older), is_edited);
            log.visit(record, older)
        });

        if let Some(end) = period.end
            && (period.is_proven || period.start.is_none())
        {
            self.times.onset = self.failure.down_since.map_or(end, |since| since.max(end));
            self.times.worked_until = Some(end);
        }

        if let Some((start, _)) = period.start
            && period.is_proven
        {
            self.times.proven = start;
        }

        self.add(&log);
        walked.map(|()| period)
    }

    fn read_objects(
        &mut self,
        history: &mut BudgetedHistory,
        uses: &UseSearch<'_>,
        used: &UsedObjects,
    ) -> io::Result<()> {
        for (key, role) in used {
            if !uses.has_changed(history.now(), key) {
                continue;
            }

            let mut log = EditLog::new(role.clone(), &key.resource, &key.name, history.present(key)?);

            let walked = history.versions(key, &mut |record, older| {
                if record.revision <= uses.horizon {
                    return ControlFlow::Break(());
                }

                log.visit(record, older)
            });

            self.add(&log);
            walked?;
        }

        Ok(())
    }

    /// Keeps the best edits so far.
    fn add(&mut self, log: &EditLog) {
        let times = self.times;
        let observed = self.failure.observed;
        let (judged, repaired) = log.judge(&self.failure.symptom, times);

        let came_before = |one: &JudgedEdit| one.fit == Fit::Named || time_of(&one.edit.record) <= observed;
        self.best.extend(judged.into_iter().filter(came_before));
        self.repaired = self.repaired.max(repaired);

        self.best.sort_by_key(|JudgedEdit { edit, fit, .. }| {
            let is_unproven = edit.record.revision > times.proven;
            let is_early = time_of(&edit.record) <= times.onset;

            Reverse((
                *fit > Fit::Weak,
                is_unproven,
                *fit,
                is_early,
                edit.record.revision,
            ))
        });

        self.best.truncate(NAMED_MAX);
    }

    fn result(mut self, history: &BudgetedHistory) -> FoundChanges {
        // Changes that do not fit would only distract from one that does.
        if self.best.first().is_some_and(|first| first.fit > Fit::Weak) {
            self.best.retain(|judged| judged.fit > Fit::Weak);
        }

        let is_suspect = |first: &&JudgedEdit| {
            first.fit == Fit::Named
                || (first.fit > Fit::Weak && first.edit.record.revision > self.times.proven)
        };

        let probed_since = self.times.onset - PROBING_MAX;

        let suspect = self.best.first().filter(is_suspect).map(|first| {
            let effect = match first.role {
                ObjectRole::Workload => ChangeEffect::Rollout,
                ObjectRole::Image => ChangeEffect::Push,
                ObjectRole::CalledService | ObjectRole::Inbound | ObjectRole::Outbound => {
                    ChangeEffect::AtOnce
                }
                _ => ChangeEffect::AtStart,
            };

            let is_close = (probed_since..=self.times.onset).contains(&time_of(&first.edit.record));

            SuspectedChange {
                fit: first.fit,
                effect,
                is_overwritten: first.edit.is_overwritten,
                is_immediate: effect == ChangeEffect::AtOnce
                    && is_close
                    && self.rolled_out < Some(probed_since),
            }
        });

        let describe = |judged: &JudgedEdit| {
            let before = history.before(&judged.edit.first).ok()?;
            Some(undo::described(
                judged,
                &self.failure.key.namespace,
                before,
                history.now(),
            ))
        };

        FoundChanges {
            changes: self.best.iter().map_while(describe).collect(),
            suspect,
            repaired: self.repaired,
        }
    }
}

impl WorkingPeriod {
    /// Takes a change, whether all pods were ready and up to date before it, and whether it asks for other pods.
    fn visit(&mut self, (revision, time): (Revision, Timestamp), was_whole: bool, is_edited: bool) {
        let is_inside = self.end.is_some() && self.start.is_none();
        let is_ended_by_user = is_edited && self.probation.is_none();
        let stable = self.probation.unwrap_or(STABLE);

        match (is_inside, was_whole) {
            (true, true) => self.is_proven |= is_ended_by_user,
            (true, false) => {
                self.start = Some((revision, time));
                self.is_proven |= self.end.is_some_and(|end| end.duration_since(time) >= stable);
            }
            (false, true) if !self.is_proven => {
                self.start = None;
                self.end = Some(time);
                self.is_proven = is_ended_by_user;
            }
            (false, _) => {}
        }
    }

    /// The time before which no change counts.
    fn horizon(&self, onset: Timestamp) -> Timestamp {
        let earliest = onset - DORMANT_MAX;

        match (self.start, self.end) {
            (Some((_, start)), Some(end)) if self.is_proven => start.min(end - SHORTLY).max(earliest),
            _ => earliest,
        }
    }
}

/// The part of a workload or a CronJob that has the template of its pods.
fn pod_source(workload: &Value) -> &Value {
    let of_jobs = &workload["spec"]["jobTemplate"]["spec"];
    if of_jobs.is_null() {
        &workload["spec"]
    } else {
        of_jobs
    }
}

/// Whether all pods of a version of a workload are ready and have its template, or the last run of a CronJob has succeeded.
pub(super) fn is_whole(workload: &Value) -> bool {
    let status = &workload["status"];

    if let Some(success) = time(&status["lastSuccessfulTime"]) {
        return Some(success) >= time(&status["lastScheduleTime"]);
    }

    let (wanted, counts) = match workload["spec"]["replicas"].as_u64() {
        Some(replicas) => (replicas, ["replicas", "updatedReplicas", "readyReplicas"]),
        None => (
            status["desiredNumberScheduled"].as_u64().unwrap_or(0),
            ["currentNumberScheduled", "updatedNumberScheduled", "numberReady"],
        ),
    };

    wanted > 0 && counts.iter().all(|count| status[*count].as_u64() == Some(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_time_with_ready_pods_proves_nothing_unless_a_new_template_ends_it() {
        // The second of each change, the oldest first, and what it does.
        for (changes, expected) in [
            ("10 up, 100 down", Some((10, 100))),
            ("10 up, 15 down", None),
            ("10 up, 15 edit, 16 down", Some((10, 16))),
            (
                "10 up, 100 down, 105 up, 107 down, 130 up, 131 down",
                Some((10, 100)),
            ),
        ] {
            let mut period = WorkingPeriod::default();

            for change in changes.rsplit(", ") {
                let (second, verb) = change.split_once(' ').unwrap();
                let time = Timestamp::constant(second.parse().unwrap(), 0);
                period.visit((Revision::ZERO, time), verb != "up", verb == "edit");
            }

            let proven = period.is_proven.then(|| period.start.zip(period.end)).flatten();
            let seconds = proven.map(|((_, start), end)| (start.as_second(), end.as_second()));

            assert_eq!(seconds, expected, "{changes}");
        }
    }
}
