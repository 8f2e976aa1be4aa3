//! Finds nodes that have the same address. Packets for the pods and the agent of one of them reach the other, or stay on
//! their own host.

use std::collections::BTreeMap;
use std::net::IpAddr;

use netproxy::views::{UntypedObject, host_addresses, text};

use crate::status::catalog::FindingName;
use crate::status::finding::HealthFinding;
use crate::status::served::outcome::listing;
use crate::status::served::sources::{is_ready, is_simulated};

/// One finding for the whole cluster, because nothing tells which node really has the address.
pub(super) fn shared(nodes: &[UntypedObject]) -> Option<HealthFinding> {
    let mut owners = BTreeMap::<IpAddr, Vec<&str>>::new();

    for node in nodes.iter().filter(|node| is_addressed_directly(node)) {
        let internal = host_addresses(&node.status).next();

        if let Some(address) = internal.and_then(|entry| text(&entry["address"]).parse().ok()) {
            owners.entry(address).or_default().push(&node.metadata.name);
        }
    }

    owners.retain(|_, names| names.len() > 1);

    let sharing = owners.iter().flat_map(|(address, names)| {
        names
            .iter()
            .map(move |name| (format!("node/{name}"), format!("{name} ({address})")))
    });

    listing(
        FindingName::NodeAddressShared,
        "these nodes have the same address",
        sharing,
        "restart each with --node-ip and an address of its own that the other hosts reach",
    )
}

/// A new host may get the address of one that is gone, and nodes behind NAT are in networks of their own. A Node object that
/// no agent has written stands for no host, and kwok gives all its nodes the address of its controller.
fn is_addressed_directly(node: &UntypedObject) -> bool {
    is_ready(node)
        && !is_simulated(node)
        && !text(&node.status["nodeInfo"]["kubeletVersion"]).is_empty()
        && !node
            .metadata
            .annotations
            .contains_key(apiserver::tunnel::ANNOTATION)
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, json};

    use super::*;

    /// Each node is `NAME ADDRESS`, and may be `unready`, be of `kwok`, or have a `tunnel`.
    fn what(nodes: &str) -> Option<String> {
        let node = |text: &str| -> UntypedObject {
            let words: Vec<&str> = text.split(' ').collect();
            let ready = if words.contains(&"unready") {
                "False"
            } else {
                "True"
            };
            let tunnel = words
                .contains(&"tunnel")
                .then_some((apiserver::tunnel::ANNOTATION, "true"));

            let runtime = if words.contains(&"kwok") {
                "kwok-0.8.0"
            } else {
                "containerd://2"
            };

            let status = json!({
                "addresses": [{"type": "ExternalIP", "address": "203.0.113.1"}, {"type": "InternalIP", "address": words[1]}],
                "conditions": [{"type": "Ready", "status": ready}],
                "nodeInfo": {"kubeletVersion": "v1", "containerRuntimeVersion": runtime},
            });

            let metadata = json!({"name": words[0], "annotations": Value::from_iter(tunnel)});
            json_tree::from_value(json!({"metadata": metadata, "status": status})).expect("a node")
        };

        let nodes: Vec<_> = nodes.split(", ").map(node).collect();
        shared(&nodes).map(|finding| finding.what)
    }

    #[test]
    fn ready_nodes_in_one_network_need_their_own_addresses() {
        assert_eq!(
            what("a 10.0.2.15, b 10.0.2.16, c 10.0.2.15").as_deref(),
            Some("these nodes have the same address: a (10.0.2.15), c (10.0.2.15)")
        );

        assert_eq!(what("a 10.0.2.15, b 10.0.2.15 unready"), None);
        assert_eq!(what("a 10.0.2.15, b 10.0.2.15 tunnel"), None);
        assert_eq!(what("a 10.244.0.2 kwok, b 10.244.0.2 kwok"), None);
    }
}
