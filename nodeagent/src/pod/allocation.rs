//! Resizes that the node has not accepted yet.
//!
//! The workers see each pod with the resources that the node has allocated. A resize changes them as soon as the pod
//! fits beside the others with its new requests.
//!
//! Upstream: `pkg/kubelet/allocation`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};

use crate::model::resources::{self, QosClass};
use crate::model::spec;

/// The pods with a resize that waits, by uid.
#[derive(Debug, Default)]
pub struct PendingResizes {
    pods: BTreeMap<String, PendingResize>,
    /// Number of resizes so far, which orders them by age.
    count: u64,
}

#[derive(Debug)]
struct PendingResize {
    /// The pod as the API server has it.
    pod: Pod,
    /// The resources that the node has allocated.
    allocated: Pod,
    age: u64,
}

impl PendingResizes {
    /// Returns the pod with its allocated resources. If it wants others, they wait.
    pub fn hold(&mut self, pod: Pod, allocated: &Pod) -> Pod {
        let uid = spec::uid(&pod);

        if is_same(&pod, allocated) || spec::is_deleting(&pod) || spec::is_finished(&pod) {
            self.pods.remove(uid);
            return pod;
        }

        let held = with_resources(&pod, allocated);
        self.count += 1;
        let age = self.pods.get(uid).map_or(self.count, |before| before.age);

        self.pods.insert(
            uid.to_owned(),
            PendingResize {
                allocated: held.clone(),
                age,
                pod,
            },
        );

        held
    }

    /// Returns the pod with its allocated resources, if it wants others.
    pub fn held(&self, uid: &str) -> Option<&Pod> {
        self.pods.get(uid).map(|wanted| &wanted.allocated)
    }

    /// Removes and returns the pod with the resources that it wants.
    pub fn take(&mut self, uid: &str) -> Option<Pod> {
        self.pods.remove(uid).map(|wanted| wanted.pod)
    }

    /// Returns the pods in the order in which the node looks at them: first those that need no more than before, then by
    /// priority, class and age.
    pub fn in_order(&self) -> Vec<Pod> {
        let mut all: Vec<&PendingResize> = self.pods.values().collect();

        all.sort_by_key(|wanted| {
            let before = resources::totals(&wanted.allocated);
            let after = resources::totals(&wanted.pod);

            let grows =
                after.cpu_request > before.cpu_request || after.memory_request > before.memory_request;

            let priority = spec::spec(&wanted.pod).priority.unwrap_or(0);

            (
                grows,
                Reverse(priority),
                resources::qos(&wanted.pod) != QosClass::Guaranteed,
                wanted.age,
            )
        });

        all.into_iter().map(|wanted| wanted.pod.clone()).collect()
    }
}

/// Returns the pod with the resources that its last status reports. An agent that starts knows no others.
pub fn of_status(pod: &Pod) -> Pod {
    let mut found = pod.clone();
    let Some(status) = &pod.status else { return found };
    let Some(spec) = &mut found.spec else { return found };

    if let (Some(own), Some(reported)) = (&mut spec.resources, &status.resources) {
        for (own, reported) in [
            (&mut own.requests, &reported.requests),
            (&mut own.limits, &reported.limits),
        ] {
            for (name, quantity) in own.iter_mut().flatten() {
                if let Some(reported) = reported.as_ref().and_then(|reported| reported.get(name)) {
                    quantity.clone_from(reported);
                }
            }
        }
    }

    for container in resizable(spec) {
        let mut statuses = spec::container_statuses(status);

        let Some(reported) = statuses.find(|status| status.name == container.name) else {
            continue;
        };

        // The node allocates the requests before the limits of the running container follow.
        if let (Some(resources), Some(requests)) = (&reported.resources, &reported.allocated_resources) {
            container.resources = Some(ResourceRequirements {
                requests: Some(requests.clone()),
                ..resources.clone()
            });
        }
    }

    found
}

/// Returns the containers whose resources a resize may change.
fn resizable(spec: &mut k8s_openapi::api::core::v1::PodSpec) -> impl Iterator<Item = &mut Container> {
    spec.init_containers
        .iter_mut()
        .flatten()
        .chain(&mut spec.containers)
}

/// Whether both pods have the same CPU and memory.
fn is_same(a: &Pod, b: &Pod) -> bool {
    let of = |pod: &Pod| {
        let containers =
            spec::containers(pod).map(|(_, container)| resources::amounts(pod, container.resources.as_ref()));

        (resources::totals(pod), containers.collect::<Vec<_>>())
    };

    of(a) == of(b)
}

/// Returns `pod` with the resources of `from`.
fn with_resources(pod: &Pod, from: &Pod) -> Pod {
    let mut pod = pod.clone();
    let Some(spec) = &mut pod.spec else { return pod };
    spec.resources.clone_from(&spec::spec(from).resources);

    for container in spec
        .init_containers
        .iter_mut()
        .flatten()
        .chain(&mut spec.containers)
    {
        if let Some((_, allocated)) = spec::container(from, &container.name) {
            container.resources.clone_from(&allocated.resources);
        }
    }

    pod
}

#[cfg(test)]
mod tests {
    use json_tree::json;

    use super::*;

    fn pod(uid: &str, cpu: &str, priority: i32) -> Pod {
        let containers = json!([{"name": "c", "resources": {"requests": {"cpu": cpu}}}]);
        let pod = json!({"metadata": {"uid": uid}, "spec": {"priority": priority, "containers": containers}});
        json_tree::from_value(pod).expect("a valid pod")
    }

    fn cpu(pod: &Pod) -> i128 {
        resources::totals(pod).cpu_request
    }

    #[test]
    fn a_resize_waits_until_it_is_taken() {
        let mut waiting = PendingResizes::default();
        assert_eq!(cpu(&waiting.hold(pod("a", "2", 0), &pod("a", "1", 0))), 1000);
        assert_eq!(cpu(&waiting.take("a").expect("it waits")), 2000);

        // Other spellings of the same amount are no resize.
        waiting.hold(pod("a", "1000m", 0), &pod("a", "1", 0));
        assert!(waiting.take("a").is_none());

        // Neither is a resize that is undone before it is accepted.
        waiting.hold(pod("a", "2", 0), &pod("a", "1", 0));
        waiting.hold(pod("a", "1", 0), &pod("a", "1", 0));
        assert!(waiting.in_order().is_empty());
    }

    #[test]
    fn shrinking_pods_come_first_and_then_important_ones() {
        let mut waiting = PendingResizes::default();

        for (uid, wanted, priority) in [
            ("old", "2", 0),
            ("new", "2", 0),
            ("important", "2", 7),
            ("less", "500m", 0),
        ] {
            waiting.hold(pod(uid, wanted, priority), &pod(uid, "1", priority));
        }

        let order: Vec<String> = waiting
            .in_order()
            .iter()
            .map(|pod| spec::uid(pod).to_owned())
            .collect();

        assert_eq!(order, ["less", "important", "old", "new"]);
    }

    #[test]
    fn a_new_agent_reads_the_allocation_from_the_status() {
        let mut resized = pod("a", "2", 0);

        let status = json!({"containerStatuses": [{"name": "c", "image": "", "imageID": "", "ready": true,
            "restartCount": 0, "allocatedResources": {"cpu": "1"}, "resources": {"requests": {"cpu": "1"}}}]});

        resized.status = Some(json_tree::from_value(status).expect("a valid status"));
        assert_eq!(cpu(&of_status(&resized)), 1000);
    }
}
