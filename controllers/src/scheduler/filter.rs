//! Rejects the nodes that are not suitable for a pod, with upstream's messages.
//!
//! Upstream: `pkg/scheduler/framework/plugins/nodeunschedulable`, `pkg/scheduler/framework/plugins/nodename`,
//! `pkg/scheduler/framework/plugins/tainttoleration`, `pkg/scheduler/framework/plugins/nodeaffinity`,
//! `pkg/scheduler/framework/plugins/nodeports`, `pkg/scheduler/framework/plugins/noderesources`,
//! `pkg/scheduler/framework/plugins/nodedeclaredfeatures`.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_objects::node_affinity::NAME_FIELD;
use api_objects::unschedulable::{INSUFFICIENT, NODE_AFFINITY};

use super::meter::{self, StepMeter};
use super::node_state::{HostPort, NodeState, host_ports};
use super::plugin::{NodeRejection, RejectionReasons, SchedulerPlugin};
use super::profile::SchedulerProfile;
use super::request::PodRequests;
use super::rules::{AffinityRules, AffinityTerm, TermKeys};
use super::snapshot::SchedulerSnapshot;
use super::view::{Node, Pod};
use crate::views::node::Taint;

/// The pod that is being scheduled, with the values that filters and scores need for each node.
pub(crate) struct IncomingPod {
    pub(crate) pod: Arc<Pod>,
    pub(crate) profile: Arc<SchedulerProfile>,
    pub(crate) request: PodRequests,
    pub(crate) rules: Arc<AffinityRules>,
    /// The requested extended resources that a DeviceClass provides.
    pub(crate) by_devices: Vec<String>,
    /// For each image of the pod that a node has: its name with the tag, and the number of these nodes.
    pub(crate) images: Vec<(String, usize)>,
    pub(crate) marks: TermKeys,
    /// The work of the present attempt.
    pub(crate) meter: StepMeter,
    ports: Arc<[HostPort]>,
    /// The steps to examine a node without taints and pods.
    node_steps: usize,
}

impl IncomingPod {
    pub(crate) fn new(
        pod: &Arc<Pod>,
        profile: &Arc<SchedulerProfile>,
        snapshot: &SchedulerSnapshot,
    ) -> IncomingPod {
        let request = PodRequests::of(pod);

        let by_devices = request
            .exact
            .others()
            .filter(|(name, _)| snapshot.devices.class_of(name).is_some())
            .map(|(name, _)| name.to_owned())
            .collect();

        let rules = AffinityRules::of(pod).unwrap_or_default();
        let spec = &pod.spec;
        let images = present_images(pod, snapshot);
        let lists = spec.topology_spread_constraints.len() + spec.volumes.len() + images.len();

        IncomingPod {
            node_steps: 1
                + lists
                + rules.affinity.len()
                + request.exact.others().count()
                + meter::of_node_affinity(pod),
            marks: TermKeys::of(pod),
            meter: snapshot.meter(),
            pod: Arc::clone(pod),
            profile: Arc::clone(profile),
            request,
            rules,
            by_devices,
            images,
            ports: host_ports(pod),
        }
    }

    /// Counts the examination of a node. Returns false if it must not be done.
    pub(crate) fn spend_on(&self, node: &Node) -> bool {
        self.meter
            .spend(self.node_steps + self.pod.spec.tolerations.len() * (1 + node.spec.taints.len()))
    }

    /// The terms for which the nodes with selected pods may still be searched.
    pub(crate) fn affordable<'a>(
        &self,
        terms: impl Iterator<Item = &'a AffinityTerm>,
        snapshot: &SchedulerSnapshot,
    ) -> impl Iterator<Item = &'a AffinityTerm> {
        terms.take_while(|term| self.meter.spend(term.steps() + snapshot.count()))
    }

    /// Whether the resource scores count devices.
    pub(crate) fn scores_devices(&self) -> bool {
        let mut scored = self.profile.scored.iter().chain(&self.profile.balanced);
        scored.any(|(name, _)| self.by_devices.contains(name))
    }
}

/// See [`IncomingPod::images`].
fn present_images(pod: &Pod, snapshot: &SchedulerSnapshot) -> Vec<(String, usize)> {
    let of_containers = pod
        .spec
        .init_containers
        .iter()
        .chain(&pod.spec.containers)
        .map(|container| &container.image);

    let counted = |image: &String| (tagged(image), snapshot.nodes_with_image(&tagged(image)));

    of_containers
        .chain(pod.volume_images())
        .map(counted)
        .filter(|(_, nodes)| *nodes > 0)
        .collect()
}

/// The image name with its tag, which is `latest` by default.
fn tagged(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);

    if last.contains(':') || image.contains('@') {
        image.to_owned()
    } else {
        format!("{image}:latest")
    }
}

