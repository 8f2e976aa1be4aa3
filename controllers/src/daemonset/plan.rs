//! Decides on which nodes pods of a DaemonSet are created and deleted, and its status.

mod update;

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;

use super::placement::{GENERATION, HASH, NodeFit, fit, generation};
use crate::views::sets::DaemonSetStatus;
use crate::views::workload::share_of;
use crate::views::{DaemonSet, Node, Pod};

/// Number of pods that one step creates, and that it deletes, at most, as upstream.
const BURST_MAX: usize = 250;

/// The input of a plan.
pub(super) struct DaemonSetView<'a> {
    pub(super) set: &'a DaemonSet,
    pub(super) nodes: &'a [Arc<Node>],
    /// The pods that the set owns.
    pub(super) pods: Vec<&'a Pod>,
    /// The hash of the current template.
    pub(super) hash: &'a str,
    pub(super) collisions: i32,
    /// When the next failed pod of a node may be replaced.
    pub(super) retry_at: &'a dyn Fn(&str) -> Option<Timestamp>,
    pub(super) now: Timestamp,
}

/// A pod that has ended and is replaced.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct EndedPod {
    pub(super) node: String,
    pub(super) pod: String,
    pub(super) has_failed: bool,
}

#[derive(Debug, Default)]
pub(super) struct DaemonSetPlan {
    /// The nodes for which pods are created.
    pub(super) create: Vec<String>,
    /// Names and uids of pods that are deleted.
    pub(super) delete: Vec<(String, String)>,
    pub(super) ended: Vec<EndedPod>,
    pub(super) status: DaemonSetStatus,
    pub(super) wake_at: Option<Timestamp>,
}

pub(super) fn plan(view: &DaemonSetView<'_>) -> DaemonSetPlan {
    let nodes = NodePods::of(view);

    let mut plan = DaemonSetPlan {
        status: status(view, &nodes),
        wake_at: wake_at(view),
        ..DaemonSetPlan::default()
    };

    for (name, node) in &nodes {
        plan_node(view, name, node, &mut plan);
    }

    let is_rolling = view.set.spec.update_strategy.r#type == "RollingUpdate";

    if is_rolling && plan.create.is_empty() && plan.delete.is_empty() {
        update::plan(view, &nodes, &mut plan);
    }

    plan.create.truncate(BURST_MAX);
    plan.delete.truncate(BURST_MAX);
    plan
}

/// A node with its pods, the oldest first.
struct NodePods<'a> {
    /// `None` if the node does not exist.
    fit: Option<NodeFit>,
    pods: Vec<&'a Pod>,
}

impl<'a> NodePods<'a> {
    /// All nodes, and the names of other nodes that pods are bound to.
    fn of(view: &DaemonSetView<'a>) -> BTreeMap<&'a str, NodePods<'a>> {
        let template = &view.set.spec.template.spec;

        let known = view.nodes.iter().map(|node| {
            (
                node.metadata.name.as_str(),
                NodePods {
                    fit: Some(fit(template, node)),
                    pods: Vec::new(),
                },
            )
        });

        let mut nodes: BTreeMap<&str, NodePods<'_>> = known.collect();
        let mut pods = view.pods.clone();
        pods.retain(|pod| !(pod.terminal() && pod.metadata.deleting()));

        pods.sort_by_key(|pod| {
            (
                pod.spec.node_name.is_empty(),
                pod.metadata.creation_timestamp,
                &pod.metadata.name,
            )
        });

        for pod in pods {
            let bound = Some(pod.spec.node_name.as_str()).filter(|name| !name.is_empty());

            if let Some(name) = bound.or(pod.spec.affinity.single_node()) {
                nodes
                    .entry(name)
                    .or_insert_with(|| NodePods {
                        fit: None,
                        pods: Vec::new(),
                    })
                    .pods
                    .push(pod);
            }
        }

        nodes
    }

    fn runs(&self) -> bool {
        self.fit.is_some_and(|fit| fit.runs)
    }
}

impl DaemonSetView<'_> {
    fn is_available(&self, pod: &Pod) -> bool {
        pod.available_at(self.set.spec.min_ready_seconds)
            .is_some_and(|at| at <= self.now)
    }

    /// Whether a pod has the current template.
    fn is_updated(&self, pod: &Pod) -> bool {
        let label = |name: &str| pod.labels().get(name).map(String::as_str);
        let generation = generation(self.set);
        label(HASH) == Some(self.hash) || generation.is_some() && label(GENERATION) == generation
    }

    /// The number of additional pods during an update if `total` nodes have a pod.
    fn surge(&self, total: i32) -> i32 {
        let strategy = &self.set.spec.update_strategy;

        let rolling = strategy
            .rolling_update
            .as_ref()
            .filter(|_| strategy.r#type == "RollingUpdate");

        share_of(
            rolling.and_then(|rolling| rolling.max_surge.as_ref()),
            total,
            true,
        )
    }
}

