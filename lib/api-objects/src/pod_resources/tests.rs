//! Each case is a pod and its totals.

use json_tree::{Value, json};

use super::quantities::{self, ResizeBasis, ResourceQuantities};
use super::*;

fn check(pod: &Value, basis: ResizeBasis, expected: &str) {
    let print = |list: ResourceQuantities| {
        list.iter()
            .map(|(name, amount)| format!("{name}={amount}"))
            .collect::<Vec<_>>()
            .join(" ")
    };

    let requests = quantities::requests(pod, basis);
    let limits = quantities::limits(pod, basis);

    assert_eq!(
        format!("requests {}, limits {}", print(requests), print(limits)).trim(),
        expected,
        "{pod}"
    );
}

/// A container, or its status, that requests this CPU and is limited to it.
fn cpu(amount: &str) -> Value {
    json!({ "name": "c", "resources": { "requests": { "cpu": amount }, "limits": { "cpu": amount } } })
}

fn sidecar(amount: &str) -> Value {
    let mut container = cpu(amount);
    container["restartPolicy"] = "Always".into();
    container
}

#[test]
fn an_init_container_runs_beside_the_sidecars_before_it() {
    for (init_containers, total) in [
        (json!([]), "1500m"),
        (json!([cpu("1")]), "1500m"),
        (json!([cpu("3"), cpu("2")]), "3"),
        (json!([sidecar("1"), sidecar("100m")]), "2600m"),
        (json!([sidecar("100m"), cpu("3")]), "3100m"),
        (json!([cpu("3"), sidecar("100m")]), "3"),
        (json!([cpu("3"), sidecar("1"), cpu("4")]), "5"),
    ] {
        let spec = json!({ "containers": [cpu("1"), cpu("500m")], "initContainers": init_containers });

        check(
            &json!({ "spec": spec }),
            ResizeBasis::Spec,
            &format!("requests cpu={total}, limits cpu={total}"),
        );
    }
}

#[test]
fn pod_level_resources_replace_the_sum_and_the_overhead_is_added() {
    for (mut spec, expected) in [
        (
            json!({ "overhead": { "cpu": "250m" } }),
            "requests cpu=1250m, limits cpu=1250m",
        ),
        (
            json!({ "overhead": { "memory": "1Mi" } }),
            "requests cpu=1 memory=1Mi, limits cpu=1",
        ),
        (
            json!({ "resources": { "requests": { "cpu": "4" } } }),
            "requests cpu=4, limits cpu=1",
        ),
        (
            json!({ "resources": { "limits": { "hugepages-2Mi": "2Mi" } } }),
            "requests cpu=1, limits cpu=1 hugepages-2Mi=2Mi",
        ),
        (
            json!({ "resources": { "requests": { "example.com/gpu": "1" } } }),
            "requests cpu=1, limits cpu=1",
        ),
        (
            json!({ "resources": cpu("4")["resources"], "overhead": { "cpu": "1" } }),
            "requests cpu=5, limits cpu=5",
        ),
        (
            json!({ "resources": { "limits": { "cpu": "0" } }, "overhead": { "cpu": "1" } }),
            "requests cpu=2, limits cpu=0",
        ),
    ] {
        spec["containers"] = json!([cpu("1")]);
        check(&json!({ "spec": spec }), ResizeBasis::Spec, expected);
    }
}

#[test]
fn a_resized_container_counts_with_its_largest_amounts() {
    for (desired, allocated, actual, reason, expected) in [
        ("3", "2", "1", "Deferred", "requests cpu=3, limits cpu=3"),
        ("1", "3", "2", "Deferred", "requests cpu=3, limits cpu=2"),
        ("1", "2", "3", "Deferred", "requests cpu=3, limits cpu=3"),
        ("3", "2", "1", "Infeasible", "requests cpu=2, limits cpu=1"),
    ] {
        let mut status = cpu(actual);
        status["allocatedResources"] = json!({ "cpu": allocated });
        let conditions = json!([{ "type": "PodResizePending", "reason": reason }]);
        let pod = |list: &str, container: Value, statuses: &str| json!({ "spec": { list: [container] }, "status": { statuses: [status], "conditions": conditions } });
        let of_spec = format!("requests cpu={desired}, limits cpu={desired}");

        check(
            &pod("containers", cpu(desired), "containerStatuses"),
            ResizeBasis::SpecAndStatus,
            expected,
        );

        check(
            &pod("containers", cpu(desired), "containerStatuses"),
            ResizeBasis::Spec,
            &of_spec,
        );

        check(
            &pod("initContainers", sidecar(desired), "initContainerStatuses"),
            ResizeBasis::SpecAndStatus,
            expected,
        );

        check(
            &pod("initContainers", cpu(desired), "initContainerStatuses"),
            ResizeBasis::SpecAndStatus,
            &of_spec,
        );
    }
}

#[test]
fn a_status_without_resources_does_not_count() {
    let status = json!({ "containerStatuses": [{ "name": "c", "allocatedResources": { "cpu": "2" } }] });

    check(
        &json!({ "spec": { "containers": [cpu("1")] }, "status": status }),
        ResizeBasis::SpecAndStatus,
        "requests cpu=1, limits cpu=1",
    );
}

#[test]
fn sums_of_integers_do_not_overflow() {
    let largest = || ResourceList::from([("memory".to_owned(), i64::MAX)]);

    assert_eq!(
        requests(
            aggregate([largest(), largest()], []),
            ResourceList::new(),
            &largest()
        ),
        largest()
    );
}
