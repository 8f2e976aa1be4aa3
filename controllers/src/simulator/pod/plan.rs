//! Decides the next step of a pod on a simulated node, from the pod and its annotation.
//!
//! Upstream: `pkg/kubelet/status`.

use api_objects::tree::{at, int_at, list_at, same, str_at};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use values::time;

use super::containers::{self, ContainerPhase};
use crate::simulator::BEHAVIOUR;
use crate::simulator::views::Pod;

/// The exit code of a container that SIGTERM has ended.
const TERMINATED: i64 = 143;

const BEHAVIOURS: &str =
    "running, gated, unready, pending, crashing, failed, failed=CODE, succeeded and manual";

pub(super) struct SimulatedPodView<'a> {
    pub(super) pod: &'a Pod,
    /// The addresses of its node.
    pub(super) host: &'a [String],
    /// The addresses that it has or gets.
    pub(super) addresses: Option<&'a [String]>,
    /// Whether its node has been deleted.
    pub(super) is_orphan: bool,
    pub(super) now: Timestamp,
}

#[derive(Debug, PartialEq)]
pub(super) enum SimulatedPodAction {
    /// Nothing is to do before this time, or before a change.
    Wait(Option<Timestamp>),
    /// Merge these fields into the status.
    Report(Value),
    /// Delete the pod without a grace period.
    Delete,
}

/// Whether a pod is about to start, and lacks addresses for that.
pub(super) fn wants_addresses(pod: &Pod) -> bool {
    is_simulated(pod)
        && !pod.metadata.deleting()
        && pod.addresses().is_empty()
        && !matches!(course(pod), ContainerPhase::Waiting(_))
}

pub(super) fn plan(view: &SimulatedPodView<'_>) -> SimulatedPodAction {
    let pod = view.pod;

    if pod.metadata.deleting() || view.is_orphan {
        // The owner of a finalizer, such as a Job, waits for a final phase.
        if !pod.is_terminal() && !pod.metadata.finalizers.is_empty() {
            return SimulatedPodAction::Report(status(view, &ContainerPhase::Ended(TERMINATED)));
        }

        return if pod.is_removed {
            SimulatedPodAction::Wait(None)
        } else {
            SimulatedPodAction::Delete
        };
    }

    if !is_simulated(pod) {
        return SimulatedPodAction::Wait(None);
    }

    let deadline = deadline(pod);

    if deadline.is_some_and(|deadline| deadline <= view.now) {
        let mut status = status(view, &ContainerPhase::Ended(TERMINATED));
        status["reason"] = "DeadlineExceeded".into();
        status["message"] = "Pod was active on the node longer than the specified deadline".into();
        return SimulatedPodAction::Report(status);
    }

    let course = match view.addresses {
        None if wants_addresses(pod) => {
            ContainerPhase::Waiting("the node has no free address for the pod".to_owned())
        }
        _ => course(pod),
    };

    let status = status(view, &course);
    let mut fields = status.as_object().into_iter().flatten();
    let is_stored = fields.all(|(field, value)| same(Some(value), pod.status.get(field.as_str())));

    if is_stored {
        SimulatedPodAction::Wait(deadline)
    } else {
        SimulatedPodAction::Report(status)
    }
}

/// Whether the simulator writes the status of a pod.
fn is_simulated(pod: &Pod) -> bool {
    !pod.is_terminal() && !pod.is_taken_over && behaviour(pod) != "manual"
}

fn behaviour(pod: &Pod) -> &str {
    pod.metadata.annotations.get(BEHAVIOUR).map_or("", String::as_str)
}

fn course(pod: &Pod) -> ContainerPhase {
    let has_started = str_at(&pod.status, "phase") == "Running";
    let is_of_job = pod.metadata.controller().is_some_and(|owner| owner.kind == "Job");

    let held = |why: String| {
        if has_started {
            ContainerPhase::Unready
        } else {
            ContainerPhase::Waiting(why)
        }
    };

    // A controller replaces a pod that has ended at once, so the annotation in its template would create pods without end.
    let is_restarted = pod.metadata.controller().is_some()
        && pod.spec["restartPolicy"] == "Always"
        && list_at(&pod.status, "containerStatuses")
            .iter()
            .all(|one| at(one, "state.running").is_none());

    let ended = |code| {
        if is_restarted {
            ContainerPhase::Crashing
        } else {
            ContainerPhase::Ended(code)
        }
    };

    match behaviour(pod) {
        "" if is_of_job && has_started => ContainerPhase::Ended(0),
        "" | "running" | "gated" => ContainerPhase::Ready,
        "unready" => ContainerPhase::Unready,
        "pending" => held(format!("the annotation {BEHAVIOUR} keeps the pod from starting")),
        "crashing" => ContainerPhase::Crashing,
        "succeeded" => ended(0),
        "failed" => ended(1),
        other => match other
            .strip_prefix("failed=")
            .and_then(|code| code.parse::<u8>().ok())
        {
            Some(code @ 1..) => ended(code.into()),
            _ => held(format!(
                "the annotation {BEHAVIOUR} has the unknown value {other:?}; there are {BEHAVIOURS}"
            )),
        },
    }
}