/// Returns the first reason against a node that depends only on the node and its pods.
pub(crate) fn filter(incoming: &IncomingPod, node: &Node, state: &NodeState) -> Option<NodeRejection> {
    if !incoming.spend_on(node) {
        return Some(NodeRejection::unexamined());
    }

    let pod = &*incoming.pod;
    let profile = &incoming.profile;

    let check = |plugin, rejects: bool, reason| {
        (rejects && profile.filters.has(plugin))
            .then(|| NodeRejection::new(plugin, reason, plugin != SchedulerPlugin::NodePorts))
    };

    let is_cordoned =
        node.spec.unschedulable && !tolerated(pod, "node.kubernetes.io/unschedulable", "", "NoSchedule");

    let is_other = !pod.spec.node_name.is_empty() && pod.spec.node_name != node.metadata.name;

    let is_excluded = profile
        .added_affinity
        .required
        .as_ref()
        .is_some_and(|selector| !selector.matches(node.identity()));

    let mut taken = state
        .pods
        .values()
        .map(|placed| &placed.ports)
        .filter(|ports| !ports.is_empty());

    let collides = !incoming.ports.is_empty()
        && taken.any(|taken| {
            !incoming.meter.spend(incoming.ports.len())
                || incoming.ports.iter().any(|port| port.collides(taken))
        });

    check(
        SchedulerPlugin::NodeUnschedulable,
        is_cordoned,
        "node(s) were unschedulable",
    )
    .or_else(|| {
        check(
            SchedulerPlugin::NodeName,
            is_other,
            "node(s) didn't match the requested node name",
        )
    })
    .or_else(|| {
        check(
            SchedulerPlugin::TaintToleration,
            untolerated(pod, node).is_some(),
            "node(s) had untolerated taint(s)",
        )
    })
    .or_else(|| {
        check(
            SchedulerPlugin::NodeAffinity,
            is_excluded,
            "node(s) didn't match scheduler-enforced node affinity",
        )
    })
    .or_else(|| {
        check(
            SchedulerPlugin::NodeAffinity,
            !node_matches(pod, node),
            NODE_AFFINITY,
        )
    })
    .or_else(|| {
        check(
            SchedulerPlugin::NodePorts,
            collides,
            "node(s) didn't have free ports for the requested pod ports",
        )
    })
    .or_else(|| fit(incoming, state).filter(|_| profile.filters.has(SchedulerPlugin::NodeResourcesFit)))
    .or_else(|| {
        let reason = "node(s) didn't match Pod's required features";

        check(
            SchedulerPlugin::NodeDeclaredFeatures,
            lacks_feature(pod, node),
            reason,
        )
    })
}

/// Earlier node agents declare nothing and can restart all containers, so that only a declaration can exclude a node.
fn lacks_feature(pod: &Pod, node: &Node) -> bool {
    let declared = &node.status.declared_features;

    pod.restarts_all()
        && !declared.is_empty()
        && !declared
            .iter()
            .any(|feature| feature == "RestartAllContainersOnContainerExits")
}

fn fit(incoming: &IncomingPod, state: &NodeState) -> Option<NodeRejection> {
    let mut reasons = Vec::new();
    let mut unresolvable = false;
    let pods = i64::try_from(state.pods.len()).unwrap_or(i64::MAX);

    if pods + 1 > state.allocatable.get("pods") {
        reasons.push("Too many pods".to_owned());
    }

    for (name, requested) in incoming
        .request
        .exact
        .iter()
        .filter(|(_, requested)| *requested > 0)
    {
        let allocatable = state.allocatable.get(name);
        let is_device = allocatable == 0 && incoming.by_devices.iter().any(|other| other == name);

        if !is_device
            && requested > allocatable - state.requested.get(name)
            && !incoming.profile.ignores(name)
        {
            reasons.push(format!("{INSUFFICIENT} {name}"));
            unresolvable |= requested > allocatable;
        }
    }

    (!reasons.is_empty()).then(|| NodeRejection {
        plugin: SchedulerPlugin::NodeResourcesFit,
        reasons: RejectionReasons::Written(reasons.into()),
        unresolvable,
    })
}

fn tolerated(pod: &Pod, key: &str, value: &str, effect: &str) -> bool {
    pod.spec
        .tolerations
        .iter()
        .any(|toleration| toleration.tolerates(key, value, effect))
}

/// The first taint that the pod does not tolerate.
pub(crate) fn untolerated<'a>(pod: &Pod, node: &'a Node) -> Option<&'a Taint> {
    let mut taints = node
        .spec
        .taints
        .iter()
        .filter(|taint| taint.effect == "NoSchedule" || taint.effect == "NoExecute");

    taints.find(|taint| !tolerated(pod, &taint.key, &taint.value, &taint.effect))
}

/// Whether the node matches the pod's node selector and required node affinity.
pub(crate) fn node_matches(pod: &Pod, node: &Node) -> bool {
    pod.spec
        .affinity
        .node_affinity
        .allows(&pod.spec.node_selector, node.identity())
}

/// The names of the nodes that the pod's affinity allows, if every term selects nodes by name.
pub(crate) fn named_nodes(pod: &Pod) -> Option<BTreeSet<&str>> {
    let terms = &pod
        .spec
        .affinity
        .node_affinity
        .required
        .as_ref()?
        .node_selector_terms;

    let mut all = BTreeSet::new();

    for term in terms {
        let mut named: Option<BTreeSet<&str>> = None;

        for field in term
            .match_fields
            .iter()
            .filter(|field| field.key == NAME_FIELD && field.operator == "In")
        {
            let values: BTreeSet<&str> = field.values.iter().map(String::as_str).collect();

            named = Some(match named {
                Some(before) => before.intersection(&values).copied().collect(),
                None => values,
            });
        }

        all.extend(named?);
    }

    (!terms.is_empty()).then_some(all)
}
