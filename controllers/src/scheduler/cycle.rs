//! Schedules one pod: filters the nodes, scores the remaining ones and chooses the best. Reads only a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::attempt::SchedulingAttempt;
use super::devices::claims::{ClaimReservation, are_present, left_over};
use super::devices::inventory::DeviceObject;
use super::equivalence::EquivalenceClass;
use super::filter::named_nodes;
use super::node_state::NodeState;
use super::plugin::{NodeRejection, RejectionReasons, SchedulerPlugin, available};
use super::preempt::{PreemptionResult, RejectedNode, candidates};
use super::snapshot::SchedulerSnapshot;
use super::storage::VolumeChoice;
use super::victims::PreemptionVictims;
use super::view::{Node, Pod};

/// Number of suitable nodes that are compared for a pod without preferences, however large the cluster is. Such a pod only needs
/// a node with little load. The best of these is all but certainly among the best tenth of the cluster, so it would also win in
/// some sample of upstream's size.
const PLAIN_SAMPLE: usize = 200;

/// The result of a scheduling cycle.
#[derive(Debug)]
pub(crate) enum ScheduleResult {
    Node(NodeAssignment),
    /// No node is suitable.
    Unschedulable {
        /// The message for events and conditions.
        message: String,
        /// The plugins that rejected nodes. Only a change that concerns one of them can help.
        plugins: BTreeSet<SchedulerPlugin>,
        /// Whether pods of a lower priority are evicted.
        preemption: PreemptionResult,
        /// A claim that gives up its devices, so that others can be chosen.
        misplaced: Option<Arc<DeviceObject>>,
    },
    /// A ResourceClaim of the pod does not exist yet. Nothing is reported.
    Wait,
    /// The attempt failed with this message.
    Failed(String),
}

/// The node of a pod, with volumes for its unbound claims and with its devices.
#[derive(Debug)]
pub(crate) struct NodeAssignment {
    pub(crate) node: String,
    pub(crate) volumes: Vec<VolumeChoice>,
    pub(crate) devices: Vec<ClaimReservation>,
}

/// What a cycle would choose from: suitable nodes, or possible evictions if there is none.
#[derive(Default)]
pub(crate) struct CandidateNodes {
    pub(crate) nodes: Vec<String>,
    pub(crate) victims: Vec<Arc<PreemptionVictims>>,
}

/// What extenders said about a [`CandidateNodes`].
pub(crate) struct ExtenderResults {
    /// The accepted nodes with their additional points.
    pub(crate) scores: BTreeMap<String, i64>,
    /// The other nodes with the reason.
    pub(crate) rejected: BTreeMap<String, String>,
    pub(crate) victims: Vec<Arc<PreemptionVictims>>,
}

#[derive(Default)]
struct FilteredNodes<'a> {
    fitting: Vec<(&'a Node, &'a NodeState)>,
    rejected: Vec<RejectedNode<'a>>,
}

/// Chooses a node for a pod. `tie` selects the sample of nodes, and one of several nodes with the best score.
pub(crate) fn schedule(
    pod: &Pod,
    class: &mut EquivalenceClass,
    snapshot: &SchedulerSnapshot,
    advice: Option<&ExtenderResults>,
    tie: usize,
) -> ScheduleResult {
    let decision = decide(pod, class, snapshot, advice, tie);

    if !class.incoming.meter.is_exceeded() {
        return decision;
    }

    let message = class.incoming.meter.refusal();
    let preemption = PreemptionResult::NotHelpful(String::new());

    ScheduleResult::Unschedulable {
        message,
        plugins: BTreeSet::new(),
        preemption,
        misplaced: None,
    }
}

