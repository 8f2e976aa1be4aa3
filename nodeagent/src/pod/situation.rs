//! Builds the inputs of a plan or a status from the descriptions in their tests.
//!
//! A description names the pod, its sandbox, and its containers in the runtime, newest last. The name of a container is one
//! letter, and its id is the name followed by the attempt:
//!
//! ```text
//! policy Always, init x, main a | sandbox ready | x0 exited with 0 9s ago, a0 running
//! ```

use jiff::{SignedDuration, Timestamp};
use json_tree::json;
use k8s_openapi::api::core::v1::Pod;

use super::worker_state::{FailedProbe, VolumeSetupState, WorkerState};
use crate::model::backoff::RetryBackoff;
use crate::model::observed::{ObservedContainer, ObservedSandbox, RuntimeContainerState, RuntimePod};

pub(super) fn now() -> Timestamp {
    Timestamp::UNIX_EPOCH + SignedDuration::from_hours(24)
}

pub(super) struct Situation {
    pub pod: Pod,
    pub observed: RuntimePod,
    pub worker_state: WorkerState,
}

pub(super) fn situation(text: &str, remembered: &str) -> Situation {
    let mut parts = text.split('|').map(str::trim);
    let pod = parts.next().expect("a pod");
    let sandbox = parts.next().expect("a sandbox");
    let containers = parts.next().unwrap_or_default();

    let with_startup_probe: Vec<&str> = remembered
        .split(", ")
        .filter_map(|word| word.strip_suffix(" has a startup probe"))
        .collect();

    let mut observed = RuntimePod {
        sandboxes: sandboxes(sandbox),
        containers: Vec::new(),
    };

    for (index, container) in containers.split(", ").filter(|part| !part.is_empty()).enumerate() {
        observed.containers.insert(0, container_of(container, index));
    }

    let outdated: Vec<&str> = remembered
        .split(", ")
        .filter_map(|word| word.strip_suffix(" has an old image"))
        .collect();

    for container in observed
        .containers
        .iter_mut()
        .filter(|other| outdated.contains(&other.id.as_str()))
    {
        container.spec_image = Some("box:1".into());
    }

    Situation {
        pod: pod_of(pod, &with_startup_probe),
        observed,
        worker_state: worker_state(remembered),
    }
}

pub(super) fn pod_of(text: &str, with_startup_probe: &[&str]) -> Pod {
    let mut parts = text.split(", ");
    let policy = parts
        .next()
        .and_then(|part| part.strip_prefix("policy "))
        .expect("a policy");
    let mut init = Vec::new();
    let mut main = Vec::new();
    let mut added = Vec::new();

    for part in parts {
        let (kind, name, resets) = match words(part)[..] {
            [kind, name] => (kind, name, false),
            [kind, name, "restarts", "all", "on", "42"] => (kind, name, true),
            _ => panic!("unknown container {part:?}"),
        };

        let mut container = json!({"name": name, "image": "box:2"});

        if resets {
            let codes = json!({"operator": "In", "values": [42]});
            container["restartPolicyRules"] = json!([{"action": "RestartAllContainers", "exitCodes": codes}]);
        }

        if with_startup_probe.contains(&name) {
            container["startupProbe"] = json!({});
        }

        match kind {
            "sidecar" => {
                container["restartPolicy"] = json!("Always");
                init.push(container);
            }
            "init" => init.push(container),
            "ephemeral" => added.push(container),
            "main" => main.push(container),
            other => panic!("unknown type of container {other}"),
        }
    }

    let spec = json!({"restartPolicy": policy, "initContainers": init, "containers": main, "ephemeralContainers": added});

    json_tree::from_value(json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}, "spec": spec}))
        .expect("a pod")
}

pub(super) fn sandboxes(text: &str) -> Vec<ObservedSandbox> {
    let sandbox = |ready| ObservedSandbox {
        id: "s".into(),
        attempt: 0,
        ready,
        created: Timestamp::UNIX_EPOCH,
        ips: vec!["10.0.0.1".into()],
    };

    match text {
        "no sandbox" => Vec::new(),
        "sandbox ready" => vec![sandbox(true)],
        "sandbox dead" => vec![sandbox(false)],
        other => panic!("unknown sandbox {other}"),
    }
}

fn container_of(text: &str, index: usize) -> ObservedContainer {
    let (text, sandbox) = match text.strip_suffix(" in an old sandbox") {
        Some(rest) => (rest, "gone"),
        None => (text, "s"),
    };

    let (id, state) = text.split_once(' ').expect("a state");
    let (name, attempt) = id.split_at(1);

    let (state, exit_code, age) = match words(state)[..] {
        ["created"] => (RuntimeContainerState::Created, 0, SignedDuration::ZERO),
        ["running"] => (RuntimeContainerState::Running, 0, SignedDuration::ZERO),
        ["unknown"] => (RuntimeContainerState::Unknown, 0, SignedDuration::ZERO),
        ["exited", "with", code, age, "ago"] => (
            RuntimeContainerState::Exited,
            code.parse().expect("a code"),
            seconds(age),
        ),
        _ => panic!("unknown state {state:?}"),
    };

    ObservedContainer {
        id: id.into(),
        name: name.into(),
        sandbox: sandbox.into(),
        attempt: attempt.parse().expect("a number"),
        state,
        created: Timestamp::UNIX_EPOCH + SignedDuration::from_secs(i64::try_from(index).expect("few")),
        started: Some(Timestamp::UNIX_EPOCH),
        finished: Some(now() - age),
        exit_code,
        reason: String::new(),
        message: String::new(),
        image: String::new(),
        spec_image: None,
        image_ref: String::new(),
        user: None,
        log_path: String::new(),
        has_recursive_mounts: false,
    }
}

fn worker_state(text: &str) -> WorkerState {
    let mut worker_state = WorkerState {
        volumes: VolumeSetupState::Ready { count: 0 },
        ..WorkerState::default()
    };

    for fact in text.split(", ").filter(|fact| !fact.is_empty()) {
        match words(fact)[..] {
            ["volumes", "not", "set", "up"] => worker_state.volumes = VolumeSetupState::Unknown,
            ["volumes", "outdated"] => worker_state.volumes = VolumeSetupState::Ready { count: 1 },
            ["torn", "down"] => worker_state.torn_down = true,
            [name, "backs", "off", "for", delay] => {
                let delay = seconds(delay);
                let backoff = RetryBackoff {
                    delay,
                    updated: now() - delay,
                };

                worker_state.restarts.insert(name.into(), backoff);
            }
            [id, "failed", "its", "liveness", "probe"] => {
                worker_state.unhealthy.insert(id.into(), FailedProbe::Liveness);
            }
            [id, "passed", "its", "startup", "probe"] => {
                worker_state.started.insert(id.into(), true);
            }
            [name, "is", "starting"] => {
                worker_state.starting.insert(name.into());
            }
            // These facts change the pod and the observed containers.
            [_, "has", "a", "startup", "probe"] | [_, "has", "an", "old", "image"] => {}
            _ => panic!("unknown fact {fact:?}"),
        }
    }

    worker_state
}

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

fn seconds(text: &str) -> SignedDuration {
    let number = text.strip_suffix('s').expect("a unit");
    SignedDuration::from_secs(number.parse().expect("a number"))
}
