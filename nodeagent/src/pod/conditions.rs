//! The conditions of a pod that the agent sets.
//!
//! Upstream: `pkg/kubelet/status`.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition, PodStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

use super::reset;
use crate::model::observed::RuntimePod;
use crate::model::spec;

/// Types of the conditions that the agent sets. Other clients own all other types, and the agent does not change
/// them.
pub const OWNED: [&str; 6] = [
    "PodReadyToStartContainers",
    "Initialized",
    "Ready",
    "ContainersReady",
    "PodScheduled",
    reset::CONDITION,
];

/// Facts about the pod that its statuses do not contain.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConditionInputs {
    /// A sandbox with a network exists.
    pub has_sandbox: bool,
    /// The containers are being removed, to start all of them again.
    pub resetting: bool,
}

/// The content of a condition without its times.
#[derive(Debug, Clone, PartialEq, Eq)]
struct ConditionState {
    kind: &'static str,
    status: bool,
    reason: &'static str,
    message: String,
}

impl ConditionState {
    fn yes(kind: &'static str) -> Self {
        ConditionState {
            kind,
            status: true,
            reason: "",
            message: String::new(),
        }
    }

    fn no(kind: &'static str, reason: &'static str, message: String) -> Self {
        ConditionState {
            kind,
            status: false,
            reason,
            message,
        }
    }
}

/// Returns all conditions that the agent owns, in upstream's order. Unchanged ones keep the transition time of `old`.
pub fn conditions(
    pod: &Pod,
    statuses: &[ContainerStatus],
    phase: &str,
    facts: ConditionInputs,
    old: &[PodCondition],
    now: Timestamp,
) -> Vec<PodCondition> {
    let sandbox = match facts.has_sandbox {
        true => ConditionState::yes("PodReadyToStartContainers"),
        false => ConditionState::no("PodReadyToStartContainers", "", String::new()),
    };

    let containers_ready = containers_ready(pod, statuses, phase);

    let verdicts = [
        sandbox,
        initialized(pod, statuses, phase),
        ready(pod, &containers_ready),
        containers_ready,
        ConditionState::yes("PodScheduled"),
    ];

    let resetting = reset::is_possible(pod).then(|| resetting(phase, facts.resetting));

    verdicts
        .into_iter()
        .chain(resetting)
        .map(|verdict| condition(pod, verdict, old, now))
        .collect()
}

/// Says why `PodReadyToStartContainers` is false, as Kubernetes 1.37 does.
pub fn explain_sandbox(status: &mut PodStatus, observed: &RuntimePod) {
    let ready = observed.sandboxes.iter().filter(|sandbox| sandbox.ready).count();

    let message = match observed.sandboxes.first() {
        None => "no pod sandbox exists",
        Some(_) if ready > 1 => "multiple pod sandboxes are ready and need to be reconciled",
        Some(newest) if !newest.ready => "pod sandbox is not ready",
        Some(_) => "pod sandbox has no IP address",
    };

    for condition in status.conditions.iter_mut().flatten() {
        if condition.type_ == "PodReadyToStartContainers" && condition.status == "False" {
            condition.reason = some("PodSandboxNotReady");
            condition.message = some(message);
        }
    }
}

fn resetting(phase: &str, resetting: bool) -> ConditionState {
    let no = |reason| ConditionState::no(reset::CONDITION, reason, String::new());

    match (phase, resetting) {
        ("Succeeded", _) => no("PodCompleted"),
        ("Failed", _) => no("PodFailed"),
        (_, false) => no(""),
        (_, true) => ConditionState {
            reason: "RestartAllContainersStarted",
            message: "container exited with restart policy rule".into(),
            ..ConditionState::yes(reset::CONDITION)
        },
    }
}

fn condition(pod: &Pod, verdict: ConditionState, old: &[PodCondition], now: Timestamp) -> PodCondition {
    assert!(
        OWNED.contains(&verdict.kind),
        "the agent sets only conditions that it owns"
    );

    let status = if verdict.status { "True" } else { "False" };
    let before = old.iter().find(|condition| condition.type_ == verdict.kind);

    let unchanged = before
        .filter(|before| before.status == status)
        .and_then(|before| before.last_transition_time.clone());

    PodCondition {
        type_: verdict.kind.to_owned(),
        status: status.to_owned(),
        reason: some(verdict.reason),
        message: some(&verdict.message),
        last_transition_time: Some(unchanged.unwrap_or(Time(now))),
        observed_generation: pod.metadata.generation,
        last_probe_time: None,
    }
}

fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

fn find<'a>(statuses: &'a [ContainerStatus], name: &str) -> Option<&'a ContainerStatus> {
    statuses.iter().find(|status| status.name == name)
}

fn initialized(pod: &Pod, statuses: &[ContainerStatus], phase: &str) -> ConditionState {
    const KIND: &str = "Initialized";
    let mut unknown = Vec::new();
    let mut incomplete = Vec::new();

    for container in spec::init_containers(pod) {
        match find(statuses, &container.name) {
            None => unknown.push(container.name.as_str()),
            Some(status) if spec::is_sidecar(container) && status.started == Some(true) => {}
            Some(status) if !spec::is_sidecar(container) && status.ready => {}
            Some(_) => incomplete.push(container.name.as_str()),
        }
    }

    if phase == "Succeeded" && unknown.is_empty() {
        return ConditionState {
            reason: "PodCompleted",
            ..ConditionState::yes(KIND)
        };
    }

    let any_main_started = spec::main_containers(pod)
        .iter()
        .filter_map(|container| find(statuses, &container.name))
        .any(has_started_once);

    match lacking(&unknown, "incomplete", &incomplete) {
        Some(message) if !any_main_started => ConditionState::no(KIND, "ContainersNotInitialized", message),
        _ => ConditionState::yes(KIND),
    }
}

fn has_started_once(status: &ContainerStatus) -> bool {
    let state = status.state.as_ref();

    status.started == Some(true)
        || state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
        || status
            .last_state
            .as_ref()
            .is_some_and(|state| state.terminated.is_some())
}

fn containers_ready(pod: &Pod, statuses: &[ContainerStatus], phase: &str) -> ConditionState {
    const KIND: &str = "ContainersReady";

    let sidecars = spec::init_containers(pod)
        .iter()
        .filter(|container| spec::is_sidecar(container));

    let mut unknown = Vec::new();
    let mut unready = Vec::new();

    for container in sidecars.chain(spec::main_containers(pod)) {
        match find(statuses, &container.name) {
            None => unknown.push(container.name.as_str()),
            Some(status) if status.ready => {}
            Some(_) => unready.push(container.name.as_str()),
        }
    }

    match phase {
        "Succeeded" if unknown.is_empty() => ConditionState::no(KIND, "PodCompleted", String::new()),
        "Failed" => ConditionState::no(KIND, "PodFailed", String::new()),
        _ => match lacking(&unknown, "unready", &unready) {
            Some(message) => ConditionState::no(KIND, "ContainersNotReady", message),
            None => ConditionState::yes(KIND),
        },
    }
}

fn lacking(unknown: &[&str], adjective: &str, names: &[&str]) -> Option<String> {
    let part = |adjective: &str, names: &[&str]| {
        (!names.is_empty()).then(|| format!("containers with {adjective} status: [{}]", names.join(" ")))
    };

    let parts: Vec<String> = [part("unknown", unknown), part(adjective, names)]
        .into_iter()
        .flatten()
        .collect();

    (!parts.is_empty()).then(|| parts.join(", "))
}

fn ready(pod: &Pod, containers_ready: &ConditionState) -> ConditionState {
    const KIND: &str = "Ready";

    if !containers_ready.status {
        return ConditionState {
            kind: KIND,
            ..containers_ready.clone()
        };
    }

    let present = pod
        .status
        .as_ref()
        .and_then(|status| status.conditions.as_deref())
        .unwrap_or_default();

    let gates = spec::spec(pod).readiness_gates.iter().flatten();

    let failures: Vec<String> = gates
        .filter_map(|gate| {
            let kind = &gate.condition_type;

            match present.iter().find(|condition| condition.type_ == *kind) {
                None => Some(format!(
                    "corresponding condition of pod readiness gate {kind:?} does not exist."
                )),
                Some(condition) if condition.status == "True" => None,
                Some(condition) => Some(format!(
                    "the status of pod readiness gate {kind:?} is not \"True\", but {}",
                    condition.status
                )),
            }
        })
        .collect();

    if failures.is_empty() {
        return ConditionState::yes(KIND);
    }

    ConditionState::no(KIND, "ReadinessGatesNotReady", failures.join(", "))
}
