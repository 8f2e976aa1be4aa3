//! Says in words what a change of a pod, a Job, a node or an Event shows. Pure.
//!
//! Each function compares two versions and remembers nothing, so a new leader continues where the last one has stopped.

use super::record::{EvidenceClass, EvidenceContent, EvidenceType};
use api_objects::tree::{at, int_at, list_at, str_at};
use jiff::Timestamp;
use schema::Tree;

/// Characters of a message that a record quotes.
const MESSAGE_CHARS_MAX: usize = 400;
/// Characters of a reason. Its length in a status is not validated.
const REASON_CHARS_MAX: usize = 128;
/// An Event that repeats is recorded again when its count has doubled, and once in this time.
const REPETITION_SECONDS: i64 = 600;

/// The reasons for which a container waits until its pod, its image or its configuration is repaired.
const CANNOT_START: [&str; 7] = [
    "ErrImagePull",
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
    "CreateContainerError",
    "RunContainerError",
];

/// What a change has shown.
pub(crate) type StoryLine = (EvidenceClass, EvidenceContent);

/// The revision and the time of a change.
#[derive(Clone, Copy)]
pub(crate) struct ChangeMoment {
    pub(crate) revision: u64,
    pub(crate) time: Timestamp,
}

/// The end of one run of a container.
pub(crate) struct ContainerExit<'a> {
    pub(crate) container: &'a str,
    /// The runtime's id of the run, or else its number.
    pub(crate) run: String,
    pub(crate) exit_code: i64,
    pub(crate) reason: &'a str,
    pub(crate) message: &'a str,
    pub(crate) finished_at: Option<Timestamp>,
    pub(crate) has_restarted: bool,
}

pub(crate) fn of_pod(old: &Tree, new: &Tree, moment: ChangeMoment) -> Vec<StoryLine> {
    let mut lines = Vec::new();
    let earlier = exits(old);
    let is_ending = at(new, "metadata.deletionTimestamp").is_some() || is_true(new, "DisruptionTarget");

    for exit in exits(new) {
        let is_same = |known: &&ContainerExit<'_>| known.container == exit.container && known.run == exit.run;

        let class = match earlier.iter().find(is_same) {
            None if is_ending && !exit.is_out_of_memory() => continue,
            None => EvidenceClass::Failure,
            Some(known) if exit.has_restarted && !known.has_restarted => EvidenceClass::Note,
            Some(_) => continue,
        };

        lines.push((class, exit.described(new, moment)));
    }

    let was_blocked = blocked(old);

    for (container, waiting) in blocked(new) {
        if was_blocked.iter().all(|(known, _)| *known != container) {
            let mut content = explained(&format!("container {container} could not start"), waiting, moment);
            content.id = format!("{} {container}", content.id);
            content.container = Some(container.to_owned());
            lines.push((EvidenceClass::Failure, content));
        }
    }

    lines.extend(end_of_pod(old, new, moment));
    lines
}

pub(crate) fn of_job(old: &Tree, new: &Tree, moment: ChangeMoment) -> Option<StoryLine> {
    if is_true(old, "Failed") || !is_true(new, "Failed") {
        return None;
    }

    let content = explained("the Job failed", condition(new, "Failed")?, moment);
    Some((EvidenceClass::Failure, content))
}

pub(crate) fn of_node(old: &Tree, new: &Tree, moment: ChangeMoment) -> Option<StoryLine> {
    if !is_true(old, "Ready") || is_true(new, "Ready") {
        return None;
    }

    let content = explained("the node was not ready", condition(new, "Ready")?, moment);

    // A cordoned node is being maintained.
    if new["spec"]["unschedulable"] == true {
        Some(planned(content))
    } else {
        Some((EvidenceClass::Failure, content))
    }
}

