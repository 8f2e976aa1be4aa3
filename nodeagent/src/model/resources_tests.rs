//! Tests of QoS classes and limits. A pod is described by the resources of the pod itself and of its containers.

use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Pod;

use super::resources::{self, HostProperties, container_resources, pod_limits, qos, totals};
use super::spec;

fn pod(pod_level: &Value, containers: &[Value]) -> Pod {
    let containers: Vec<Value> = containers
        .iter()
        .enumerate()
        .map(|(index, resources)| json!({"name": format!("c{index}"), "resources": resources}))
        .collect();

    let mut spec = json!({"containers": containers});

    if !pod_level.is_null() {
        spec["resources"] = pod_level.clone();
    }

    json_tree::from_value(json!({"metadata": {"uid": "u"}, "spec": spec})).expect("a valid pod")
}

fn host() -> HostProperties {
    HostProperties {
        memory_bytes: 1 << 30,
        ..HostProperties::default()
    }
}

#[test]
fn pod_level_resources_decide_the_class() {
    let both = json!({"cpu": "1", "memory": "1Gi"});
    let same = json!({"requests": both, "limits": both});

    let check = |level: &Value, containers: &[Value], expected: &str| {
        assert_eq!(
            qos(&pod(level, containers)).to_string(),
            expected,
            "{level} {containers:?}"
        );
    };

    check(&Value::Null, &[json!({})], "BestEffort");
    check(&Value::Null, &[same.clone(), same.clone()], "Guaranteed");
    check(&Value::Null, &[same.clone(), json!({})], "Burstable");

    check(
        &Value::Null,
        &[json!({"limits": both, "requests": {"cpu": "0", "memory": "1Gi"}})],
        "Burstable",
    );

    check(&same, &[json!({})], "Guaranteed");

    check(
        &json!({"limits": both, "requests": {"cpu": "1", "memory": "1"}}),
        &[same],
        "Burstable",
    );

    check(&json!({"requests": {"cpu": "1"}}), &[json!({})], "Burstable");
}

#[test]
fn the_stored_class_takes_precedence() {
    let mut pod = pod(&Value::Null, &[json!({})]);
    pod.status = Some(json_tree::from_value(json!({"qosClass": "Guaranteed"})).expect("a valid status"));
    assert_eq!(qos(&pod).to_string(), "Guaranteed");
}

#[test]
fn limits_of_the_pod_apply_to_its_containers_together() {
    let level =
        json!({"requests": {"cpu": "1", "memory": "64Mi"}, "limits": {"cpu": "2", "memory": "128Mi"}});

    let own = json!({"requests": {"cpu": "100m"}, "limits": {"cpu": "500m", "memory": "32Mi"}});
    let pod = pod(&level, &[own, json!({})]);
    let limits = pod_limits(&pod, &["2MB".into()]);

    assert_eq!(
        (limits.cpu_shares, limits.cpu_quota, limits.memory),
        (Some(1024), Some(200_000), Some(128 << 20))
    );

    assert_eq!(limits.huge_pages["2MB"], 0);

    let of = |index: usize| {
        let found = container_resources(&pod, &spec::main_containers(&pod)[index], &host());
        (found.cpu_shares, found.cpu_quota, found.memory_limit_in_bytes)
    };

    assert_eq!(of(0), (102, 50_000, 32 << 20));
    assert_eq!(of(1), (2048, 200_000, 128 << 20));
}

#[test]
fn a_pod_without_limits_for_all_containers_has_none() {
    let limited = json!({"limits": {"cpu": "1", "memory": "1Gi"}});
    let of = |containers: &[Value]| totals(&pod(&Value::Null, containers));
    assert_eq!(of(&[limited.clone(), limited.clone()]).cpu_limit, Some(2000));
    assert_eq!(of(&[limited.clone(), json!({})]).cpu_limit, None);
    assert_eq!(of(&[limited.clone(), limited]).memory_request, 2 << 30);
}

