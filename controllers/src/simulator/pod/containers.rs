//! Computes the statuses of simulated containers. Pure.

use api_objects::tree::{at, int_at, list_at, same, str_at};
use json_tree::{Value, json};

use crate::simulator::views::Pod;

/// The beginning of the id of a simulated container.
const RUNTIME: &str = "simulated://";

/// What the main containers of a pod do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ContainerPhase {
    /// They have not started, for this reason.
    Waiting(String),
    Ready,
    Unready,
    Crashing,
    /// They have ended with this exit code.
    Ended(i64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ContainerRole {
    Init,
    Sidecar,
    Main,
    Ephemeral,
}

/// Whether the simulator has started the containers of a pod.
pub(super) fn has_run(pod: &Pod) -> bool {
    list_at(&pod.status, "containerStatuses").iter().any(is_simulated)
}

fn is_simulated(status: &Value) -> bool {
    str_at(status, "containerID").starts_with(RUNTIME)
}

/// An object with the three lists of statuses.
pub(super) fn statuses(pod: &Pod, course: &ContainerPhase, now: &str) -> Value {
    let mut all = json!({});

    for (specs, list, role) in [
        ("initContainers", "initContainerStatuses", ContainerRole::Init),
        ("containers", "containerStatuses", ContainerRole::Main),
        (
            "ephemeralContainers",
            "ephemeralContainerStatuses",
            ContainerRole::Ephemeral,
        ),
    ] {
        let of = |spec: &Value| {
            let old = list_at(&pod.status, list)
                .iter()
                .find(|old| old["name"] == spec["name"]);

            let role = if role == ContainerRole::Init && spec["restartPolicy"] == "Always" {
                ContainerRole::Sidecar
            } else {
                role
            };

            let container = SimulatedContainer {
                pod,
                spec,
                old: old.unwrap_or(&Value::Null),
                role,
                now,
            };

            container.status(course)
        };

        if let specs @ [_, ..] = list_at(&pod.spec, specs) {
            all[list] = specs.iter().map(of).collect();
        }
    }

    all
}

struct SimulatedContainer<'a> {
    pod: &'a Pod,
    spec: &'a Value,
    /// Its last status, or null.
    old: &'a Value,
    role: ContainerRole,
    now: &'a str,
}

impl SimulatedContainer<'_> {
    fn status(&self, of_pod: &ContainerPhase) -> Value {
        if self.is_finished() {
            return self.old.clone();
        }

        let course = match (self.role, of_pod) {
            (ContainerRole::Main, _) | (_, ContainerPhase::Waiting(_)) => of_pod.clone(),
            (ContainerRole::Init, _) | (_, ContainerPhase::Ended(_)) => ContainerPhase::Ended(0),
            (ContainerRole::Sidecar, _) => ContainerPhase::Ready,
            (ContainerRole::Ephemeral, _) => ContainerPhase::Unready,
        };

        let image = str_at(self.spec, "image");
        let runs = matches!(course, ContainerPhase::Ready | ContainerPhase::Unready);
        let is_replaced = runs && self.is_replaced();

        let crashes = course == ContainerPhase::Crashing
            && str_at(self.old, "state.waiting.reason") != "CrashLoopBackOff";

        let restarts = int_at(self.old, "restartCount").unwrap_or(0) + i64::from(is_replaced || crashes);

        let mut status = json!({
            "name": self.spec["name"], "image": image, "imageID": "", "restartCount": restarts, "started": runs,
            "ready": course == ContainerPhase::Ready || (self.role == ContainerRole::Init && course == ContainerPhase::Ended(0)),
            "lastState": at(self.old, "lastState").cloned().unwrap_or_else(|| json!({})),
        });

        if is_replaced || crashes {
            status["lastState"] = self.ended(i64::from(crashes));
        }

        status["state"] = match &course {
            ContainerPhase::Waiting(message) => {
                status["state"] = json!({"waiting": {"reason": "ContainerCreating", "message": message}});
                return status;
            }
            ContainerPhase::Crashing => {
                json!({"waiting": {"reason": "CrashLoopBackOff", "message": "the crash is simulated"}})
            }
            ContainerPhase::Ended(code) => self.ended(*code),
            ContainerPhase::Ready | ContainerPhase::Unready => {
                json!({"running": {"startedAt": if is_replaced { self.now } else { self.started() }}})
            }
        };

        let uid = &self.pod.metadata.uid;
        let name = str_at(self.spec, "name");
        status["containerID"] = format!("{RUNTIME}{uid}-{name}-{restarts}").into();
        status["imageID"] = format!("{RUNTIME}{image}").into();

        if self.role != ContainerRole::Ephemeral {
            status["resources"] = json!({});

            for part in ["requests", "limits"] {
                if let Some(amounts) = at(&self.spec["resources"], part) {
                    status["resources"][part] = amounts.clone();
                }
            }

            if let Some(requests) = at(self.spec, "resources.requests") {
                status["allocatedResources"] = requests.clone();
            }
        }

        status
    }

    /// Whether the container has ended and is not started again.
    fn is_finished(&self) -> bool {
        let Some(code) = int_at(self.old, "state.terminated.exitCode") else {
            return false;
        };

        let policy = self.spec["restartPolicy"]
            .as_str()
            .unwrap_or(str_at(&self.pod.spec, "restartPolicy"));

        self.role == ContainerRole::Ephemeral
            || policy == "Never"
            || (code == 0 && (self.role == ContainerRole::Init || policy == "OnFailure"))
    }

    /// Whether a new image, or a resize with the policy RestartContainer, replaces the running container.
    fn is_replaced(&self) -> bool {
        let is_resized = |policy: &Value| {
            let resource = str_at(policy, "resourceName");

            policy["restartPolicy"] == "RestartContainer"
                && ["requests", "limits"].iter().any(|part| {
                    let [new, old] = [self.spec, self.old].map(|one| one["resources"][*part].get(resource));
                    !same(new, old)
                })
        };

        is_simulated(self.old)
            && at(self.old, "state.running").is_some()
            && (self.old["image"] != self.spec["image"]
                || list_at(self.spec, "resizePolicy").iter().any(is_resized))
    }

    fn started(&self) -> &str {
        at(self.old, "state.running.startedAt")
            .and_then(Value::as_str)
            .unwrap_or(self.now)
    }

    fn ended(&self, code: i64) -> Value {
        let reason = if code == 0 { "Completed" } else { "Error" };
        json!({"terminated": {"exitCode": code, "reason": reason, "startedAt": self.started(), "finishedAt": self.now}})
    }
}