/// `old` is absent for a new Event.
pub(crate) fn of_event(old: Option<&Tree>, new: &Tree, moment: ChangeMoment) -> Option<StoryLine> {
    let count_of = |event: &Tree| {
        let count = int_at(event, "series.count").or(int_at(event, "count"));
        count.unwrap_or(1).max(1)
    };

    let progress = |event: &Tree| {
        let last = time_at(event, "series.lastObservedTime").or(time_at(event, "lastTimestamp"));
        let period = last.map(|last| last.as_second() / REPETITION_SECONDS);
        (count_of(event).ilog2(), period)
    };

    if old.is_some_and(|old| progress(old) == progress(new)) {
        return None;
    }

    let reason = clipped(str_at(new, "reason"), REASON_CHARS_MAX);
    let message = clipped(str_at(new, "message"), MESSAGE_CHARS_MAX);

    let content = EvidenceContent {
        id: str_at(new, "metadata.uid").to_owned(),
        shown_as: EvidenceType::Warning,
        what: format!("warning {reason}: {message}"),
        reason,
        count: Some(count_of(new)),
        ..moment.content()
    };

    Some((EvidenceClass::Warning, content))
}

impl ChangeMoment {
    pub(crate) fn content(self) -> EvidenceContent {
        EvidenceContent {
            id: self.revision.to_string(),
            time: self.time,
            revision: self.revision,
            ..EvidenceContent::default()
        }
    }
}

impl ContainerExit<'_> {
    pub(crate) fn is_out_of_memory(&self) -> bool {
        self.reason == "OOMKilled"
    }

    pub(crate) fn described(&self, pod: &Tree, moment: ChangeMoment) -> EvidenceContent {
        let container = clipped(self.container, REASON_CHARS_MAX);
        let run = clipped(&self.run, REASON_CHARS_MAX);
        let mut what = format!("container {container} {}", self.outcome(pod));

        if self.has_restarted {
            what += ", and restarted";
        }

        if !self.message.trim().is_empty() {
            what = format!("{what}: {}", clipped(self.message, MESSAGE_CHARS_MAX));
        }

        EvidenceContent {
            id: format!("{} {container} {run}", str_at(pod, "metadata.uid")),
            // The clock of a node may be ahead.
            time: self.finished_at.map_or(moment.time, |time| time.min(moment.time)),
            reason: clipped(self.reason, REASON_CHARS_MAX),
            what,
            container: Some(container),
            exit_code: Some(self.exit_code),
            ..moment.content()
        }
    }

    fn outcome(&self, pod: &Tree) -> String {
        if self.is_out_of_memory() {
            return match memory_limit(pod, self.container) {
                Some(limit) => format!("was OOMKilled at its memory limit of {limit}"),
                None => "was OOMKilled, without a memory limit of its own".to_owned(),
            };
        }

        match self.exit_code {
            0 => "ended with exit code 0".to_owned(),
            // SIGKILL and SIGTERM.
            code @ (137 | 143) => format!("was killed (exit code {code})"),
            code => format!("failed with exit code {code}"),
        }
    }
}

/// The runs in a status that have failed, or that have ended although the container should keep running. The older one is first.
fn exits(pod: &Tree) -> Vec<ContainerExit<'_>> {
    let mut exits = Vec::new();

    for (status, is_init) in container_statuses(pod) {
        let restarts = int_at(status, "restartCount").unwrap_or(0);

        // The count of a waiting container does not include the start that it waits for.
        let has_restarted = at(status, "state.waiting").is_none();
        let last = ended_run(status, "lastState", restarts - i64::from(has_restarted));

        if let Some(last) = last
            && (last.exit_code != 0 || last.is_out_of_memory() || !is_init)
        {
            exits.push(ContainerExit {
                has_restarted,
                ..last
            });
        }

        let present = ended_run(status, "state", restarts);
        exits.extend(present.filter(|exit| exit.exit_code != 0 || exit.is_out_of_memory()));
    }

    exits
}

fn ended_run<'a>(status: &'a Tree, state: &str, number: i64) -> Option<ContainerExit<'a>> {
    let ended = at(&status[state], "terminated")?;

    let run = match str_at(ended, "containerID").split_once("://") {
        Some((_, id)) => id.to_owned(),
        None => number.to_string(),
    };

    Some(ContainerExit {
        container: str_at(status, "name"),
        run,
        exit_code: int_at(ended, "exitCode").unwrap_or(0),
        reason: str_at(ended, "reason"),
        message: str_at(ended, "message"),
        finished_at: time_at(ended, "finishedAt"),
        has_restarted: false,
    })
}

