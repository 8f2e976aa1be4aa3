//! Keeps Jobs, CronJobs and pods from repeating their work, or announces that they do.

use api_objects::tree::{at, bool_at, carry_over, int_at, list_at, remove, same_at, set, str_at};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use mvcc::Key;
use values::command_line;

use crate::state::{CRON_JOBS, JOBS, NODES, PODS, arguments, is_chosen};
use crate::{ObjectDraft, RestorationObstacle, RestorationPlanner, RestorationRequest, RestoreMode};

const TTL: &str = "spec.ttlSecondsAfterFinished";
const LAST_RUN: &str = "status.lastScheduleTime";
/// A Job that would be deleted within this time counts as expired: the user would hardly see it.
const TTL_MIN: SignedDuration = SignedDuration::from_mins(10);

/// Whether a Job or a pod has finished.
pub(crate) fn has_finished(object: &Value) -> bool {
    ending(object).is_some() || matches!(str_at(object, "status.phase"), "Succeeded" | "Failed")
}

/// Whether an object is a Job or a pod that has finished.
pub(crate) fn is_finished_run(resource: &str, object: &Value) -> bool {
    [JOBS, PODS].contains(&resource) && has_finished(object)
}

fn ending(job: &Value) -> Option<&Value> {
    let is_final = |condition: &&Value| {
        condition["status"] == "True" && matches!(str_at(condition, "type"), "Complete" | "Failed")
    };

    list_at(job, "status.conditions").iter().find(is_final)
}

fn time_at(object: &Value, path: &str) -> Option<Timestamp> {
    str_at(object, path).parse().ok()
}

impl RestorationPlanner<'_> {
    /// An object that comes back finished keeps its status. Controllers may delete it for that.
    pub(crate) fn check_run(&mut self, key: &Key, object: &mut Value) -> Result<(), RestorationObstacle> {
        let RestorationRequest { mode, now, time, .. } = self.request;

        if !matches!(mode, RestoreMode::Restore | RestoreMode::Undelete)
            || !is_finished_run(&key.resource, object)
        {
            return Ok(());
        }

        let node = Key::new(NODES, "", str_at(object, "spec.nodeName"));

        if !node.name.is_empty() && !now.has(&node) {
            let why = format!("it had finished on the node {}, which is gone", node.name);
            return Err(RestorationObstacle::new(why, "create it again if it has to run"));
        }

        let ended = ending(object).and_then(|condition| time_at(condition, "lastTransitionTime"));
        let ttl = int_at(object, TTL).map(SignedDuration::from_secs);

        if ended
            .zip(ttl)
            .is_none_or(|(ended, ttl)| ttl > time.duration_since(ended) + TTL_MIN)
        {
            return Ok(());
        }

        if !self.is_named(key) {
            return Err(RestorationObstacle::new(
                "it had finished, and its ttlSecondsAfterFinished would delete it again",
                "bring it back by its name to keep it",
            ));
        }

        remove(object, TTL);

        self.remark(
            key,
            "comes back without its ttlSecondsAfterFinished, which would delete it again",
        );

        Ok(())
    }

    pub(crate) fn limit_runs(&mut self, draft: &mut ObjectDraft<'_>, earlier: &Value) {
        match &*draft.key.resource {
            JOBS => self.limit_job(draft, earlier),
            CRON_JOBS => self.limit_cron_job(draft, earlier),
            PODS if !draft.is_continued => self.renew_pod(draft, earlier),
            _ => {}
        }
    }

    fn limit_job(
        &mut self,
        ObjectDraft {
            key,
            object,
            present,
            is_continued,
        }: &ObjectDraft<'_>,
        earlier: &Value,
    ) {
        let is_suspended = |job: &Value| bool_at(job, "spec.suspend") == Some(true);

        if let Some(present) = present.as_ref().filter(|_| *is_continued) {
            if has_finished(present) && at(object, TTL).is_some() && !same_at(object, present, TTL) {
                self.warn(
                    key,
                    "has finished, and its earlier ttlSecondsAfterFinished may delete it at once",
                );
            } else if is_suspended(present) && !is_suspended(object) && !has_finished(present) {
                self.warn(key, "is resumed, and starts its pods");
            }
        } else if !has_finished(earlier) {
            if is_suspended(object) {
                self.warn(key, "runs again when it is resumed");
                return;
            }

            let step = command_line!("kubectl delete {}", arguments(key));

            self.warn(
                key,
                format!("runs again, because it had not finished then; to stop it: {step}"),
            );
        }
    }

    /// The controller starts the last run that was due since `lastScheduleTime`, or since the creation.
    fn limit_cron_job(&mut self, draft: &mut ObjectDraft<'_>, earlier: &Value) {
        let RestorationRequest { mode, time, .. } = self.request;
        let key = draft.key;

        if mode == RestoreMode::Undelete {
            return;
        }

        let Some(since) = missed_since(&draft.object, time) else {
            return;
        };

        let is_suspended = |cron_job: &Value| bool_at(cron_job, "spec.suspend") == Some(true);

        match draft.present.as_ref().filter(|_| draft.is_continued) {
            Some(present) => {
                let is_held = is_suspended(present) || missed_since(present, time).is_none();

                if is_held && !is_suspended(earlier) {
                    self.warn(
                        key,
                        "starts a Job at once, for the last time that its earlier schedule has missed",
                    );
                }
            }
            None => {
                set(&mut draft.object, LAST_RUN, format!("{time:.0}"));

                self.warn(
                    key,
                    format!("skips the runs that were due since {since}, because they may have been done"),
                );
            }
        }
    }

    /// A pod that has not finished begins anew. Its address may belong to another pod now, and its node may be full or gone.
    fn renew_pod(&mut self, ObjectDraft { key, object, .. }: &mut ObjectDraft<'_>, earlier: &Value) {
        let RestorationRequest { mode, now, .. } = self.request;

        if mode != RestoreMode::Restore {
            // Admission sets these from the present classes, and refuses other values.
            for path in [
                "spec.priority",
                "spec.preemptionPolicy",
                "spec.overhead",
                "spec.ephemeralContainers",
            ] {
                remove(object, path);
            }
        }

        if has_finished(earlier) {
            return;
        }

        remove(object, "spec.ephemeralContainers");
        let node = Key::new(NODES, "", str_at(earlier, "spec.nodeName"));
        let is_pinned = !node.name.is_empty() && is_chosen(earlier, "nodeName");

        if !is_pinned || !now.has(&node) {
            remove(object, "spec.nodeName");
        }

        if is_pinned && !now.has(&node) {
            self.warn(
                key,
                format!("is scheduled anew, because the node {} is gone", node.name),
            );
        }

        if mode == RestoreMode::Restore {
            set(object, "status", json!({"phase": "Pending"}));
            carry_over(object, earlier, "status.qosClass");
        }

        if matches!(str_at(earlier, "spec.restartPolicy"), "Never" | "OnFailure") {
            self.warn(key, "runs again");
        }
    }
}

/// The time of the last run of a CronJob, if another one has become due since.
fn missed_since(cron_job: &Value, now: Timestamp) -> Option<Timestamp> {
    let since = time_at(cron_job, LAST_RUN).or_else(|| time_at(cron_job, "metadata.creationTimestamp"))?;
    let zone = cron::zone(cron_job["spec"]["timeZone"].as_str().unwrap_or("UTC")).ok()?;
    let schedule = cron::CronSchedule::parse(str_at(cron_job, "spec.schedule")).ok()?;

    schedule
        .next_after(since, &zone)
        .is_some_and(|due| due <= now)
        .then_some(since)
}
