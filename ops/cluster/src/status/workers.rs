//! Asks the API which nodes are not Ready, which pods are pending and which keep failing, and why.

use json_tree::Value;
use netproxy::views::{NODES, Object, items, text};
use runtime::{Client, Resource};
use serde::Deserialize;

use super::{UnhealthyObject, Workers};

const PODS: Resource = Resource::namespaced("", "v1", "pods", "Pod");
/// The pods that are started and have not ended. No selector knows the state of containers.
const STARTED: &str = "/api/v1/pods?limit=500&fieldSelector=status.phase!%3DSucceeded,status.phase!%3DFailed";
/// The reasons of a container that only waits for its turn.
const STARTING: [&str; 3] = ["", "ContainerCreating", "PodInitializing"];

/// A page of a list of pods, without their specifications.
#[derive(Deserialize)]
struct Page {
    metadata: Value,
    #[serde(default)]
    items: Vec<Pod>,
}

#[derive(Deserialize)]
struct Pod {
    metadata: runtime::Metadata,
    #[serde(default)]
    status: Value,
}

/// Also returns the nodes, which the findings about volumes need.
pub(super) async fn workers(client: &Client) -> Result<(Workers, Vec<Object>), kube::Error> {
    let nodes = client.list::<Object>(&NODES, "", &[]).await?.items;
    let pods = client.list::<Object>(&PODS, "", &[("fieldSelector", "status.phase=Pending")]).await?.items;
    let is_ready = |node: &&Object| {
        items(&node.status["conditions"])
            .iter()
            .any(|found| found["type"] == "Ready" && found["status"] == "True")
    };
    let unready_nodes =
        nodes.iter().filter(|node| !is_ready(node)).map(|node| troubled(node, "Ready")).collect();
    let workers = Workers {
        nodes: nodes.len(),
        unready_nodes,
        pending_pods: pods.iter().map(|pod| troubled(pod, "PodScheduled")).collect(),
        failing_pods: None,
    };
    Ok((workers, nodes))
}

/// The pods with a container that keeps failing. It reads all pods, one page at a time.
pub async fn failing_pods(client: &Client) -> Result<Vec<UnhealthyObject>, kube::Error> {
    let (mut found, mut path) = (Vec::new(), STARTED.to_owned());
    loop {
        let page: Page = client.get_path(&path).await?;
        found.extend(page.items.into_iter().filter_map(|Pod { metadata, status }| {
            let reason = failure(&status).filter(|_| metadata.deletion_timestamp.is_none())?;
            Some(UnhealthyObject { namespace: metadata.namespace, name: metadata.name, reason })
        }));
        let resume = text(&page.metadata["continue"]);
        if resume.is_empty() {
            return Ok(found);
        }
        path = format!("{STARTED}&{}", &apiserver::Client::target("", &[("continue", resume)])[1..]);
    }
}

/// Why a container of a pod keeps failing. Between two starts it is either waiting or terminated. A pending pod whose
/// containers have never run is only pending.
fn failure(status: &Value) -> Option<String> {
    let mut containers =
        items(&status["initContainerStatuses"]).iter().chain(items(&status["containerStatuses"]));
    containers.find_map(|container| {
        let (state, restarts) = (&container["state"], container["restartCount"].as_u64().unwrap_or(0));
        let waiting = text(&state["waiting"]["reason"]);
        let has_failed_again =
            restarts > 0 && state["terminated"]["exitCode"].as_i64().is_some_and(|code| code != 0);
        let reason = match waiting {
            _ if has_failed_again => "CrashLoopBackOff",
            "CrashLoopBackOff" => waiting,
            _ if !STARTING.contains(&waiting) && status["phase"] == "Running" => waiting,
            _ => return None,
        };
        let last = [&state["terminated"], &container["lastState"]["terminated"]]
            .into_iter()
            .find(|end| end.is_object());
        let last = last.map(|end| format!(", last exit code {} ({})", end["exitCode"], text(&end["reason"])));
        Some(format!(
            "{reason} in container {}, {restarts} restarts{}",
            text(&container["name"]),
            last.unwrap_or_default()
        ))
    })
}

/// The reason is that of a condition that is not true, or else that of a waiting container.
fn troubled(Object { metadata, status, .. }: &Object, kind: &str) -> UnhealthyObject {
    let conditions = items(&status["conditions"])
        .iter()
        .filter(|found| found["type"] == kind && found["status"] != "True");
    let containers =
        items(&status["initContainerStatuses"]).iter().chain(items(&status["containerStatuses"]));
    let mut said = conditions.chain(containers.map(|container| &container["state"]["waiting"]));
    let reason = said
        .find_map(|found| found["message"].as_str().or(found["reason"].as_str()))
        .unwrap_or("no reason is reported yet");
    UnhealthyObject {
        namespace: metadata.namespace.clone(),
        name: metadata.name.clone(),
        reason: reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    #[test]
    fn a_container_fails_in_each_state_between_two_starts() {
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let ended = |code: u8| json!({"terminated": {"exitCode": code, "reason": "Error"}});
        for (phase, state, restarts, reason) in [
            ("Running", waiting("CrashLoopBackOff"), 0, Some("CrashLoopBackOff in container c, 0 restarts")),
            ("Pending", waiting("CrashLoopBackOff"), 2, Some("CrashLoopBackOff in container c, 2 restarts")),
            (
                "Running",
                ended(3),
                4,
                Some("CrashLoopBackOff in container c, 4 restarts, last exit code 3 (Error)"),
            ),
            ("Running", waiting("ImagePullBackOff"), 1, Some("ImagePullBackOff in container c, 1 restarts")),
            ("Pending", waiting("ImagePullBackOff"), 0, None),
            ("Running", waiting("ContainerCreating"), 1, None),
            ("Running", ended(3), 0, None),
            ("Running", ended(0), 2, None),
            ("Running", json!({"running": {}}), 9, None),
        ] {
            for list in ["containerStatuses", "initContainerStatuses"] {
                let status =
                    json!({"phase": phase, list: [{"name": "c", "state": state, "restartCount": restarts}]});
                assert_eq!(failure(&status).as_deref(), reason, "{status}");
            }
        }
    }
}
