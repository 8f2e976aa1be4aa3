//! Table columns and cells of pods, computed as upstream does for kubectl.
//!
//! Upstream: `pkg/printers/internalversion`.

use api_objects::pod_resources::quantities::is_sidecar;
use jiff::Timestamp;
use json_tree::{Value, json};

use super::conditions::is_true;
use crate::columns::{self, TableColumn, or_none};
use crate::tree::{at, bool_at, by_text, int_at, list_at, str_at};

pub(super) const COLUMNS: &[TableColumn] = &[
    TableColumn::NAME,
    TableColumn::text("Ready", "Number of ready containers and of all containers."),
    TableColumn::text("Status", "Phase of the pod, or the reason why it is not running."),
    TableColumn::text(
        "Restarts",
        "Number of container restarts and the time of the last one.",
    ),
    TableColumn::AGE,
    TableColumn::text("IP", "Address of the pod.").wide(),
    TableColumn::text("Node", "Node the pod runs on.").wide(),
    TableColumn::text("Nominated Node", "Node on which pods are preempted for the pod.").wide(),
    TableColumn::text(
        "Readiness Gates",
        "Number of fulfilled readiness gates and of all readiness gates.",
    )
    .wide(),
];

pub(super) fn row(pod: &Value, now: Timestamp) -> Vec<Value> {
    let summary = summarize(pod);

    let ip = list_at(pod, "status.podIPs")
        .first()
        .map_or("", |entry| str_at(entry, "ip"));

    vec![
        columns::name(pod),
        json!(format!("{}/{}", summary.ready, summary.total)),
        json!(summary.reason),
        json!(summary.restarts.text(now)),
        columns::age(pod, now),
        json!(or_none(ip)),
        json!(or_none(str_at(pod, "spec.nodeName"))),
        json!(or_none(str_at(pod, "status.nominatedNodeName"))),
        json!(readiness_gates(pod)),
    ]
}

/// The row's condition `Completed`, for pods that have succeeded or failed.
pub(super) fn conditions(pod: &Value) -> Vec<Value> {
    let (reason, message) = match str_at(pod, "status.phase") {
        "Succeeded" => ("Succeeded", "The pod has completed successfully."),
        "Failed" => ("Failed", "The pod failed."),
        _ => return Vec::new(),
    };

    vec![json!({"type": "Completed", "status": "True", "reason": reason, "message": message})]
}

/// The values of the cells that are computed from the containers.
struct ContainerCells {
    ready: usize,
    total: usize,
    reason: String,
    restarts: Restarts,
}

/// The number of restarts and the time of the last one.
#[derive(Debug, Clone, Copy, Default)]
struct Restarts {
    count: i64,
    last: Option<Timestamp>,
}

impl Restarts {
    fn add(&mut self, status: &Value) {
        self.count += int_at(status, "restartCount").unwrap_or(0);

        let ended = str_at(status, "lastState.terminated.finishedAt")
            .parse::<Timestamp>()
            .ok();

        self.last = self.last.max(ended);
    }

    fn text(self, now: Timestamp) -> String {
        match self.last {
            Some(last) if self.count != 0 => {
                format!("{} ({} ago)", self.count, columns::since(&last.to_string(), now))
            }
            _ => self.count.to_string(),
        }
    }
}

fn summarize(pod: &Value) -> ContainerCells {
    let init = list_at(pod, "spec.initContainers");

    let mut summary = ContainerCells {
        ready: 0,
        total: list_at(pod, "spec.containers").len()
            + init.iter().filter(|container| is_sidecar(container)).count(),
        reason: first_reason(pod),
        restarts: Restarts::default(),
    };

    let mut of_sidecars = Restarts::default();
    let initializing = summarize_init(pod, &mut summary, &mut of_sidecars);

    if !initializing || is_true(pod, "Initialized") {
        summary.restarts = of_sidecars;
        summarize_main(pod, &mut summary);
    }

    if at(pod, "metadata.deletionTimestamp").is_some() {
        if str_at(pod, "status.reason") == "NodeLost" {
            summary.reason = "Unknown".to_owned();
        } else if !matches!(str_at(pod, "status.phase"), "Succeeded" | "Failed") {
            summary.reason = "Terminating".to_owned();
        }
    }

    summary
}

