//! The scores of upstream's plugins that depend only on a node and its pods.
//!
//! Upstream: `pkg/scheduler/framework/plugins/noderesources`, `pkg/scheduler/framework/plugins/tainttoleration`,
//! `pkg/scheduler/framework/plugins/nodeaffinity`, `pkg/scheduler/framework/plugins/imagelocality`.

use super::filter::IncomingPod;
use super::node_state::NodeState;
use super::plugin::Plugin;
use super::snapshot::Snapshot;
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

impl NodeScores {
    pub(crate) fn of(
        incoming: &IncomingPod,
        snapshot: &Snapshot,
        node: &Node,
        state: &NodeState,
    ) -> NodeScores {
        let weight = |plugin| incoming.profile.weight(plugin);
        NodeScores {
            avoided_taints: avoided_taints(incoming, node),
            preference: preference(incoming, node),
            weighted: weight(Plugin::NodeResourcesFit) * allocated(incoming, state)
                + weight(Plugin::NodeResourcesBalancedAllocation) * balanced(incoming, state)
                + weight(Plugin::ImageLocality) * images(incoming, snapshot, node, snapshot.count()),
        }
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

/// Whether a resource counts for the scores: the node has it, and the pod requests it if it is an extended one.
fn counts(incoming: &IncomingPod, state: &NodeState, name: &str) -> bool {
    state.allocatable.get(name) > 0 && (!name.contains('/') || incoming.request.exact.get(name) > 0)
}

/// The profile's score for the share of the resources that would be requested with the pod.
fn allocated(incoming: &IncomingPod, state: &NodeState) -> i64 {
    let (mut sum, mut weights) = (0, 0);
    for (name, weight) in incoming.profile.scored.iter().filter(|(name, _)| counts(incoming, state, name)) {
        let requested = match name.as_str() {
            "cpu" | "memory" => state.nonzero.get(name) + incoming.request.nonzero.get(name),
            _ => state.requested.get(name) + incoming.request.exact.get(name),
        };
        sum += weight * shaped(&incoming.profile.shape, requested, state.allocatable.get(name));
        weights += weight;
    }
    sum / i64::max(weights, 1)
}

/// The value of a line through the points at the percentage `part` of `whole`, rounded down.
fn shaped(points: &[(i64, i64)], part: i64, whole: i64) -> i64 {
    let (at, whole) = (i128::from(part) * 100, i128::from(whole));
    let next = points.partition_point(|(percent, _)| i128::from(*percent) * whole < at);
    let ((left, low), (right, high)) = (points[next.saturating_sub(1)], points[next.min(points.len() - 1)]);
    let rise = i128::from(high - low) * (at - i128::from(left) * whole);
    low + rise
        .checked_div_euclid(i128::from(right - left) * whole)
        .and_then(|rise| i64::try_from(rise).ok())
        .unwrap_or(0)
}

/// Higher if the pod makes the usage of the resources more balanced.
fn balanced(incoming: &IncomingPod, state: &NodeState) -> i64 {
    let (exact, names) = (&incoming.request.exact, incoming.profile.balanced.iter().map(|(name, _)| name));
    if names.clone().all(|name| exact.get(name) == 0) {
        return 0;
    }
    let evenness = |pods: i64| {
        let share = |name: &String| {
            ratio(state.requested.get(name) + pods * exact.get(name), state.allocatable.get(name)).min(1.0)
        };
        let shares: Vec<f64> =
            names.clone().filter(|name| counts(incoming, state, name)).map(share).collect();
        let each = ratio(1, i64::try_from(shares.len()).unwrap_or(1).max(1));
        let mean = shares.iter().sum::<f64>() * each;
        percent(1.0 - (shares.iter().map(|share| (share - mean).powi(2)).sum::<f64>() * each).sqrt())
    };
    MAX / 2 + (MAX / 2 + evenness(1) - evenness(0)) / 2
}

/// Higher the more of the pod's images the node already has.
fn images(incoming: &IncomingPod, snapshot: &Snapshot, node: &Node, total: usize) -> i64 {
    let spec = &incoming.pod.spec;
    let mut sum = 0;
    for container in spec.init_containers.iter().chain(&spec.containers) {
        let name = tagged(&container.image);
        if let Some(image) = node.status.images.iter().find(|image| image.names.contains(&name)) {
            let nodes = snapshot.nodes_with_image(&name);
            let spread = i64::try_from(nodes).unwrap_or(0);
            sum += image.size_bytes * spread / i64::try_from(total).unwrap_or(1).max(1);
        }
    }
    let containers = i64::try_from(spec.init_containers.len() + spec.containers.len()).unwrap_or(1);
    let max = IMAGES_MAX * containers.max(1);
    MAX * (sum.clamp(IMAGES_MIN, max) - IMAGES_MIN) / (max - IMAGES_MIN)
}

/// The image name with its tag, which is `latest` by default.
fn tagged(image: &str) -> String {
    let last = image.rsplit('/').next().unwrap_or(image);
    if last.contains(':') || image.contains('@') { image.to_owned() } else { format!("{image}:latest") }
}

#[expect(clippy::cast_precision_loss, reason = "a share needs few digits")]
fn ratio(part: i64, whole: i64) -> f64 {
    part as f64 / whole as f64
}

#[expect(clippy::cast_possible_truncation, reason = "between 0 and 100")]
fn percent(share: f64) -> i64 {
    (share * 100.0) as i64
}
