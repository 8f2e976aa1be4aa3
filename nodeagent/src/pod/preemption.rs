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

/// Memory, CPU, the number of pods, and the number of devices of each resource that the critical pod needs.
type ResourceVector = Vec<i128>;

/// A pod that may end, with what that frees.
struct Candidate<'a> {
    pod: &'a Arc<Pod>,
    room: ResourceVector,
}

/// Returns the pods that make room for a critical pod. `None` if all that may end are not enough. `devices` has
/// the number of healthy devices by resource.
///
/// Guaranteed pods are chosen only for what all others cannot free, and burstable ones only for what is still missing then.
pub fn victims(
    pod: &Pod,
    others: &[Arc<Pod>],
    capacity: NodeCapacity,
    devices: &[(String, usize)],
) -> Option<Vec<Arc<Pod>>> {
    let mut all = vec![capacity.memory, capacity.cpu, capacity.pods as i128];
    all.extend(devices.iter().map(|(_, count)| *count as i128));

    let mut candidates: Vec<Candidate<'_>> = others
        .iter()
        .map(|other| Candidate {
            pod: other,
            room: room(other, devices),
        })
        .collect();

    let lack = |(at, wanted): (usize, i128)| {
        let used: i128 = candidates.iter().map(|other| other.room[at]).sum();
        if wanted > 0 { used + wanted - all[at] } else { 0 }
    };

    let missing: ResourceVector = room(pod, devices).into_iter().enumerate().map(lack).collect();

    candidates.retain(|other| may_preempt(pod, other.pod));
    candidates.sort_by(|a, b| spec::uid(a.pod).cmp(spec::uid(b.pod)));
    let mut victims: Vec<Candidate<'_>> = Vec::new();

    for class in [QosClass::Guaranteed, QosClass::Burstable, QosClass::BestEffort] {
        let mut of_class: Vec<Candidate<'_>> = candidates
            .extract_if(.., |other| resources::qos(other.pod) == class)
            .collect();

        let mut left = candidates
            .iter()
            .chain(&victims)
            .fold(missing.clone(), |left, other| without(&left, &other.room));

        while left.iter().any(|amount| *amount > 0) {
            let cost = |at: &usize| (distance(&left, &of_class[*at].room), of_class[*at].room.clone());
            let best = (0..of_class.len()).min_by_key(cost)?;

            left = without(&left, &of_class[best].room);
            victims.push(of_class.remove(best));
        }
    }

    Some(victims.iter().map(|victim| Arc::clone(victim.pod)).collect())
}

/// A static pod has no controller that would replace it.
fn may_preempt(pod: &Pod, other: &Pod) -> bool {
    let priority = |pod: &Pod| spec::spec(pod).priority.unwrap_or(0);
    !spec::is_static(other) && (!resources::is_critical(other) || priority(pod) > priority(other))
}

fn room(pod: &Pod, devices: &[(String, usize)]) -> ResourceVector {
    let totals = resources::totals(pod);
    let counts = devices
        .iter()
        .map(|(resource, _)| resources::device_count(pod, resource));

    [totals.memory_request, totals.cpu_request, 1]
        .into_iter()
        .chain(counts)
        .collect()
}

fn without(missing: &[i128], freed: &[i128]) -> ResourceVector {
    missing
        .iter()
        .zip(freed)
        .map(|(missing, freed)| missing - freed)
        .collect()
}

/// The sum of the squares of the parts that are still missing after the pod has ended.
fn distance(missing: &[i128], freed: &[i128]) -> i128 {
    let parts = without(missing, freed)
        .into_iter()
        .zip(missing.iter().copied())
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
            &[],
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
