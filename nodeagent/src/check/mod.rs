//! The pods that test the network: their specification, and what their status means. `kontiki check cluster` creates them
//! through the API. `kontiki install` asks the agent for one, because a worker node may not create pods.

pub(crate) mod socket;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use json_tree::{Value, json};
use serde::{Deserialize, Serialize};

use crate::pause::probe::IMAGE;

/// The port of an answering pod.
pub const PORT: u16 = 8080;
/// Name of the socket in the directory of the pods. The agent runs a pod for each connection, and sends its [`CheckPodState`] as
/// lines of JSON.
pub const SOCKET: &str = "check.sock";

/// The kind of connection or lookup that a step tests. Each kind relies on those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NetworkCheckKind {
    /// A connection to the address of a pod.
    Pod,
    /// A connection to a Service with one pod.
    Service,
    /// A connection to the Service `kubernetes`.
    Api,
    /// The lookup of the name of a Service.
    Name,
}

/// One connection or lookup that a client pod tries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkCheckStep {
    /// The kind of the step.
    pub kind: NetworkCheckKind,
    /// The node of the answering pod; empty if there is none.
    pub peer: String,
    /// An address with a port, or a name.
    pub target: String,
    /// The word of the answering pod, or the addresses of the name.
    pub expected: String,
}

/// The progress of a test pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CheckPodState {
    /// The node is not Ready, for this reason.
    NotReady(String),
    /// The pod does not run yet, for this reason if it is known.
    Starting(String),
    /// The program runs.
    Running,
    /// The node cannot run this pod, for a reason that says nothing about its health.
    Unchecked(String),
    /// The node has refused the pod, or the program has crashed.
    Broken(String),
    /// The program has ended, and these steps failed with these errors.
    Ended(Vec<(NetworkCheckStep, String)>),
}

impl CheckPodState {
    /// Reads the status of a pod that was given these steps.
    pub fn of(status: &Value, steps: &[NetworkCheckStep]) -> Self {
        let text = |value: &Value| value.as_str().unwrap_or_default().trim().to_owned();

        let explained = |part: &Value| {
            format!("{}: {}", text(&part["reason"]), text(&part["message"]))
                .trim_matches([':', ' '])
                .to_owned()
        };

        let state = &status["containerStatuses"][0]["state"];

        match (status["reason"].as_str(), state["waiting"]["reason"].as_str()) {
            (Some("OutOfpods"), _) => Self::Unchecked("it runs its highest number of pods".to_owned()),
            (Some(_), _) if status["phase"] == "Failed" => Self::Broken(explained(status)),
            (_, Some("ErrImageNeverPull")) => {
                Self::Unchecked("its agent may not use images without a registry".to_owned())
            }
            _ if state["terminated"].is_object() => {
                match failures(&text(&state["terminated"]["message"]), steps) {
                    Some(failures) => Self::Ended(failures),
                    None => Self::Broken(explained(&state["terminated"])),
                }
            }
            _ if state["running"].is_object() => Self::Running,
            (_, Some("ContainerCreating")) => Self::Starting(text(&state["waiting"]["message"])),
            _ => Self::Starting(explained(&state["waiting"])),
        }
    }

    /// Whether the state can no longer change.
    pub fn is_final(&self) -> bool {
        matches!(self, Self::Unchecked(_) | Self::Broken(_) | Self::Ended(_))
    }
}

/// `None` unless the whole report is understood.
fn failures(report: &str, steps: &[NetworkCheckStep]) -> Option<Vec<(NetworkCheckStep, String)>> {
    let failure = |line: &str| {
        let (index, error) = line.split_once(' ')?;
        Some((steps.get(index.parse::<usize>().ok()?)?.clone(), error.to_owned()))
    };

    report.strip_suffix("done")?.lines().map(failure).collect()
}

/// The steps that reach a Service, given as an object, and resolve its name. `peer` is the node of its answering pod, whose
/// word is the name of the Service; without one, it is the Service of the API.
pub fn steps_to(service: &Value, peer: Option<&str>) -> Vec<NetworkCheckStep> {
    let [name, namespace] =
        ["name", "namespace"].map(|key| service["metadata"][key].as_str().unwrap_or_default());

    let listed = service["spec"]["clusterIPs"].as_array().into_iter().flatten();

    let addresses: Vec<IpAddr> = listed
        .filter_map(|address| address.as_str()?.parse().ok())
        .collect();

    let port = service["spec"]["ports"][0]["port"]
        .as_u64()
        .and_then(|port| port.try_into().ok())
        .unwrap_or(PORT);

    let (kind, word) = if peer.is_some() {
        (NetworkCheckKind::Service, name)
    } else {
        (NetworkCheckKind::Api, "")
    };

    let step = |kind, target, expected| NetworkCheckStep {
        kind,
        peer: peer.unwrap_or_default().to_owned(),
        target,
        expected,
    };

    let connect = |address: &IpAddr| step(kind, SocketAddr::new(*address, port).to_string(), word.to_owned());

    let all = addresses
        .iter()
        .map(IpAddr::to_string)
        .collect::<Vec<_>>()
        .join(",");

    // The search domains of the pod complete the name.
    addresses
        .iter()
        .map(connect)
        .chain([step(
            NetworkCheckKind::Name,
            format!("{name}.{namespace}.svc"),
            all,
        )])
        .collect()
}

