//! Decides on which nodes the pods of a DaemonSet run, and binds each pod to its node.

use api_objects::node_affinity::NodeIdentity;
use json_tree::{Value, json};

use crate::ownership::pod_of;
use crate::resources;
use crate::views::node::Taint;
use crate::views::sets::DaemonPodSpec;
use crate::views::{DaemonSet, Node};

/// Label with the hash of a pod's revision.
pub(super) const HASH: &str = "controller-revision-hash";
/// Label with the generation of the template, which upstream keeps for old clients.
pub(super) const GENERATION: &str = "pod-template-generation";
const GENERATION_OF_SET: &str = "deprecated.daemonset.template.generation";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

/// Taints of an unhealthy or unschedulable node. Daemons run there too, because they often manage the node.
const TOLERATED: [(&str, &str); 6] = [
    ("node.kubernetes.io/not-ready", "NoExecute"),
    ("node.kubernetes.io/unreachable", "NoExecute"),
    ("node.kubernetes.io/disk-pressure", "NoSchedule"),
    ("node.kubernetes.io/memory-pressure", "NoSchedule"),
    ("node.kubernetes.io/pid-pressure", "NoSchedule"),
    ("node.kubernetes.io/unschedulable", "NoSchedule"),
];

/// Tolerated by pods in the network of the host.
const NETWORK: (&str, &str) = ("node.kubernetes.io/network-unavailable", "NoSchedule");

/// The relation of a DaemonSet to a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NodeFit {
    /// A pod must be created.
    pub(super) runs: bool,
    /// An existing pod stays.
    pub(super) stays: bool,
}

pub(super) fn fit(pod: &DaemonPodSpec, node: &Node) -> NodeFit {
    let is_named = pod.node_name.is_empty() || pod.node_name == node.metadata.name;

    let identity = NodeIdentity {
        name: &node.metadata.name,
        labels: &node.metadata.labels,
    };

    let is_selected = pod.affinity.node_affinity.allows(&pod.node_selector, identity);

    if !is_named || !is_selected {
        return NodeFit {
            runs: false,
            stays: false,
        };
    }

    let repels = |effect: &str| {
        node.spec
            .taints
            .iter()
            .any(|taint| taint.effect == effect && !tolerates(pod, taint))
    };

    let stays = !repels("NoExecute");

    NodeFit {
        runs: stays && !repels("NoSchedule"),
        stays,
    }
}

fn tolerates(pod: &DaemonPodSpec, taint: &Taint) -> bool {
    let is_default =
        tolerated(pod.host_network).any(|known| known == (taint.key.as_str(), taint.effect.as_str()));

    let own = &pod.tolerations;

    is_default
        || own
            .iter()
            .any(|toleration| toleration.tolerates(&taint.key, &taint.value, &taint.effect))
}

fn tolerated(host_network: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    TOLERATED.into_iter().chain(host_network.then_some(NETWORK))
}

/// The generation of the set's template.
pub(super) fn generation(set: &DaemonSet) -> Option<&str> {
    let text = set.metadata.annotations.get(GENERATION_OF_SET)?;
    text.parse::<i64>().is_ok().then_some(text)
}

/// The pod for a node. `tree` is the whole set.
pub(super) fn pod(set: &DaemonSet, tree: &Value, hash: &str, node: &str) -> Value {
    let mut pod = pod_of(tree, &resources::DAEMON_SETS, &set.metadata);
    pod["metadata"]["labels"][HASH] = hash.into();

    if let Some(generation) = generation(set) {
        pod["metadata"]["labels"][GENERATION] = generation.into();
    }

    let field = json!({ "key": "metadata.name", "operator": "In", "values": [node] });

    pod["spec"]["affinity"]["nodeAffinity"][REQUIRED] =
        json!({ "nodeSelectorTerms": [{ "matchFields": [field] }] });

    let mut tolerations = pod["spec"]["tolerations"].as_array().cloned().unwrap_or_default();

    for (key, effect) in tolerated(set.spec.template.spec.host_network) {
        let toleration = json!({ "key": key, "operator": "Exists", "effect": effect });

        let is_same = |other: &Value| {
            ["key", "operator", "effect"]
                .iter()
                .all(|field| other[field] == toleration[field])
        };

        match tolerations.iter_mut().find(|other| is_same(other)) {
            Some(other) => *other = toleration,
            None => tolerations.push(toleration),
        }
    }

    pod["spec"]["tolerations"] = tolerations.into();
    pod
}
