//! The rules of a pod for the pods near it, in a form that is quickly compared with many pods.
//!
//! Upstream: `pkg/scheduler/framework/plugins/interpodaffinity`.

mod terms;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use api_objects::selector::{LabelSelector, LabelSelectorRequirement};

use self::terms::AffinityTerms;
pub(crate) use self::terms::{TermKeys, TooManyTerms};
use super::meter;
use super::view::{Node, Pod, PodAffinityTerm};

/// The labels of each namespace.
pub(crate) type NamespaceLabels = BTreeMap<String, BTreeMap<String, String>>;

/// The pods that a rule selects.
#[derive(Clone, Copy)]
pub(crate) struct PodSelection<'a> {
    /// `None` for any namespace.
    pub(crate) namespaces: Option<&'a [String]>,
    /// `None` selects no pod.
    pub(crate) selector: Option<&'a LabelSelector>,
}

/// One term of an affinity. It selects pods, and applies to the nodes with the same value of a label.
#[derive(Debug, Clone)]
pub(crate) struct AffinityTerm {
    pub(crate) key: String,
    /// Negative for a preferred anti-affinity.
    pub(crate) weight: i64,
    selector: Option<LabelSelector>,
    namespaces: Vec<String>,
    namespace_selector: Option<LabelSelector>,
}

impl AffinityTerm {
    fn of(term: &PodAffinityTerm, owner: &Pod, weight: i64) -> AffinityTerm {
        let mut namespaces = term.namespaces.clone();

        if namespaces.is_empty() && term.namespace_selector.is_none() {
            namespaces.push(owner.metadata.namespace.clone());
        }

        let same = &term.match_label_keys;
        let different = &term.mismatch_label_keys;

        AffinityTerm {
            key: term.topology_key.clone(),
            weight,
            selector: with_label_keys(term.label_selector.as_ref(), same, different, owner),
            namespaces,
            namespace_selector: term.namespace_selector.clone(),
        }
    }

    pub(crate) fn selection(&self) -> PodSelection<'_> {
        let namespaces = self.namespace_selector.is_none().then_some(&self.namespaces[..]);

        PodSelection {
            namespaces,
            selector: self.selector.as_ref(),
        }
    }

    /// The steps of [`AffinityTerm::selects`].
    pub(crate) fn steps(&self) -> usize {
        let selectors =
            [&self.selector, &self.namespace_selector].map(|one| meter::of_selector(one.as_ref()));

        meter::of_texts(&self.namespaces) + selectors[0] + selectors[1]
    }

    pub(crate) fn selects(&self, other: &Pod, namespaces: &NamespaceLabels) -> bool {
        let namespace = &other.metadata.namespace;

        let applies = self.namespaces.contains(namespace)
            || self.namespace_selector.as_ref().is_some_and(|selector| {
                selector.is_empty()
                    || namespaces
                        .get(namespace)
                        .is_some_and(|labels| selector.matches(labels))
            });

        applies
            && self
                .selector
                .as_ref()
                .is_some_and(|selector| selector.matches(&other.metadata.labels))
    }
}

/// The affinity and anti-affinity of one pod.
#[derive(Debug, Clone, Default)]
pub(crate) struct AffinityRules {
    pub(crate) affinity: AffinityTerms,
    pub(crate) anti: AffinityTerms,
    pub(crate) preferred: AffinityTerms,
}

impl AffinityRules {
    pub(crate) fn terms(&self) -> impl Iterator<Item = &AffinityTerm> {
        self.affinity.iter().chain(&*self.anti).chain(&*self.preferred)
    }

    /// `None` if the pod has no rules, as most pods.
    pub(crate) fn of(pod: &Pod) -> Option<Arc<AffinityRules>> {
        let near = &pod.spec.affinity.pod_affinity;
        let apart = &pod.spec.affinity.pod_anti_affinity;

        let required =
            |terms: &[PodAffinityTerm]| terms.iter().map(|term| AffinityTerm::of(term, pod, 0)).collect();

        let liked = near.preferred.iter().map(|term| (term, 1));
        let avoided = apart.preferred.iter().map(|term| (term, -1));

        let rules = AffinityRules {
            affinity: required(&near.required),
            anti: required(&apart.required),
            preferred: liked
                .chain(avoided)
                .map(|(term, sign)| AffinityTerm::of(&term.pod_affinity_term, pod, sign * term.weight))
                .collect(),
        };

        let empty = rules.affinity.is_empty() && rules.anti.is_empty() && rules.preferred.is_empty();
        (!empty).then(|| Arc::new(rules))
    }
}

/// A selector that also requires the pod's own values of the labels in `same`, and other values of those in
/// `different`.
pub(crate) fn with_label_keys(
    selector: Option<&LabelSelector>,
    same: &[String],
    different: &[String],
    pod: &Pod,
) -> Option<LabelSelector> {
    let mut selector = selector?.clone();

    for (keys, operator) in [(same, "In"), (different, "NotIn")] {
        for key in keys {
            if let Some(value) = pod.metadata.labels.get(key) {
                selector.match_expressions.push(LabelSelectorRequirement {
                    key: key.clone(),
                    operator: operator.to_owned(),
                    values: vec![value.clone()],
                });
            }
        }
    }

    Some(selector)
}

/// A number for each domain, by the key and the value of a node label. Domains with zero have no entry.
#[derive(Debug, Default)]
pub(crate) struct DomainCounts(Vec<(String, HashMap<String, i64>)>);

impl DomainCounts {
    pub(crate) fn add(&mut self, key: &str, node: &Node, by: i64) {
        let Some(value) = node.metadata.labels.get(key) else {
            return;
        };

        let at = self
            .0
            .iter()
            .position(|(known, _)| known == key)
            .unwrap_or_else(|| {
                self.0.push((key.to_owned(), HashMap::new()));
                self.0.len() - 1
            });

        let domains = &mut self.0[at].1;
        let number = domains.entry(value.clone()).or_default();
        *number += by;

        if *number == 0 {
            domains.remove(value);
        }

        if domains.is_empty() {
            self.0.remove(at);
        }
    }

    /// `None` if the node does not have the label.
    pub(crate) fn get(&self, key: &str, node: &Node) -> Option<i64> {
        let value = node.metadata.labels.get(key)?;
        let domains = self.0.iter().find(|(known, _)| known == key);

        Some(
            domains
                .and_then(|(_, domains)| domains.get(value))
                .copied()
                .unwrap_or(0),
        )
    }

    /// The sum over all domains of a node.
    pub(crate) fn sum(&self, node: &Node) -> i64 {
        self.0
            .iter()
            .filter_map(|(key, domains)| domains.get(node.metadata.labels.get(key)?))
            .sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