fn decide(
    pod: &Pod,
    class: &mut EquivalenceClass,
    snapshot: &SchedulerSnapshot,
    advice: Option<&ExtenderResults>,
    tie: usize,
) -> ScheduleResult {
    if !are_present(pod, &snapshot.devices) {
        return ScheduleResult::Wait;
    }

    if let Some(claim) = left_over(pod, &snapshot.devices) {
        let message = "waiting for the deletion of the ResourceClaim of an earlier attempt".to_owned();
        return without_eviction(message, [SchedulerPlugin::DynamicResources].into(), Some(claim));
    }

    let mut attempt = match SchedulingAttempt::new(pod, class, snapshot) {
        Ok(attempt) => attempt,
        Err((plugin, why)) => return impossible(snapshot, plugin, &why),
    };

    // Pods may have been evicted from the nominated node for this pod, so that node comes first.
    if let Some((node, state)) = snapshot.node(&pod.status.nominated_node_name)
        && advice.is_none_or(|advice| advice.scores.contains_key(&node.metadata.name))
        && attempt.reject(node, state).is_none()
    {
        return assigned(&attempt, node, state);
    }

    let is_plain = advice.is_none() && attempt.is_plain();
    let FilteredNodes { fitting, rejected } = filter_nodes(&mut attempt, advice, tie, is_plain);

    if let Some(why) = attempt.devices.failure.take() {
        return ScheduleResult::Failed(format!("running \"DynamicResources\" filter plugin: {why}"));
    }

    if fitting.is_empty() {
        return unschedulable(&mut attempt, &rejected, advice, tie);
    }

    let mut scores = attempt.score(&fitting);

    if let Some(advice) = advice {
        for (score, (node, _)) in scores.iter_mut().zip(&fitting) {
            *score = score.saturating_add(advice.scores[&node.metadata.name]);
        }
    }

    let best_score = scores.iter().max();
    let best_nodes: Vec<usize> = (0..scores.len())
        .filter(|at| scores.get(*at) == best_score)
        .collect();
    let chosen = best_nodes[tie % best_nodes.len()];

    let (node, state) = fitting[chosen];
    assigned(&attempt, node, state)
}

/// The first half of [`schedule`], for extenders.
pub(crate) fn survey(
    pod: &Pod,
    class: &mut EquivalenceClass,
    snapshot: &SchedulerSnapshot,
    tie: usize,
) -> CandidateNodes {
    let Ok(mut attempt) = SchedulingAttempt::new(pod, class, snapshot) else {
        return CandidateNodes::default();
    };

    // Extenders may prefer any node.
    let is_plain = false;
    let FilteredNodes { fitting, rejected } = filter_nodes(&mut attempt, None, tie, is_plain);

    let victims = if fitting.is_empty() {
        candidates(&mut attempt, &rejected, tie).unwrap_or_default()
    } else {
        Vec::new()
    };

    CandidateNodes {
        nodes: fitting
            .iter()
            .map(|(node, _)| node.metadata.name.clone())
            .collect(),
        victims,
    }
}

/// Examines nodes until enough of them are suitable.
fn filter_nodes<'a>(
    attempt: &mut SchedulingAttempt<'a>,
    advice: Option<&ExtenderResults>,
    tie: usize,
    is_plain: bool,
) -> FilteredNodes<'a> {
    let snapshot = attempt.snapshot;
    let profile = &attempt.class.incoming.profile;
    let enough = profile.sample(snapshot.count());

    // A pod whose affinity names its nodes, such as that of a DaemonSet, needs no search.
    let names = if profile.filters.has(SchedulerPlugin::NodeAffinity) {
        named_nodes(attempt.pod)
    } else {
        None
    };

    let nodes: &mut dyn Iterator<Item = _> = match names {
        Some(names) => &mut names.into_iter().filter_map(|name| snapshot.node(name)),
        None if snapshot.count() <= enough => &mut snapshot.nodes(),
        None => &mut snapshot.scattered(tie),
    };

    let mut filtered = FilteredNodes::default();

    for (node, state) in nodes {
        let mut rejection = attempt.reject(node, state);

        if rejection.is_none()
            && let Some(advice) = advice
        {
            rejection = advice.reject(node);
        }

        match rejection {
            Some(rejection) => filtered.rejected.push((node, state, rejection)),
            None => filtered.fitting.push((node, state)),
        }

        if filtered.fitting.len() == enough || (is_plain && filtered.is_plain_sample()) {
            break;
        }
    }

    filtered
}

impl FilteredNodes<'_> {
    /// Whether these nodes suffice for a pod without preferences. If suitable nodes are rare, upstream would compare most of them.
    fn is_plain_sample(&self) -> bool {
        let is_untainted = |(node, _): &(&Node, _)| {
            node.spec
                .taints
                .iter()
                .all(|taint| taint.effect != "PreferNoSchedule")
        };

        self.fitting.len() == PLAIN_SAMPLE
            && self.rejected.len() <= PLAIN_SAMPLE
            && self.fitting.iter().any(is_untainted)
    }
}

impl ExtenderResults {
    fn reject(&self, node: &Node) -> Option<NodeRejection> {
        let name = &node.metadata.name;

        let reasons = match self.rejected.get(name) {
            Some(reason) => RejectionReasons::Written([reason.clone()].into()),
            None if self.scores.contains_key(name) => return None,
            None => RejectionReasons::Fixed("node(s) were not in the sample for the extenders"),
        };

        Some(NodeRejection {
            plugin: SchedulerPlugin::Extender,
            reasons,
            unresolvable: true,
        })
    }
}

