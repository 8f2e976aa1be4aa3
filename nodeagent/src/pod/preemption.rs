//! Chooses the pods that end so that a critical pod fits on the node.
//!
//! Upstream: `pkg/kubelet/preemption`.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use super::admission::NodeCapacity;
use crate::model::resources::{self, QosClass};
use crate::model::spec;

/// The message of a preempted pod, as upstream.
pub const MESSAGE: &str = "Preempted in order to admit critical pod";

/// Memory, CPU and number of pods.
type ResourceVector = [i128; 3];

/// Returns the pods that make room for a critical pod. `None` if all that may end are not enough.
///
/// Guaranteed pods are chosen only for what all others cannot free, and burstable ones only for what is still missing then.
pub fn victims(pod: &Pod, others: &[Arc<Pod>], capacity: NodeCapacity) -> Option<Vec<Arc<Pod>>> {
    let wanted = room(pod);
    let all = [capacity.memory, capacity.cpu, capacity.pods as i128];

    let missing: ResourceVector = std::array::from_fn(|at| {
        let used: i128 = others.iter().map(|other| room(other)[at]).sum();

        if wanted[at] > 0 {
            used + wanted[at] - all[at]
        } else {
            0
        }
    });

    let mut candidates: Vec<&Arc<Pod>> = others.iter().filter(|other| may_preempt(pod, other)).collect();
    candidates.sort_by(|a, b| spec::uid(a).cmp(spec::uid(b)));
    let mut victims: Vec<&Arc<Pod>> = Vec::new();

    for class in [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort] {
        let mut of_class: Vec<&Arc<Pod>> = candidates
            .extract_if(.., |other| resources::qos(other) == class)
            .collect();

        let mut left = candidates
            .iter()
            .chain(&victims)
            .fold(missing, |left, other| without(left, other));

        while left.iter().any(|amount| *amount > 0) {
            let best =
                (0..of_class.len()).min_by_key(|at| (distance(left, of_class[*at]), room(of_class[*at])))?;

            left = without(left, of_class[best]);
            victims.push(of_class.remove(best));
        }
    }

    Some(victims.into_iter().cloned().collect())
}

/// A static pod has no controller that would replace it.
fn may_preempt(pod: &Pod, other: &Pod) -> bool {
    let priority = |pod: &Pod| spec::spec(pod).priority.unwrap_or(0);
    !spec::is_static(other) && (!resources::is_critical(other) || priority(pod) > priority(other))
}

fn room(pod: &Pod) -> ResourceVector {
    let totals = resources::totals(pod);
    [totals.memory_request, totals.cpu_request, 1]
}

fn without(missing: ResourceVector, pod: &Pod) -> ResourceVector {
    let freed = room(pod);
    std::array::from_fn(|at| missing[at] - freed[at])
}

/// The sum of the squares of the parts that are still missing after the pod has ended.
fn distance(missing: ResourceVector, pod: &Pod) -> i128 {
    let parts = without(missing, pod)
        .into_iter()
        .zip(missing)
        .filter(|(left, missing)| *left > 0 && *missing > 0);

    parts
        .map(|(left, missing)| (left.saturating_mul(1_000_000) / missing).pow(2))
        .sum()
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    /// `g500` is a guaranteed pod that requests 500m, `b500` a burstable one, `e0` one without requests, and `c500` a critical one.
    fn pod(name: &str) -> Arc<Pod> {
        let kind = &name[..1];
        let amounts = json!({"cpu": format!("{}m", &name[1..]), "memory": "1"});

        let resources = match kind {
            "g" => json!({"limits": amounts, "requests": amounts}),
            "e" => json!({}),
            _ => json!({"requests": amounts}),
        };

        let priority = if kind == "c" { 2_000_000_000 } else { 0 };
        let spec = json!({"priority": priority, "containers": [{"name": "c", "resources": resources}]});
        Arc::new(json_tree::from_value(json!({"metadata": {"uid": name}, "spec": spec})).expect("a pod"))
    }

    /// The node has one CPU, and room for four pods.
    #[track_caller]
    fn check(critical: &str, others: &str, expect: Option<&str>) {
        let others: Vec<Arc<Pod>> = others.split(' ').map(pod).collect();

        let victims = victims(
            &pod(critical),
            &others,
            NodeCapacity {
                cpu: 1000,
                memory: 100,
                pods: 4,
            },
        );

        let names = victims.map(|pods| {
            pods.iter()
                .map(|pod| spec::uid(pod))
                .collect::<Vec<_>>()
                .join(" ")
        });

        assert_eq!(names.as_deref(), expect);
    }

    #[test]
    fn the_fewest_and_smallest_pods_of_the_lowest_class_end() {
        check("c100", "b200 b700 g100", Some("b200"));
        check("c600", "b200 b700 g100", Some("b700"));
        check("c900", "b200 b700 g100", Some("b700 b200"));
        check("c500", "b200 g800", Some("g800"));
        check("c900", "b200 g800", Some("g800 b200"));
        check("c100", "b100 b200 g100 e0", Some("e0"));
        check("c500", "c600 b400", None);
        check("c1001", "b1000", None);
    }
}
