//! Counts the work of one attempt to schedule a pod, and ends it at a limit. The lists of a pod have no limit in the API, and
//! each is compared with many nodes or pods.
//!
//! A step is about one lookup of a label. Only what the pod itself asks for is counted, so no other pod can use up its steps.

use std::cell::Cell;

use api_objects::node_affinity::NodeSelectorTerm;
use api_objects::selector::{LabelSelector, LabelSelectorRequirement};

use super::view::Pod;

/// The steps in any cluster, and for each of its nodes and pods. A pod with a list of 5,000 names fits into 5,000 nodes, and
/// one with 50 terms into any number of pods.
const STEPS_MIN: usize = 10_000_000;
const STEPS_A_NODE: usize = 1000;
const STEPS_A_POD: usize = 200;
/// Comparisons of texts that count as one step.
const TEXTS_A_STEP: usize = 4;

pub(crate) struct StepMeter {
    max: usize,
    spent: Cell<usize>,
}

impl StepMeter {
    pub(crate) fn new(nodes: usize, pods: usize) -> StepMeter {
        StepMeter {
            max: STEPS_MIN + nodes * STEPS_A_NODE + pods * STEPS_A_POD,
            spent: Cell::new(0),
        }
    }

    /// Returns false if the work must not be done. Every result of the attempt is then void.
    pub(crate) fn spend(&self, steps: usize) -> bool {
        if !self.is_exceeded() {
            self.spent.set(self.spent.get().saturating_add(steps));
        }

        !self.is_exceeded()
    }

    pub(crate) fn max(&self) -> usize {
        self.max
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.spent.get() > self.max
    }

    pub(crate) fn spent(&self) -> usize {
        self.spent.get().min(self.max)
    }

    /// The message for a pod that has exceeded the limit.
    pub(crate) fn refusal(&self) -> String {
        format!(
            "the pod needs more than {} steps to be compared with the nodes and pods of this cluster; reduce its affinity \
             terms, topology spread constraints, tolerations, host ports, resources or volumes",
            self.max
        )
    }
}

/// The steps to match the node selector and the node affinity of a pod with one node.
pub(crate) fn of_node_affinity(pod: &Pod) -> usize {
    let affinity = &pod.spec.affinity.node_affinity;

    let required = affinity
        .required
        .iter()
        .flat_map(|required| &required.node_selector_terms);

    let terms = required.chain(affinity.preferred.iter().map(|term| &term.preference));

    let steps = |term: &NodeSelectorTerm| {
        1 + of_requirements(&term.match_expressions) + of_requirements(&term.match_fields)
    };

    pod.spec.node_selector.len() + terms.map(steps).sum::<usize>()
}

/// The steps to match a selector with one object.
pub(crate) fn of_selector(selector: Option<&LabelSelector>) -> usize {
    selector.map_or(0, |selector| {
        selector.match_labels.len() + of_requirements(&selector.match_expressions)
    })
}

/// The steps to search a list of texts.
pub(crate) fn of_texts(texts: &[String]) -> usize {
    1 + texts.len() / TEXTS_A_STEP
}

fn of_requirements(requirements: &[LabelSelectorRequirement]) -> usize {
    requirements
        .iter()
        .map(|requirement| of_texts(&requirement.values))
        .sum()
}
