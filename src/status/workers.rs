//! Asks the API which nodes are not Ready and which pods are pending, and why.

use netproxy::views::{NODES, Object, items};
use runtime::{Client, Resource};

use super::{Troubled, Workers};

const PODS: Resource = Resource::namespaced("", "v1", "pods", "Pod");

pub(super) async fn workers(client: &Client) -> Result<Workers, kube::Error> {
    let nodes = client.list::<Object>(&NODES, "", &[]).await?.items;
    let pods = client.list::<Object>(&PODS, "", &[("fieldSelector", "status.phase=Pending")]).await?.items;
    let is_ready = |node: &&Object| {
        items(&node.status["conditions"])
            .iter()
            .any(|found| found["type"] == "Ready" && found["status"] == "True")
    };
    let unready_nodes =
        nodes.iter().filter(|node| !is_ready(node)).map(|node| troubled(node, "Ready")).collect();
    Ok(Workers {
        nodes: nodes.len(),
        unready_nodes,
        pending_pods: pods.iter().map(|pod| troubled(pod, "PodScheduled")).collect(),
    })
}

/// The reason is that of a condition that is not true, or else that of a waiting container.
fn troubled(Object { metadata, status, .. }: &Object, kind: &str) -> Troubled {
    let conditions = items(&status["conditions"])
        .iter()
        .filter(|found| found["type"] == kind && found["status"] != "True");
    let containers =
        items(&status["initContainerStatuses"]).iter().chain(items(&status["containerStatuses"]));
    let mut said = conditions.chain(containers.map(|container| &container["state"]["waiting"]));
    let reason = said
        .find_map(|found| found["message"].as_str().or(found["reason"].as_str()))
        .unwrap_or("no reason is reported yet");
    Troubled { namespace: metadata.namespace.clone(), name: metadata.name.clone(), reason: reason.to_owned() }
}
