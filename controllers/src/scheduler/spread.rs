//! Counts the pods that a topology spread constraint selects in each domain.
//!
//! Upstream: `pkg/scheduler/framework/plugins/podtopologyspread`.

use std::collections::BTreeMap;

use controller_runtime::LabelSelector;

use super::domains::NONE;
use super::filter::{IncomingPod, node_matches, untolerated};
use super::meter;
use super::node_state::NodeState;
use super::rules::{PodSelection, with_label_keys};
use super::snapshot::SchedulerSnapshot;
use super::view::{Node, Pod, TopologySpreadConstraint};

/// The owners whose pods are spread by default.
const OWNERS: [&str; 3] = ["ReplicaSet", "ReplicationController", "StatefulSet"];

pub(crate) struct TopologySpread {
    pub(crate) constraint: TopologySpreadConstraint,
    members: SpreadPods,
    /// Number of pods by value of the label. For a hard constraint, empty domains have an entry too.
    counts: BTreeMap<String, i64>,
    /// Number of domains by their number of pods.
    levels: BTreeMap<i64, usize>,
    /// Whether the constraint selects its own pod.
    selects_itself: bool,
    /// The steps to find out whether a pod is a member.
    steps: usize,
}

/// The pods that are spread.
#[derive(Clone)]
enum SpreadPods {
    Selected(Option<LabelSelector>),
    /// The pods with the controller of this uid.
    Owned(String),
}

impl TopologySpread {
    /// The hard or the soft constraints of a pod. Without any, the replicas of an owner and the endpoints of a Service get
    /// those of the profile.
    pub(crate) fn all(
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
        hard: bool,
    ) -> Vec<TopologySpread> {
        let pod = &*incoming.pod;
        let own = &pod.spec.topology_spread_constraints;

        let members = |constraint: &TopologySpreadConstraint| {
            if !own.is_empty() {
                let selector = constraint.label_selector.as_ref();
                let selector = with_label_keys(selector, &constraint.match_label_keys, &[], pod);

                // Unlike elsewhere in the API, an empty selector selects no pod here.
                return Some(SpreadPods::Selected(
                    selector.filter(|selector| !selector.is_empty()),
                ));
            }

            match pod
                .metadata
                .controller()
                .filter(|owner| OWNERS.contains(&owner.kind.as_str()))
            {
                Some(owner) => Some(SpreadPods::Owned(owner.uid.clone())),
                None => snapshot
                    .services_selector(pod)
                    .map(|selector| SpreadPods::Selected(Some(selector))),
            }
        };

        let constraints = if own.is_empty() {
            &incoming.profile.default_spread
        } else {
            own
        };

        let constraints = constraints
            .iter()
            .filter(|constraint| constraint.is_hard() == hard);

        constraints
            .take_while(|_| incoming.meter.spend(snapshot.count()))
            .filter_map(|constraint| {
                Some(TopologySpread::new(
                    constraint,
                    members(constraint)?,
                    incoming,
                    snapshot,
                ))
            })
            .collect()
    }

    fn new(
        constraint: &TopologySpreadConstraint,
        members: SpreadPods,
        incoming: &IncomingPod,
        snapshot: &SchedulerSnapshot,
    ) -> TopologySpread {
        let pod = &*incoming.pod;

        let mut spread = TopologySpread {
            steps: match &members {
                SpreadPods::Selected(selector) => 1 + meter::of_selector(selector.as_ref()),
                SpreadPods::Owned(_) => 1,
            },
            constraint: constraint.clone(),
            selects_itself: members.include(pod, pod),
            members: members.clone(),
            counts: BTreeMap::new(),
            levels: BTreeMap::new(),
        };

        if constraint.is_hard() {
            snapshot
                .nodes()
                .for_each(|(node, _)| spread.add(incoming, node, 0));
        }

        match members {
            SpreadPods::Owned(uid) => snapshot
                .owned(&uid)
                .for_each(|(node, pods)| spread.add(incoming, node, pods)),
            SpreadPods::Selected(selector) => {
                let namespaces = Some(std::slice::from_ref(&pod.metadata.namespace));

                snapshot
                    .selected(PodSelection {
                        namespaces,
                        selector: selector.as_ref(),
                    })
                    .for_each(|(placed, node)| spread.shift(incoming, &placed.pod, node, 1))
            }
        }

        spread
    }

