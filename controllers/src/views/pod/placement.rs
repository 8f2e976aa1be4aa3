//! The rules for the node of a pod.

use std::sync::LazyLock;

use api_objects::node_affinity::{NAME_FIELD, NodeAffinity};
use controller_runtime::{Internable, LabelSelector};
use serde::Deserialize;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Affinity {
    pub(crate) node_affinity: NodeAffinity,
    pub(crate) pod_affinity: PodAffinity,
    pub(crate) pod_anti_affinity: PodAffinity,
}

impl Internable for Affinity {
    fn empty() -> &'static Self {
        static EMPTY: LazyLock<Affinity> = LazyLock::new(Affinity::default);
        &EMPTY
    }
}

impl Affinity {
    /// The name of the node to which the controller of a DaemonSet has bound a pod.
    pub(crate) fn single_node(&self) -> Option<&str> {
        let terms = self
            .node_affinity
            .required
            .iter()
            .flat_map(|required| &required.node_selector_terms);

        let mut fields = terms.flat_map(|term| &term.match_fields);
        let field = fields.find(|field| field.key == NAME_FIELD && field.operator == "In")?;

        match field.values.as_slice() {
            [name] => Some(name),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct PodAffinity {
    #[serde(rename = "requiredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) required: Vec<PodAffinityTerm>,
    #[serde(rename = "preferredDuringSchedulingIgnoredDuringExecution")]
    pub(crate) preferred: Vec<WeightedPodAffinityTerm>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct WeightedPodAffinityTerm {
    pub(crate) weight: i64,
    pub(crate) pod_affinity_term: PodAffinityTerm,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct PodAffinityTerm {
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) namespaces: Vec<String>,
    pub(crate) namespace_selector: Option<LabelSelector>,
    pub(crate) topology_key: String,
    pub(crate) match_label_keys: Vec<String>,
    pub(crate) mismatch_label_keys: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct TopologySpreadConstraint {
    pub(crate) max_skew: i64,
    pub(crate) topology_key: String,
    pub(crate) when_unsatisfiable: String,
    pub(crate) label_selector: Option<LabelSelector>,
    pub(crate) min_domains: Option<i64>,
    pub(crate) node_affinity_policy: Option<String>,
    pub(crate) node_taints_policy: Option<String>,
    pub(crate) match_label_keys: Vec<String>,
}

impl TopologySpreadConstraint {
    pub(crate) fn is_hard(&self) -> bool {
        self.when_unsatisfiable == "DoNotSchedule"
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub(crate) struct PodSchedulingGate {
    pub(crate) name: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Toleration {
    pub(crate) key: String,
    pub(crate) operator: String,
    pub(crate) value: String,
    pub(crate) effect: String,
    pub(crate) toleration_seconds: Option<i64>,
}

impl Toleration {
    /// Whether the pod tolerates a taint.
    pub(crate) fn tolerates(&self, key: &str, value: &str, effect: &str) -> bool {
        if !self.effect.is_empty() && self.effect != effect {
            return false;
        }

        if self.key.is_empty() {
            return self.operator == "Exists";
        }

        if self.key != key {
            return false;
        }

        match self.operator.as_str() {
            "" | "Equal" => self.value == value,
            "Exists" => true,
            "Lt" | "Gt" => match (self.value.parse::<i64>(), value.parse::<i64>()) {
                (Ok(bound), Ok(value)) if self.operator == "Lt" => value < bound,
                (Ok(bound), Ok(value)) => value > bound,
                _ => false,
            },
            _ => false,
        }
    }
}
