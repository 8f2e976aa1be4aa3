//! The scores of upstream's plugins that depend only on a node and its pods.
//!
//! Upstream: `pkg/scheduler/framework/plugins/noderesources`, `pkg/scheduler/framework/plugins/tainttoleration`,
//! `pkg/scheduler/framework/plugins/nodeaffinity`, `pkg/scheduler/framework/plugins/imagelocality`.

use api_objects::pod_resources::is_huge_page;

use super::devices::claims::supply;
use super::filter::IncomingPod;
use super::node_state::NodeState;
use super::plugin::SchedulerPlugin;
use super::shape::{shaped, stepped};
use super::snapshot::SchedulerSnapshot;
use super::view::Node;

pub(crate) const MAX: i64 = 100;
const MIB: i64 = 1024 * 1024;
/// Total size up to which present images do not raise the score.
const IMAGES_MIN: i64 = 23 * MIB;
/// Total size per container above which present images do not raise the score further.
const IMAGES_MAX: i64 = 1000 * MIB;

/// The scores of one node.
#[derive(Clone, Copy)]
pub(crate) struct NodeScores {
    /// These two become scores by comparison with the other nodes.
    pub(crate) avoided_taints: i64,
    pub(crate) preference: i64,
    /// The weighted sum of the other scores.
    pub(crate) weighted: i64,
}

/// One resource of a node.
struct NodeResourceUsage {
    allocatable: i64,
    /// What the pods of the node request, and what the new pod adds.
    before: i64,
    added: i64,
}

impl NodeScores {
    pub(crate) fn of(
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        node: &Node,
        state: &NodeState,
    ) -> NodeScores {
        let weight = |plugin| incoming.profile.weight(plugin);
        let usage = |name: &str| NodeResourceUsage::of(name, incoming, snapshot, node, state);

        NodeScores {
            avoided_taints: avoided_taints(incoming, node),
            preference: preference(incoming, node),
            weighted: weight(SchedulerPlugin::NodeResourcesFit) * allocated(incoming, state, &usage)
                + weight(SchedulerPlugin::NodeResourcesBalancedAllocation) * balanced(incoming, &usage)
                + weight(SchedulerPlugin::ImageLocality) * images(incoming, node, snapshot.count()),
        }
    }
}

impl NodeResourceUsage {
    /// `None` if the resource does not count: the node lacks it, or it is a special one that the pod does not request.
    #[inline]
    fn of(
        name: &str,
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        node: &Node,
        state: &NodeState,
    ) -> Option<NodeResourceUsage> {
        let added = incoming.request.exact.get(name);

        if added == 0 && (name.contains('/') || is_huge_page(name)) {
            return None;
        }

        let (allocatable, before) = match state.allocatable.get(name) {
            0 => supply(&snapshot.devices, name, node)?,
            allocatable => (allocatable, state.requested.get(name)),
        };

        (allocatable > 0).then_some(NodeResourceUsage {
            allocatable,
            before,
            added,
        })
    }
}

/// Scales the scores so that the best becomes `MAX`. The result is empty if all are zero.
pub(crate) fn normalized(scores: Vec<i64>) -> Vec<i64> {
    match scores.iter().copied().max() {
        None | Some(0) => Vec::new(),
        Some(best) => scores.into_iter().map(|score| score * MAX / best).collect(),
    }
}

fn avoided_taints(incoming: &IncomingPod, node: &Node) -> i64 {
    let tolerations = &incoming.pod.spec.tolerations;

    let avoided = node.spec.taints.iter().filter(|taint| {
        taint.effect == "PreferNoSchedule"
            && !tolerations
                .iter()
                .any(|toleration| toleration.tolerates(&taint.key, &taint.value, &taint.effect))
    });

    i64::try_from(avoided.count()).unwrap_or(i64::MAX)
}

fn preference(incoming: &IncomingPod, node: &Node) -> i64 {
    let node = node.identity();
    incoming.pod.spec.affinity.node_affinity.score(node) + incoming.profile.added_affinity.score(node)
}

/// The profile's score for the share of the resources that would be requested with the pod.
fn allocated(
    incoming: &IncomingPod,
    state: &NodeState,
    usage: &impl Fn(&str) -> Option<NodeResourceUsage>,
) -> i64 {
    let profile = &incoming.profile;
    let mut sum = 0;
    let mut weights = 0;

    for (name, weight) in &profile.scored {
        let Some(NodeResourceUsage {
            allocatable,
            before,
            added,
        }) = usage(name)
        else {
            continue;
        };

        let requested = match name.as_str() {
            "cpu" | "memory" => state.nonzero.get(name) + incoming.request.nonzero.get(name),
            _ => before + added,
        };

        let score = if profile.is_ratio {
            stepped(&profile.shape, requested, allocatable)
        } else {
            shaped(&profile.shape, requested, allocatable)
        };

        if score > 0 || !profile.is_ratio {
            sum += weight * score;
            weights += weight;
        }
    }

    (sum + if profile.is_ratio { weights / 2 } else { 0 }) / i64::max(weights, 1)
}

/// Higher if the pod makes the usage of the resources more balanced.
fn balanced(incoming: &IncomingPod, usage: &impl Fn(&str) -> Option<NodeResourceUsage>) -> i64 {
    let exact = &incoming.request.exact;
    let names = incoming.profile.balanced.iter().map(|(name, _)| name);

    if names.clone().all(|name| exact.get(name) == 0) {
        return 0;
    }

    let usages: Vec<NodeResourceUsage> = names.filter_map(|name| usage(name)).collect();

    let evenness = |pods: i64| {
        let share = |one: &NodeResourceUsage| ratio(one.before + pods * one.added, one.allocatable).min(1.0);

        percent(
            1.0 - match &usages[..] {
                // The same value as below, without the rounding errors that would cost a point.
                [one, other] => (share(one) - share(other)).abs() / 2.0,
                all => {
                    let count = ratio(i64::try_from(all.len()).unwrap_or(1).max(1), 1);
                    let mean = all.iter().map(share).sum::<f64>() / count;
                    (all.iter().map(|one| (share(one) - mean).powi(2)).sum::<f64>() / count).sqrt()
                }
            },
        )
    };

    MAX / 2 + (MAX / 2 + evenness(1) - evenness(0)) / 2
}

/// Higher the more of the pod's images the node already has.
fn images(incoming: &IncomingPod, node: &Node, total: usize) -> i64 {
    if incoming.images.is_empty() {
        return 0;
    }

    let spec = &incoming.pod.spec;
    let mut sum: i64 = 0;

    for (name, nodes) in &incoming.images {
        if let Some(image) = node.status.images.iter().find(|image| image.names.contains(name)) {
            let spread = i64::try_from(*nodes).unwrap_or(0);
            let size = image.size_bytes.saturating_mul(spread) / i64::try_from(total).unwrap_or(1).max(1);
            sum = sum.saturating_add(size);
        }
    }

    let containers = i64::try_from(spec.init_containers.len() + spec.containers.len()).unwrap_or(1);
    let max = IMAGES_MAX * containers.max(1);
    MAX * (sum.clamp(IMAGES_MIN, max) - IMAGES_MIN) / (max - IMAGES_MIN)
}

#[expect(clippy::cast_precision_loss, reason = "a share needs few digits")]
fn ratio(part: i64, whole: i64) -> f64 {
    part as f64 / whole as f64
}

#[expect(clippy::cast_possible_truncation, reason = "between 0 and 100")]
fn percent(share: f64) -> i64 {
    (share * 100.0) as i64
}