impl DaemonSetPlan {
    fn delete(&mut self, pod: &Pod) {
        self.delete
            .push((pod.metadata.name.clone(), pod.metadata.uid.clone()));
    }
}

fn plan_node(view: &DaemonSetView<'_>, name: &str, node: &NodePods<'_>, plan: &mut DaemonSetPlan) {
    let pods = node.pods.iter().copied().filter(|pod| !pod.metadata.deleting());

    match node.fit {
        // The scheduler never places these pods. Others are deleted by the pod garbage collector.
        None => pods
            .filter(|pod| pod.spec.node_name.is_empty())
            .for_each(|pod| plan.delete(pod)),
        Some(NodeFit { runs: true, .. }) if node.pods.is_empty() => plan.create.push(name.to_owned()),
        Some(NodeFit { stays: false, .. }) => pods.for_each(|pod| plan.delete(pod)),
        Some(NodeFit { runs, .. }) => {
            let running: Vec<&Pod> = pods.filter(|pod| !replace_ended(view, name, pod, plan)).collect();

            if view.surge(1) == 0 {
                running.iter().skip(1).for_each(|pod| plan.delete(pod));
            } else if running.is_empty() && runs {
                plan.create.push(name.to_owned());
            } else {
                prune(view, &running, plan);
            }
        }
    }
}

/// Deletes a pod that has ended, but failed ones only after a pause: a node may reject all pods. Returns whether the pod
/// has ended.
fn replace_ended(view: &DaemonSetView<'_>, node: &str, pod: &Pod, plan: &mut DaemonSetPlan) -> bool {
    let has_failed = pod.status.phase == "Failed";

    if has_failed && let Some(at) = (view.retry_at)(node).filter(|at| *at > view.now) {
        plan.wake_at = Some(plan.wake_at.map_or(at, |earlier| earlier.min(at)));
        return true;
    }

    if pod.terminal() {
        plan.ended.push(EndedPod {
            node: node.to_owned(),
            pod: pod.metadata.name.clone(),
            has_failed,
        });

        plan.delete(pod);
    }

    pod.terminal()
}

/// With a surge, a node may have one old and one new pod until the new one is available.
fn prune(view: &DaemonSetView<'_>, running: &[&Pod], plan: &mut DaemonSetPlan) {
    if running.len() < 2 {
        return;
    }

    let has_hash = |pod: &Pod| pod.labels().get(HASH).is_some_and(|hash| hash == view.hash);
    let (new, old): (Vec<&Pod>, Vec<&Pod>) = running.iter().copied().partition(|pod| has_hash(pod));

    new.iter()
        .skip(1)
        .chain(old.iter().skip(1))
        .for_each(|pod| plan.delete(pod));

    if let (Some(new), Some(old)) = (new.first(), old.first())
        && (!old.ready() || view.is_available(new))
    {
        plan.delete(old);
    }
}

fn status(view: &DaemonSetView<'_>, nodes: &BTreeMap<&str, NodePods<'_>>) -> DaemonSetStatus {
    let count = |fits: &dyn Fn(&NodePods<'_>) -> bool| {
        i32::try_from(
            nodes
                .values()
                .filter(|node| node.fit.is_some() && fits(node))
                .count(),
        )
        .unwrap_or(i32::MAX)
    };

    let oldest = |fits: &dyn Fn(&Pod) -> bool| {
        count(&|node| node.runs() && node.pods.first().is_some_and(|pod| fits(pod)))
    };

    let desired = count(&|node| node.runs());
    let available = oldest(&|pod| view.is_available(pod));

    DaemonSetStatus {
        observed_generation: view.set.metadata.generation,
        desired_number_scheduled: desired,
        current_number_scheduled: oldest(&|_| true),
        number_misscheduled: count(&|node| !node.runs() && !node.pods.is_empty()),
        number_ready: oldest(&Pod::ready),
        updated_number_scheduled: oldest(&|pod| view.is_updated(pod)),
        number_available: available,
        number_unavailable: desired - available,
        collision_count: (view.collisions > 0).then_some(view.collisions),
        conditions: view.set.status.conditions.clone(),
    }
}

/// The time at which the next ready pod becomes available.
fn wake_at(view: &DaemonSetView<'_>) -> Option<Timestamp> {
    let seconds = view.set.spec.min_ready_seconds;

    view.pods
        .iter()
        .filter_map(|pod| pod.available_at(seconds))
        .filter(|at| *at > view.now)
        .min()
}