fn deadline(pod: &Pod) -> Option<Timestamp> {
    let started: Timestamp = str_at(&pod.status, "startTime").parse().ok()?;

    started
        .checked_add(SignedDuration::from_secs(int_at(
            &pod.spec,
            "activeDeadlineSeconds",
        )?))
        .ok()
}

/// The fields of the status that a node writes.
fn status(view: &SimulatedPodView<'_>, course: &ContainerPhase) -> Value {
    let pod = view.pod;
    let now = time::format(view.now);
    let mut status = containers::statuses(pod, course, &now);

    status["phase"] = match course {
        ContainerPhase::Waiting(_) => "Pending",
        ContainerPhase::Ready | ContainerPhase::Unready | ContainerPhase::Crashing => "Running",
        ContainerPhase::Ended(0) => "Succeeded",
        ContainerPhase::Ended(_) => "Failed",
    }
    .into();

    status["startTime"] = at(&pod.status, "startTime")
        .cloned()
        .unwrap_or_else(|| now.as_str().into());

    status["observedGeneration"] = json!(pod.metadata.generation);

    for (field, addresses) in [
        ("hostIP", view.host),
        ("podIP", view.addresses.unwrap_or_default()),
    ] {
        if let Some(first) = addresses.first() {
            status[field] = first.as_str().into();
            status[format!("{field}s").as_str()] = addresses.iter().map(|ip| json!({"ip": ip})).collect();
        }
    }

    if let Some(resources) = at(&pod.spec, "resources") {
        status["resources"] = resources.clone();
        status["allocatedResources"] = resources["requests"].clone();
    }

    status["conditions"] = conditions(pod, course, &status, &now).into_iter().collect();
    status
}

/// All conditions. Those of other clients stay as they are.
fn conditions(pod: &Pod, course: &ContainerPhase, status: &Value, now: &str) -> Vec<Value> {
    let mut all = list_at(&pod.status, "conditions").to_vec();

    let gates: Vec<&str> = list_at(&pod.spec, "readinessGates")
        .iter()
        .map(|gate| str_at(gate, "conditionType"))
        .collect();

    for gate in gates
        .iter()
        .filter(|_| *course == ContainerPhase::Ready && behaviour(pod) != "gated")
    {
        if all.iter().all(|condition| condition["type"] != *gate) {
            all.push(json!({"type": gate, "status": "True", "lastTransitionTime": now}));
        }
    }

    let is_open = |gate: &&str| {
        all.iter()
            .any(|one| one["type"] == *gate && one["status"] == "True")
    };

    let is_ready = list_at(status, "containerStatuses")
        .iter()
        .all(|one| one["ready"].as_bool() == Some(true));

    let containers = match course {
        ContainerPhase::Ended(0) => Err("PodCompleted"),
        ContainerPhase::Ended(_) => Err("PodFailed"),
        _ if is_ready => Ok(()),
        _ => Err("ContainersNotReady"),
    };

    let ready = containers.and(if gates.iter().all(is_open) {
        Ok(())
    } else {
        Err("ReadinessGatesNotReady")
    });

    let is_waiting = matches!(course, ContainerPhase::Waiting(_));
    let has_sandbox = !is_waiting && !matches!(course, ContainerPhase::Ended(_));
    let is_initialized = !is_waiting || list_at(&pod.spec, "initContainers").is_empty();

    for (kind, verdict) in [
        (
            "PodReadyToStartContainers",
            if has_sandbox { Ok(()) } else { Err("") },
        ),
        (
            "Initialized",
            if is_initialized {
                Ok(())
            } else {
                Err("ContainersNotInitialized")
            },
        ),
        ("Ready", ready),
        ("ContainersReady", containers),
        ("PodScheduled", Ok(())),
    ] {
        let value = if verdict.is_ok() { "True" } else { "False" };

        let mut new = json!({
            "type": kind, "status": value, "lastTransitionTime": now, "observedGeneration": pod.metadata.generation,
        });

        if let Some(reason) = verdict.err().filter(|reason| !reason.is_empty()) {
            new["reason"] = reason.into();
        }

        match all.iter_mut().find(|old| old["type"] == kind) {
            Some(old) => {
                if old["status"] == value {
                    new["lastTransitionTime"] = old["lastTransitionTime"].take();
                }

                *old = new;
            }
            None => all.push(new),
        }
    }

    all
}