/// The specification of a pod that repeats each step until it succeeds, for `time` at most.
pub fn asking(steps: &[NetworkCheckStep], time: Duration) -> Value {
    let step = |step: &NetworkCheckStep| {
        let verb = if step.kind == NetworkCheckKind::Name {
            "resolve"
        } else {
            "connect"
        };

        format!("{verb}={}={}", step.target, step.expected)
    };

    let start = [
        "ask".to_owned(),
        "/dev/termination-log".to_owned(),
        time.as_secs().to_string(),
    ];

    specification(
        &start
            .into_iter()
            .chain(steps.iter().map(step))
            .collect::<Vec<_>>(),
    )
}

/// The specification of a pod that answers each connection with a word.
pub fn answering(word: &str) -> Value {
    specification(&["answer".to_owned(), PORT.to_string(), word.to_owned()])
}

/// Returns the specification of a test pod. It meets the Pod Security level `restricted`, tolerates all taints and requests
/// nothing.
fn specification(arguments: &[String]) -> Value {
    json!({
        "restartPolicy": "Never",
        "terminationGracePeriodSeconds": 0,
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        "tolerations": [{"operator": "Exists"}],
        "dnsConfig": {"options": [{"name": "timeout", "value": "1"}, {"name": "attempts", "value": "1"}]},
        "securityContext": {"runAsNonRoot": true, "runAsUser": 65535, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [{
            "name": "probe",
            "image": IMAGE,
            "imagePullPolicy": "Never",
            "args": arguments,
            "terminationMessagePolicy": "FallbackToLogsOnError",
            "securityContext": {
                "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
            },
        }],
    })
}

/// Returns why a node, given as an object, is not Ready; `None` if it is.
pub fn unready(node: &Value) -> Option<String> {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();

    let ready = conditions
        .find(|condition| condition["type"] == "Ready")
        .unwrap_or(&Value::Null);

    (ready["status"] != "True").then(|| ready["message"].as_str().unwrap_or("no status yet").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn steps() -> Vec<NetworkCheckStep> {
        let spec = json!({"clusterIPs": ["10.96.0.1", "fd00::1"], "ports": [{"port": 443}]});

        steps_to(
            &json!({"metadata": {"name": "kubernetes", "namespace": "default"}, "spec": spec}),
            None,
        )
    }

    #[test]
    fn a_service_is_tested_in_each_family() {
        assert_eq!(
            asking(&steps(), Duration::from_secs(5))["containers"][0]["args"]
                .as_array()
                .expect("a list")[2..],
            [
                "5",
                "connect=10.96.0.1:443=",
                "connect=[fd00::1]:443=",
                "resolve=kubernetes.default.svc=10.96.0.1,fd00::1"
            ]
        );
    }

    #[test]
    fn only_a_whole_report_counts() {
        let of =
            |state: Value| CheckPodState::of(&json!({"containerStatuses": [{"state": state}]}), &steps());

        let ended = |message: &str| of(json!({"terminated": {"reason": "Error", "message": message}}));
        assert_eq!(ended("done\n"), CheckPodState::Ended(Vec::new()));

        assert_eq!(
            ended("1 timed out\ndone\n"),
            CheckPodState::Ended(vec![(steps()[1].clone(), "timed out".into())])
        );

        assert_eq!(ended(""), CheckPodState::Broken("Error".into()));

        for message in ["1 timed out", "3 timed out\ndone", "ed out\ndone", "not done"] {
            assert_eq!(ended(message), CheckPodState::Broken(format!("Error: {message}")));
        }

        assert_eq!(of(Value::Null), CheckPodState::Starting(String::new()));
        let waiting = |reason: &str| of(json!({"waiting": {"reason": reason, "message": "why"}}));

        assert_eq!(
            waiting("ErrImageImport"),
            CheckPodState::Starting("ErrImageImport: why".into())
        );

        assert!(matches!(
            waiting("ErrImageNeverPull"),
            CheckPodState::Unchecked(_)
        ));

        let refused = |reason: &str| {
            CheckPodState::of(
                &json!({"phase": "Failed", "reason": reason, "message": "why"}),
                &[],
            )
        };

        assert_eq!(refused("Evicted"), CheckPodState::Broken("Evicted: why".into()));
        assert!(matches!(refused("OutOfpods"), CheckPodState::Unchecked(_)));
    }
}
