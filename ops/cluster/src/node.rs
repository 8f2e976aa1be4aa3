//! What servers and commands know about a worker node: its ports, and whether its Node object is Ready.

use k8s::k8s_openapi::api::core::v1 as core;

/// Port of this node's DNS resolver, which the cluster's DNS address leads to. Not 53, because the host may run its own
/// resolver on that port.
pub const DNS_PORT: u16 = 10_053;
/// Port of the node agent's HTTPS server.
pub const AGENT_PORT: u16 = 10_250;

/// Whether the Node object has the condition Ready.
pub fn is_ready(node: &core::Node) -> bool {
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_ref());

    conditions
        .into_iter()
        .flatten()
        .any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The message of the condition Ready.
pub fn unready_message(node: &core::Node) -> String {
    let conditions = node
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());

    let ready = conditions
        .into_iter()
        .find(|condition| condition.type_ == "Ready");

    ready
        .and_then(|condition| condition.message.clone())
        .unwrap_or_else(|| "no status yet".to_owned())
}

/// Whether the message of the condition Ready says that no CNI plugin is installed. The text is that of upstream's kubelet.
pub fn lacks_network(unready_message: &str) -> bool {
    unready_message.contains("NetworkReady=false")
}
