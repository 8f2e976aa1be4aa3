//! Matches nodes against node selectors: those of pods, DaemonSets, persistent volumes and devices.
//!
//! Upstream: `k8s.io/component-helpers/scheduling/corev1/nodeaffinity`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::selector::{LabelSelectorRequirement, includes};

/// The only field of a node that a term can select by.
pub const NAME_FIELD: &str = "metadata.name";

/// The parts of a node that selectors read.
#[derive(Debug, Clone, Copy)]
pub struct NodeIdentity<'a> {
    /// `metadata.name`.
    pub name: &'a str,
    /// `metadata.labels`.
    pub labels: &'a BTreeMap<String, String>,
}

/// `affinity.nodeAffinity` of a pod.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub struct NodeAffinity {
    /// The nodes on which the pod may run; all if it is absent.
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub required: Option<NodeSelector>,
    /// The nodes that the scheduler prefers.
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    pub preferred: Vec<PreferredSchedulingTerm>,
}

/// Selects the nodes that match at least one term.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSelector {
    pub node_selector_terms: Vec<NodeSelectorTerm>,
}

/// Selects the nodes that fulfill all requirements. A term without requirements selects no node.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSelectorTerm {
    pub match_expressions: Vec<LabelSelectorRequirement>,
    pub match_fields: Vec<LabelSelectorRequirement>,
}

/// Adds its weight to the score of the nodes that match the term.
#[allow(missing_docs, reason = "the fields are named as in the API")]
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub struct PreferredSchedulingTerm {
    pub weight: i64,
    pub preference: NodeSelectorTerm,
}

impl NodeAffinity {
    /// Whether a pod with this affinity and this `spec.nodeSelector` may run on the node.
    pub fn allows(&self, node_selector: &BTreeMap<String, String>, node: NodeIdentity<'_>) -> bool {
        includes(node.labels, node_selector)
            && self
                .required
                .as_ref()
                .is_none_or(|required| required.matches(node))
    }

    /// Returns the sum of the weights of the preferred terms that the node matches.
    pub fn score(&self, node: NodeIdentity<'_>) -> i64 {
        self.preferred
            .iter()
            .filter(|term| term.preference.matches(node))
            .map(|term| term.weight)
            .sum()
    }
}

impl NodeSelector {
    /// Whether the node matches at least one term.
    pub fn matches(&self, node: NodeIdentity<'_>) -> bool {
        self.node_selector_terms.iter().any(|term| term.matches(node))
    }
}

impl NodeSelectorTerm {
    /// Whether the term has requirements, and the node fulfills all of them.
    pub fn matches(&self, node: NodeIdentity<'_>) -> bool {
        let has_field =
            |field: &LabelSelectorRequirement| field.accepts((field.key == NAME_FIELD).then_some(node.name));

        !(self.match_expressions.is_empty() && self.match_fields.is_empty())
            && self
                .match_expressions
                .iter()
                .all(|requirement| requirement.matches(node.labels))
            && self.match_fields.iter().all(has_field)
    }
}

#[cfg(test)]
mod tests {
    use json_tree::{Value, from_value, json};

    use super::*;

    fn labels() -> BTreeMap<String, String> {
        from_value(json!({ "rack": "r1", "cores": "8" })).unwrap()
    }

    fn label(key: &str, operator: &str, values: &[&str]) -> Value {
        json!({ "matchExpressions": [{ "key": key, "operator": operator, "values": values }] })
    }

    fn name(operator: &str, value: &str) -> Value {
        json!({ "matchFields": [{ "key": NAME_FIELD, "operator": operator, "values": [value] }] })
    }

    #[test]
    fn a_node_must_fulfill_all_requirements_of_one_term() {
        let in_rack_and = |mut term: Value| {
            term["matchExpressions"] = label("rack", "In", &["r1"])["matchExpressions"].take();
            term
        };

        for (terms, expected) in [
            (json!([]), false),
            (json!([{}]), false),
            (json!([{}, name("In", "a")]), true),
            (json!([name("In", "b"), label("rack", "Exists", &[])]), true),
            (json!([name("In", "b")]), false),
            (json!([name("NotIn", "a")]), false),
            (json!([name("NotIn", "b")]), true),
            (json!([in_rack_and(name("In", "a"))]), true),
            (json!([in_rack_and(name("In", "b"))]), false),
            (json!([label("rack", "In", &["r2", "r1"])]), true),
            (json!([label("rack", "NotIn", &["r1"])]), false),
            (json!([label("zone", "In", &[""])]), false),
            (json!([label("zone", "NotIn", &["z"])]), true),
            (json!([label("zone", "Exists", &[])]), false),
            (json!([label("zone", "DoesNotExist", &[])]), true),
            (json!([label("cores", "Gt", &["7"])]), true),
            (json!([label("cores", "Gt", &["8"])]), false),
            (json!([label("cores", "Lt", &["10"])]), true),
            (json!([label("cores", "Lt", &["10", "11"])]), false),
            (json!([label("rack", "Lt", &["10"])]), false),
            (json!([label("rack", "Like", &["r1"])]), false),
        ] {
            let selector: NodeSelector = from_value(json!({ "nodeSelectorTerms": terms })).unwrap();

            assert_eq!(
                selector.matches(NodeIdentity {
                    name: "a",
                    labels: &labels()
                }),
                expected,
                "{terms}"
            );
        }
    }

    #[test]
    fn a_pod_needs_both_its_node_selector_and_its_required_affinity() {
        let only = |node: &str| json!({ "nodeSelectorTerms": [name("In", node)] });

        for (rack, required, expected) in [
            ("r1", Value::Null, true),
            ("r2", Value::Null, false),
            ("r1", only("a"), true),
            ("r2", only("a"), false),
            ("r1", only("b"), false),
        ] {
            let affinity = NodeAffinity {
                required: from_value(required).unwrap(),
                preferred: Vec::new(),
            };

            let selector = [("rack".to_owned(), rack.to_owned())].into();

            let node = NodeIdentity {
                name: "a",
                labels: &labels(),
            };

            assert_eq!(affinity.allows(&selector, node), expected, "{rack} {affinity:?}");
        }
    }

    #[test]
    fn an_empty_preference_adds_no_weight() {
        let preferred = json!([
            { "weight": 1, "preference": name("In", "a") },
            { "weight": 2, "preference": name("In", "b") },
            { "weight": 4, "preference": label("rack", "Exists", &[]) },
            { "weight": 8, "preference": {} },
        ]);

        let affinity = NodeAffinity {
            required: None,
            preferred: from_value(preferred).unwrap(),
        };

        assert_eq!(
            affinity.score(NodeIdentity {
                name: "a",
                labels: &labels()
            }),
            5
        );
    }
}
