//! Decides whether pressure on the node, or its shutdown, keeps a new pod away.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Pod, Taint};

use super::failure::{PodFailure, PodFailureReason};
use super::resources::{self, QosClass};
use super::spec;

/// The condition of a node that is short of memory.
pub const MEMORY: &str = "MemoryPressure";

/// The state of the node that keeps new pods away.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodePressure {
    /// Types of the conditions that are true.
    pub conditions: BTreeSet<&'static str>,
    pub is_shutting_down: bool,
    /// The taints of the Node with the effect NoExecute.
    pub taints: Vec<Taint>,
}

impl NodePressure {
    /// The reason why the node rejects a new pod now.
    pub fn refusal(&self, pod: &Pod) -> Option<PodFailure> {
        if self.is_shutting_down {
            return Some(PodFailure {
                reason: PodFailureReason::NodeShutdown,
                message: "Pod was rejected as the node is shutting down.".into(),
            });
        }

        let mut tolerations = spec::spec(pod).tolerations.iter().flatten();

        let bears_memory = resources::qos(pod) != QosClass::BestEffort
            || tolerations.any(|one| {
                matches!(
                    one.key.as_deref(),
                    None | Some("" | "node.kubernetes.io/memory-pressure")
                ) && matches!(one.effect.as_deref(), None | Some("" | "NoSchedule"))
            });

        if resources::is_critical(pod)
            || self
                .conditions
                .iter()
                .all(|condition| *condition == MEMORY && bears_memory)
        {
            return None;
        }

        let conditions = self.conditions.iter().copied().collect::<Vec<_>>().join(" ");

        Some(PodFailure {
            reason: PodFailureReason::Evicted,
            message: format!("The node had condition: [{conditions}]. "),
        })
    }
}

#[cfg(test)]
mod tests {
    use json_tree::{from_value, json};

    use super::*;

    #[test]
    fn pressure_keeps_new_pods_away_unless_they_can_bear_it() {
        let burstable = json!([{ "name": "a", "resources": { "requests": { "memory": "1" } } }]);
        let tolerating = |effect| json!([{ "operator": "Exists", "effect": effect }]);

        for (condition, spec, is_refused) in [
            (MEMORY, json!({ "containers": [] }), true),
            (MEMORY, json!({ "containers": burstable }), false),
            (
                MEMORY,
                json!({ "containers": [], "tolerations": tolerating("NoSchedule") }),
                false,
            ),
            (
                MEMORY,
                json!({ "containers": [], "tolerations": tolerating("NoExecute") }),
                true,
            ),
            ("DiskPressure", json!({ "containers": burstable }), true),
            (
                "DiskPressure",
                json!({ "containers": [], "priority": 2_000_000_000 }),
                false,
            ),
        ] {
            let pressure = NodePressure {
                conditions: [condition].into(),
                ..NodePressure::default()
            };

            let pod = from_value(json!({ "spec": spec })).unwrap();
            assert_eq!(pressure.refusal(&pod).is_some(), is_refused, "{condition} {spec}");
        }
    }

    #[test]
    fn a_node_that_shuts_down_rejects_even_critical_pods() {
        let pod = from_value(json!({"spec": {"containers": [], "priority": 2_000_000_000}})).unwrap();

        let pressure = NodePressure {
            is_shutting_down: true,
            ..NodePressure::default()
        };

        assert_eq!(
            pressure.refusal(&pod).map(|refusal| refusal.reason),
            Some(PodFailureReason::NodeShutdown)
        );
    }
}