/// The containers that cannot start, with their state.
fn blocked(pod: &Tree) -> Vec<(&str, &Tree)> {
    let states =
        container_statuses(pod).map(|(status, _)| (str_at(status, "name"), &status["state"]["waiting"]));

    states
        .filter(|(_, waiting)| CANNOT_START.contains(&str_at(waiting, "reason")))
        .collect()
}

/// An eviction, a preemption, or another end that the node or the cluster has decided.
fn end_of_pod(old: &Tree, new: &Tree, moment: ChangeMoment) -> Option<StoryLine> {
    let has_failed =
        |pod: &Tree| pod["status"]["phase"] == "Failed" && !str_at(pod, "status.reason").is_empty();

    if has_failed(new) && !has_failed(old) {
        let status = &new["status"];

        return Some(match str_at(status, "reason") {
            "Terminated" | "NodeShutdown" => planned(explained("the pod was stopped", status, moment)),
            "Evicted" => (
                EvidenceClass::Failure,
                explained("the pod was evicted", status, moment),
            ),
            _ => (
                EvidenceClass::Failure,
                explained("the pod failed", status, moment),
            ),
        });
    }

    if is_true(old, "DisruptionTarget") || !is_true(new, "DisruptionTarget") {
        return None;
    }

    let disruption = condition(new, "DisruptionTarget")?;
    let content = explained("the pod was evicted", disruption, moment);

    match str_at(disruption, "reason") {
        // The node says why when it has stopped the pod.
        "TerminationByKubelet" => None,
        "EvictionByEvictionAPI" => Some(planned(content)),
        _ => Some((EvidenceClass::Failure, content)),
    }
}

/// A sentence with the `reason` and the `message` of a condition or a state.
fn explained(sentence: &str, cause: &Tree, moment: ChangeMoment) -> EvidenceContent {
    let reason = clipped(str_at(cause, "reason"), REASON_CHARS_MAX);
    let message = clipped(str_at(cause, "message"), MESSAGE_CHARS_MAX);
    let mut what = clipped(sentence, MESSAGE_CHARS_MAX);

    if !reason.is_empty() {
        what = format!("{what} ({reason})");
    }

    if !message.is_empty() {
        what = format!("{what}: {message}");
    }

    EvidenceContent {
        reason,
        what,
        ..moment.content()
    }
}

fn planned(mut content: EvidenceContent) -> StoryLine {
    content.shown_as = EvidenceType::Stopped;
    (EvidenceClass::Note, content)
}

/// Each status, and whether it is that of an init container.
fn container_statuses(pod: &Tree) -> impl Iterator<Item = (&Tree, bool)> {
    let init = list_at(pod, "status.initContainerStatuses").iter();
    let main = list_at(pod, "status.containerStatuses").iter();

    init.map(|status| (status, true))
        .chain(main.map(|status| (status, false)))
}

fn memory_limit<'a>(pod: &'a Tree, name: &str) -> Option<&'a str> {
    let init = list_at(pod, "spec.initContainers").iter();
    let mut containers = init.chain(list_at(pod, "spec.containers"));
    let container = containers.find(|container| container["name"] == name)?;
    container["resources"]["limits"]["memory"].as_str()
}

fn condition<'a>(object: &'a Tree, name: &str) -> Option<&'a Tree> {
    let conditions = list_at(object, "status.conditions");
    conditions.iter().find(|condition| condition["type"] == name)
}

/// Whether a condition of an object holds.
pub(crate) fn is_true(object: &Tree, name: &str) -> bool {
    condition(object, name).is_some_and(|condition| condition["status"] == "True")
}

pub(crate) fn time_at(tree: &Tree, path: &str) -> Option<Timestamp> {
    str_at(tree, path).parse().ok()
}

/// The beginning of a text, on one line.
fn clipped(text: &str, chars_max: usize) -> String {
    let mut letters = text.trim().chars();
    let start = letters.by_ref().take(chars_max);

    let mut line: String = start
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect();

    if letters.next().is_some() {
        line.push('…');
    }

    line
}

