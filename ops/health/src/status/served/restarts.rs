//! Recognizes a container that keeps ending, also while it runs between two ends. Pure.
//!
//! Without a readiness probe, its pod is ready after each start. That is no recovery until it has outlived its previous run.

use jiff::{SignedDuration, Timestamp};
use json_tree::Value;
use netproxy::views::items;

use super::sources::{condition, has_lasted, time};

/// A pod that crashes can be ready for a shorter time after each start.
pub(super) const STABLE: SignedDuration = SignedDuration::from_secs(30);
/// It exceeds the time in which a liveness probe with the default settings ends a container.
pub(super) const PROBATION_MAX: SignedDuration = SignedDuration::from_secs(150);

pub(super) struct CrashLoop<'a> {
    /// The status of the container.
    pub(super) container: &'a Value,
    /// How long it has to run to count as recovered.
    pub(super) probation: SignedDuration,
}

impl<'a> CrashLoop<'a> {
    /// The first container in the status of a pod that has ended twice in a short time, and has not recovered.
    pub(super) fn of_pod(status: &'a Value, now: Timestamp) -> Option<Self> {
        let ready_since = time(&condition(status, "Ready")["lastTransitionTime"]);

        containers(status).find_map(|container| {
            let state = &container["state"];
            let is_running = state["running"].is_object();

            // An init container is ready once it has succeeded.
            if state["terminated"].is_object() && container["ready"] == true {
                return None;
            }

            // With the policy OnFailure, a success is the last end. Only one that follows another shows a loop.
            if state["terminated"]["exitCode"] == 0 && container["lastState"]["terminated"]["exitCode"] != 0 {
                return None;
            }

            let ends = container["restartCount"].as_u64()? + u64::from(!is_running);
            let probation = last_run(container)? + STABLE;
            let started = time(&state["running"]["startedAt"]).or(ready_since);
            let has_recovered = is_running && has_lasted(started, probation, now);

            (ends >= 2 && probation <= PROBATION_MAX && !has_recovered)
                .then_some(Self { container, probation })
        })
    }
}

/// The statuses of the containers in the status of a pod.
pub(super) fn containers(status: &Value) -> impl Iterator<Item = &Value> {
    items(&status["initContainerStatuses"])
        .iter()
        .chain(items(&status["containerStatuses"]))
}

/// How the last run of a container has ended.
pub(super) fn last_end(container: &Value) -> Option<&Value> {
    [&container["state"], &container["lastState"]]
        .into_iter()
        .map(|state| &state["terminated"])
        .find(|end| end.is_object())
}

fn last_run(container: &Value) -> Option<SignedDuration> {
    let end = last_end(container)?;

    // A container that could not be started has the start time zero.
    let started = time(&end["startedAt"]).filter(|started| *started > Timestamp::UNIX_EPOCH);

    Some(match started.zip(time(&end["finishedAt"])) {
        Some((started, finished)) => finished.duration_since(started).max(SignedDuration::ZERO),
        None => SignedDuration::ZERO,
    })
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_container_has_recovered_once_it_has_outlived_its_previous_run() {
        let at = |second: i64| Timestamp::constant(1000 + second, 0);

        // The seconds of the previous run and of the present one.
        for (restarts, previous, present, expected) in [
            (2, 5, Some(34), Some(35)),
            (2, 5, Some(35), None),
            (2, 60, Some(70), Some(90)),
            (1, 5, Some(1), None),
            (1, 5, None, Some(35)),
            (9, 600, None, None),
        ] {
            let state = match present {
                Some(_) => json!({"running": {"startedAt": at(0).to_string()}}),
                None => json!({"waiting": {"reason": "CrashLoopBackOff"}}),
            };

            let end = json!({"startedAt": at(-previous).to_string(), "finishedAt": at(0).to_string()});
            let container =
                json!({"restartCount": restarts, "state": state, "lastState": {"terminated": end}});
            let status = json!({"containerStatuses": [container]});

            let found = CrashLoop::of_pod(&status, at(present.unwrap_or(0)));
            assert_eq!(found.map(|found| found.probation.as_secs()), expected, "{status}");
        }
    }
}