#[test]
fn huge_pages_and_swap_are_limited_where_the_kernel_can() {
    let own = json!({"limits": {"memory": "1Gi", "hugepages-2Mi": "4Mi"}});
    let pod = pod(&Value::Null, &[own]);

    let on = |is_v2| HostProperties {
        is_v2,
        limits_swap: true,
        page_sizes: vec!["1GB".into(), "2MB".into()],
        ..host()
    };

    let v1 = container_resources(&pod, &spec::main_containers(&pod)[0], &on(false));

    let pages: Vec<_> = v1
        .hugepage_limits
        .iter()
        .map(|page| (page.page_size.as_str(), page.limit))
        .collect();

    assert_eq!(pages, [("1GB", 0), ("2MB", 4 << 20)]);
    assert_eq!(v1.memory_swap_limit_in_bytes, 1 << 30);
    assert!(v1.unified.is_empty());
    let v2 = container_resources(&pod, &spec::main_containers(&pod)[0], &on(true));
    assert_eq!(v2.memory_swap_limit_in_bytes, 0);
    assert_eq!(v2.unified["memory.swap.max"], "0");
}

#[test]
fn the_sandbox_has_the_needs_of_its_containers_and_the_overhead_apart() {
    let own = json!({"limits": {"cpu": "500m", "memory": "1Mi"}});
    let mut pod = pod(&Value::Null, &[own.clone(), own]);

    let sizes = |pod: &Pod| {
        resources::sandbox_resources(pod)
            .map(|own| (own.cpu_shares, own.cpu_quota, own.memory_limit_in_bytes))
    };

    assert_eq!(sizes(&pod), [(0, 0, 0), (1024, 100_000, 2 << 20)]);

    pod.spec.get_or_insert_default().overhead =
        json_tree::from_value(json!({"cpu": "250m", "memory": "4Mi"})).ok();

    assert_eq!(sizes(&pod), [(256, 25_000, 4 << 20), (1024, 100_000, 2 << 20)]);
}

#[test]
fn containers_that_requested_little_are_killed_first() {
    let score = |level: &Value, own: Value, node: &HostProperties| {
        let pod = pod(level, &[own, json!({})]);
        container_resources(&pod, &spec::main_containers(&pod)[0], node).oom_score_adj
    };

    let half = json!({"requests": {"memory": "512Mi"}});
    assert_eq!(score(&Value::Null, json!({}), &host()), 1000);
    assert_eq!(score(&Value::Null, half.clone(), &host()), 500);

    // What the pod requests beyond its containers counts for each of them in equal parts.
    assert_eq!(score(&half, json!({}), &host()), 750);
    let all = json!({"cpu": "1", "memory": "1Gi"});
    let guaranteed = json!({"requests": all, "limits": all});
    assert_eq!(score(&guaranteed, json!({}), &host()), -997);

    assert_eq!(
        score(
            &guaranteed,
            json!({}),
            &HostProperties {
                restrict_oom_score_adj: true,
                ..host()
            }
        ),
        0
    );
}

#[test]
fn the_status_has_the_sums() {
    let own = json!({"requests": {"cpu": "250m", "memory": "32Mi"}, "limits": {"memory": "64Mi"}});
    let summary = resources::summary(&pod(&Value::Null, &[own.clone(), own]));
    let expected = json!({"requests": {"cpu": "500m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}});
    assert_eq!(json_tree::to_value(summary).expect("JSON"), expected);
}

#[test]
fn a_fraction_of_a_byte_is_a_limit_and_is_reported_as_written() {
    let pod = pod(
        &Value::Null,
        &[json!({"limits": {"memory": "400m"}, "requests": {"memory": "10m"}})],
    );

    let container = &spec::main_containers(&pod)[0];

    assert_eq!(
        container_resources(&pod, container, &host()).memory_limit_in_bytes,
        1
    );

    assert_eq!(totals(&pod).memory_limit, Some(1));
    let expected = json!({"limits": {"memory": "400m"}, "requests": {"memory": "10m"}});
    assert_eq!(json!(resources::summary(&pod)), expected);
}