    /// Counts `other` on a node `by` times more.
    pub(crate) fn shift_all(
        all: &mut [TopologySpread],
        incoming: &IncomingPod,
        (other, node): (&Pod, &Node),
        by: i64,
    ) {
        let affordable = all.iter_mut().take_while(|_| !incoming.meter.is_exceeded());
        affordable.for_each(|spread| spread.shift(incoming, other, node, by));
    }

    fn shift(&mut self, incoming: &IncomingPod, other: &Pod, node: &Node, by: i64) {
        if incoming.meter.spend(self.steps) && self.members.include(&incoming.pod, other) {
            self.add(incoming, node, by);
        }
    }

    fn add(&mut self, incoming: &IncomingPod, node: &Node, by: i64) {
        let is_counted = || incoming.spend_on(node) && eligible(&self.constraint, &incoming.pod, node);

        let Some(domain) = self.domain(node).filter(|_| is_counted()) else {
            return;
        };

        let before = self.counts.get(domain).copied();

        if let Some(before) = before {
            let level = self.levels.remove(&before).expect("each count has a level");
            self.levels.extend((level > 1).then_some((before, level - 1)));
        }

        let after = before.unwrap_or(0) + by;
        self.counts.insert(domain.to_owned(), after);
        *self.levels.entry(after).or_default() += 1;
    }

    pub(crate) fn domain<'a>(&self, node: &'a Node) -> Option<&'a str> {
        node.metadata
            .labels
            .get(&self.constraint.topology_key)
            .map(String::as_str)
    }

    pub(crate) fn count(&self, domain: &str) -> i64 {
        self.counts.get(domain).copied().unwrap_or(0)
    }

    /// For each node, the number of its domain and the pods in that. Without the label, they are [`NONE`] and zero.
    pub(crate) fn counts_near(
        &self,
        snapshot: &SchedulerSnapshot,
        nodes: &[(&Node, &NodeState)],
    ) -> Vec<(usize, i64)> {
        let slots = nodes.iter().map(|(node, state)| (*node, state.slot));

        snapshot
            .topologies
            .read(&self.constraint.topology_key, slots, |numbers, domains| {
                if self.counts.len() > nodes.len() {
                    let count = |node| self.domain(node).map_or(0, |domain| self.count(domain));

                    return numbers
                        .into_iter()
                        .zip(nodes)
                        .map(|(number, (node, _))| (number, count(node)))
                        .collect();
                }

                let mut counts = vec![0; domains.bound()];

                for (domain, count) in &self.counts {
                    domains
                        .number(domain)
                        .into_iter()
                        .for_each(|number| counts[number] = *count);
                }

                debug_assert_eq!(counts[NONE], 0);

                numbers
                    .into_iter()
                    .map(|number| (number, counts[number]))
                    .collect()
            })
    }

    /// How many more pods than the emptiest domain this one would have with the pod.
    pub(crate) fn skew(&self, domain: &str) -> i64 {
        let domains = i64::try_from(self.counts.len()).unwrap_or(i64::MAX);

        let least = self
            .levels
            .first_key_value()
            .filter(|_| domains >= self.constraint.min_domains.unwrap_or(1));

        self.count(domain) + i64::from(self.selects_itself) - least.map_or(0, |(count, _)| *count)
    }
}

impl SpreadPods {
    fn include(&self, pod: &Pod, other: &Pod) -> bool {
        let other = &other.metadata;

        !other.deleting()
            && match self {
                SpreadPods::Owned(uid) => other.controller().is_some_and(|owner| owner.uid == *uid),
                SpreadPods::Selected(selector) => {
                    other.namespace == pod.metadata.namespace
                        && selector
                            .as_ref()
                            .is_some_and(|selector| selector.matches(&other.labels))
                }
            }
    }
}

/// Whether a node and its pods count for a constraint.
fn eligible(constraint: &TopologySpreadConstraint, pod: &Pod, node: &Node) -> bool {
    let honors_affinity = constraint.node_affinity_policy.as_deref() != Some("Ignore");
    let honors_taints = constraint.node_taints_policy.as_deref() == Some("Honor");
    let constraints = pod.spec.topology_spread_constraints.iter();

    constraints
        .filter(|other| other.when_unsatisfiable == constraint.when_unsatisfiable)
        .all(|other| node.metadata.labels.contains_key(&other.topology_key))
        && (!honors_affinity || node_matches(pod, node))
        && (!honors_taints || untolerated(pod, node).is_none())
}