#[cfg(test)]
mod tests {
    use super::*;
    use json_tree::json;

    const MOMENT: ChangeMoment = ChangeMoment {
        revision: 1,
        time: Timestamp::UNIX_EPOCH,
    };

    fn pod(status: Tree) -> Tree {
        let container = json!({"name": "c", "resources": {"limits": {"memory": "64Mi"}}});
        json!({"metadata": {"uid": "u"}, "spec": {"containers": [container]}, "status": status})
    }

    fn container(restarts: u32, state: &Tree, last: &Tree) -> Tree {
        let status = json!({"name": "c", "restartCount": restarts, "state": state, "lastState": last});
        pod(json!({"containerStatuses": [status]}))
    }

    fn story(versions: &[Tree]) -> Vec<String> {
        let lines = versions
            .windows(2)
            .flat_map(|pair| of_pod(&pair[0], &pair[1], MOMENT));

        lines
            .map(|(class, content)| format!("{class:?}: {}", content.what))
            .collect()
    }

    #[test]
    fn each_run_of_a_crash_loop_is_one_failure() {
        let none = json!({});
        let running = json!({"running": {}});
        let waiting = json!({"waiting": {"reason": "CrashLoopBackOff"}});
        let killed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        let failed = json!({"terminated": {"exitCode": 7, "reason": "Error"}});
        let ended = json!({"terminated": {"exitCode": 0, "reason": "Completed"}});

        let versions = [
            container(0, &running, &none),
            container(0, &killed, &none),
            container(1, &running, &killed),
            container(1, &failed, &killed),
            container(1, &waiting, &failed),
            container(2, &running, &failed),
            container(3, &running, &ended),
        ];

        assert_eq!(
            story(&versions),
            [
                "Failure: container c was OOMKilled at its memory limit of 64Mi",
                "Note: container c was OOMKilled at its memory limit of 64Mi, and restarted",
                "Failure: container c failed with exit code 7",
                "Note: container c failed with exit code 7, and restarted",
                "Failure: container c ended with exit code 0, and restarted",
            ]
        );

        let mut deleted = container(0, &failed, &none);
        deleted["metadata"]["deletionTimestamp"] = json!("2027-01-01T00:00:00Z");

        for harmless in [container(0, &ended, &none), deleted] {
            assert!(story(&[versions[0].clone(), harmless]).is_empty());
        }
    }

    #[test]
    fn an_eviction_is_a_failure_unless_it_is_planned() {
        let disrupted = |reason: &str| {
            pod(json!({"conditions": [{"type": "DisruptionTarget", "status": "True", "reason": reason}]}))
        };

        let waiting = |reason: &str| container(0, &json!({"waiting": {"reason": reason}}), &json!({}));

        let versions = [
            pod(json!({})),
            disrupted("EvictionByEvictionAPI"),
            waiting("ErrImagePull"),
            waiting("ImagePullBackOff"),
            disrupted("TerminationByKubelet"),
            pod(json!({"phase": "Failed", "reason": "Evicted", "message": "low on\nmemory"})),
        ];

        assert_eq!(
            story(&versions),
            [
                "Note: the pod was evicted (EvictionByEvictionAPI)",
                "Failure: container c could not start (ErrImagePull)",
                "Failure: the pod was evicted (Evicted): low on memory",
            ]
        );
    }

    #[test]
    fn a_repeated_event_is_recorded_less_and_less_often() {
        let event = |count: i64| json!({"count": count, "lastTimestamp": "2027-01-01T00:00:00Z"});
        let is_recorded = |count: &i64| of_event(Some(&event(count - 1)), &event(*count), MOMENT).is_some();
        assert_eq!((2..20).filter(is_recorded).collect::<Vec<_>>(), [2, 4, 8, 16]);

        let later = json!({"count": 6, "lastTimestamp": "2027-01-01T00:10:00Z"});
        assert!(of_event(Some(&event(5)), &later, MOMENT).is_some());
    }
}