fn assigned(attempt: &SchedulingAttempt<'_>, node: &Node, state: &NodeState) -> ScheduleResult {
    // There is no choice if the profile has disabled the filter.
    ScheduleResult::Node(NodeAssignment {
        node: node.metadata.name.clone(),
        volumes: attempt.claims.choose(node).unwrap_or_default(),
        devices: attempt
            .devices
            .choose(node, &state.allocatable)
            .unwrap_or_default(),
    })
}

/// A pod that no node can run, and for which evictions cannot help. No room is kept for it.
fn impossible(snapshot: &SchedulerSnapshot, plugin: SchedulerPlugin, why: &str) -> ScheduleResult {
    let total = snapshot.count();

    // The end of the message is that of upstream's plugin for devices.
    let end = match plugin {
        SchedulerPlugin::DynamicResources => format!(
            "no new claims to deallocate, preemption: {}",
            available(total, &[], super::preempt::NOT_HELPFUL)
        ),
        _ => "not found".to_owned(),
    };

    ScheduleResult::Unschedulable {
        message: format!("0/{total} nodes are available: {why}. {end}"),
        plugins: [plugin].into(),
        preemption: PreemptionResult::NotHelpful(String::new()),
        misplaced: None,
    }
}

fn without_eviction(
    message: String,
    plugins: BTreeSet<SchedulerPlugin>,
    misplaced: Option<Arc<DeviceObject>>,
) -> ScheduleResult {
    ScheduleResult::Unschedulable {
        message,
        plugins,
        preemption: PreemptionResult::NotEligible(String::new()),
        misplaced,
    }
}

fn unschedulable(
    attempt: &mut SchedulingAttempt<'_>,
    rejected: &[RejectedNode<'_>],
    advice: Option<&ExtenderResults>,
    tie: usize,
) -> ScheduleResult {
    let total = attempt.snapshot.count();

    if total == 0 {
        // Without plugins the pod waits for a new node, and only that can help.
        return without_eviction(
            "no nodes available to schedule pods".to_owned(),
            BTreeSet::new(),
            None,
        );
    }

    let mut plugins = BTreeSet::new();
    plugins.extend(rejected.iter().map(|(_, _, rejection)| rejection.plugin));

    // The nodes that were not examined are those that the affinity of the pod does not name.
    if total > rejected.len() {
        plugins.insert(SchedulerPlugin::NodeAffinity);
    }

    let reasons: Vec<&RejectionReasons> = rejected
        .iter()
        .map(|(_, _, rejection)| &rejection.reasons)
        .collect();

    let available = available(total, &reasons, "node(s) didn't satisfy plugin(s) [NodeAffinity]");

    if let Some(claim) = attempt.devices.misplaced.take() {
        return without_eviction(
            format!("{available} deallocation of ResourceClaim completed"),
            plugins,
            Some(claim),
        );
    }

    let devices = if attempt.devices.is_empty() {
        "no new claims to deallocate"
    } else {
        "still not schedulable"
    };

    let volume_advice = attempt
        .claims
        .advice(rejected.iter().map(|(node, _, rejection)| (*node, rejection)));

    let mut end = String::new();

    if let Some(text) = volume_advice {
        plugins.insert(SchedulerPlugin::VolumeBinding);
        end = format!(" {text}");
    }

    if !attempt.class.incoming.profile.preempts {
        return without_eviction(format!("{available} {devices}{end}"), plugins, None);
    }

    let preemption = choose_victims(attempt, rejected, advice, tie);

    let message = match &preemption {
        PreemptionResult::Evict(_) => available,
        PreemptionResult::NotHelpful(why) | PreemptionResult::NotEligible(why) => {
            format!("{available} {devices}, preemption: {why}{end}")
        }
    };

    ScheduleResult::Unschedulable {
        message,
        plugins,
        preemption,
        misplaced: None,
    }
}

/// Chooses the cheapest eviction. If extenders were asked, only those that they accepted count.
fn choose_victims(
    attempt: &mut SchedulingAttempt<'_>,
    rejected: &[RejectedNode<'_>],
    advice: Option<&ExtenderResults>,
    tie: usize,
) -> PreemptionResult {
    let possible = match candidates(attempt, rejected, tie) {
        Ok(possible) => possible,
        Err(refusal) => return refusal,
    };

    let accepted = match advice {
        Some(advice) => &advice.victims,
        None => &possible,
    };

    match accepted.iter().min_by_key(|victims| victims.cost()) {
        Some(cheapest) => PreemptionResult::Evict(Arc::clone(cheapest)),
        None => PreemptionResult::NotEligible("no candidate node for preemption".to_owned()),
    }
}