fn first_reason(pod: &Value) -> String {
    let gated = list_at(pod, "status.conditions").iter().any(|condition| {
        str_at(condition, "type") == "PodScheduled" && str_at(condition, "reason") == "SchedulingGated"
    });

    let reason = match str_at(pod, "status.reason") {
        _ if gated => "SchedulingGated",
        "" => str_at(pod, "status.phase"),
        reason => reason,
    };

    reason.to_owned()
}

/// Evaluates the init containers up to the first that has not finished. Returns whether there is one.
fn summarize_init(pod: &Value, summary: &mut ContainerCells, of_sidecars: &mut Restarts) -> bool {
    let specs = list_at(pod, "spec.initContainers");
    let sidecars = by_text(specs.iter().filter(|spec| is_sidecar(spec)), "name");

    for (index, status) in list_at(pod, "status.initContainerStatuses").iter().enumerate() {
        let sidecar = sidecars.contains_key(str_at(status, "name"));
        summary.restarts.add(status);

        if sidecar {
            of_sidecars.add(status);
        }

        let terminated = at(status, "state.terminated");

        if terminated.is_some_and(|terminated| int_at(terminated, "exitCode").unwrap_or(0) == 0) {
            continue;
        }

        if sidecar && bool_at(status, "started") == Some(true) {
            summary.ready += usize::from(bool_at(status, "ready") == Some(true));
            continue;
        }

        let waiting = str_at(status, "state.waiting.reason");

        summary.reason = match terminated {
            Some(terminated) => format!("Init:{}", end_of(terminated)),
            None if !matches!(waiting, "" | "PodInitializing") => format!("Init:{waiting}"),
            None => format!("Init:{index}/{}", specs.len()),
        };

        return true;
    }

    false
}

fn summarize_main(pod: &Value, summary: &mut ContainerCells) {
    let mut running = false;
    let mut failure = None;

    for status in list_at(pod, "status.containerStatuses").iter().rev() {
        summary.restarts.add(status);
        let waiting = str_at(status, "state.waiting.reason");

        if !waiting.is_empty() {
            summary.reason = waiting.to_owned();
        } else if let Some(terminated) = at(status, "state.terminated") {
            summary.reason = end_of(terminated);

            if int_at(terminated, "exitCode").unwrap_or(0) != 0 {
                failure = Some(summary.reason.clone());
            }
        } else if bool_at(status, "ready") == Some(true) && at(status, "state.running").is_some() {
            running = true;
            summary.ready += 1;
        }
    }

    if summary.reason != "Completed" {
        return;
    }

    if running && is_true(pod, "Ready") {
        summary.reason = "Running".to_owned();
    } else if let Some(failure) = failure {
        summary.reason = failure;
    } else if running {
        summary.reason = "NotReady".to_owned();
    }
}

/// The reason why a container terminated, or else its signal or exit code.
fn end_of(terminated: &Value) -> String {
    let signal = int_at(terminated, "signal").unwrap_or(0);

    match str_at(terminated, "reason") {
        "" if signal != 0 => format!("Signal:{signal}"),
        "" => format!("ExitCode:{}", int_at(terminated, "exitCode").unwrap_or(0)),
        reason => reason.to_owned(),
    }
}

fn readiness_gates(pod: &Value) -> String {
    let gates = list_at(pod, "spec.readinessGates");

    if gates.is_empty() {
        return "<none>".to_owned();
    }

    let conditions = by_text(list_at(pod, "status.conditions"), "type");

    let of_gates = gates
        .iter()
        .filter_map(|gate| conditions.get(str_at(gate, "conditionType")));

    let open = of_gates
        .filter(|condition| str_at(condition, "status") == "True")
        .count();

    format!("{open}/{}", gates.len())
}
