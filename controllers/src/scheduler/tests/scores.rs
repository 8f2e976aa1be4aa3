//! The points that single plugins give to the nodes a1 and b1. The expected values follow from upstream's formulas.

use super::*;

fn cluster(placed: &[(Arc<Pod>, &str)]) -> SchedulerSnapshot {
    let mut snapshot = SchedulerSnapshot::default();

    ["a1", "b1"]
        .into_iter()
        .for_each(|name| snapshot.put_node(node(name, json!({}))));

    for (pod, node) in placed {
        snapshot.place(Arc::clone(pod), node);
    }

    snapshot
}

fn scores(profile: SchedulerProfile, spec: Value, snapshot: &SchedulerSnapshot) -> Vec<i64> {
    scores_with(
        &mut EquivalenceCache::default(),
        &Arc::new(profile),
        &pod("w", spec),
        snapshot,
    )
}

fn asking(requests: Value) -> Value {
    json!({ "containers": [{ "resources": { "requests": requests } }] })
}

#[test]
fn a_missing_request_counts_with_a_default_and_zero_does_not() {
    let snapshot = cluster(&[(pod("x", json!({})), "a1")]);

    assert_eq!(
        scores(only(SchedulerPlugin::NodeResourcesFit), json!({}), &snapshot),
        [95, 97]
    );

    let nothing = asking(json!({ "cpu": "0", "memory": "0" }));

    assert_eq!(
        scores(only(SchedulerPlugin::NodeResourcesFit), nothing, &snapshot),
        [97, 100]
    );
}

#[test]
fn a_ratio_leaves_out_scores_of_zero_and_is_rounded() {
    let profile = |is_ratio| SchedulerProfile {
        shape: vec![(0, 0), (100, 100)],
        is_ratio,
        ..only(SchedulerPlugin::NodeResourcesFit)
    };

    for (memory, is_ratio, expected) in [
        ("0", true, 25),
        ("0", false, 12),
        ("4Gi", true, 38),
        ("4Gi", false, 37),
    ] {
        let spec = asking(json!({ "cpu": "1", "memory": memory }));

        assert_eq!(
            scores(profile(is_ratio), spec, &cluster(&[])),
            [expected; 2],
            "{memory} {is_ratio}"
        );
    }
}

#[test]
fn huge_pages_count_only_for_a_pod_that_requests_them() {
    let mut snapshot = cluster(&[]);

    snapshot.put_node(node(
        "a1",
        json!({ "status": { "allocatable": { "hugepages-2Mi": "4Mi" } } }),
    ));

    let profile = || SchedulerProfile {
        scored: vec![("hugepages-2Mi".to_owned(), 1)],
        ..only(SchedulerPlugin::NodeResourcesFit)
    };

    assert_eq!(scores(profile(), json!({}), &snapshot), [0, 0]);

    assert_eq!(
        scores(profile(), asking(json!({ "hugepages-2Mi": "2Mi" })), &snapshot),
        [50, 0]
    );
}

#[test]
fn a_pod_that_evens_out_a_node_scores_higher_there() {
    let snapshot = cluster(&[(pod("x", cpu("2")), "a1")]);
    let balance = || only(SchedulerPlugin::NodeResourcesBalancedAllocation);

    assert_eq!(
        scores(balance(), asking(json!({ "memory": "4Gi" })), &snapshot),
        [87, 62]
    );

    assert_eq!(scores(balance(), json!({}), &snapshot), [0, 0]);
}

#[test]
fn an_image_counts_by_its_size_and_by_the_nodes_that_have_it() {
    let with_image = json!({ "status": { "images": [{ "names": ["web:latest"], "sizeBytes": 500 << 20 }] } });
    let mut snapshot = cluster(&[]);
    let mut equivalence_cache = EquivalenceCache::default();
    let profile = Arc::new(only(SchedulerPlugin::ImageLocality));
    snapshot.put_node(node("a1", with_image.clone()));
    let other = |volumes: Value| json!({ "containers": [{ "image": "web:2" }], "volumes": volumes });

    for (spec, expected) in [
        (json!({}), [23, 0]),
        (other(json!([])), [0, 0]),
        (other(json!([{ "image": { "reference": "web" } }])), [23, 0]),
    ] {
        assert_eq!(
            scores_with(&mut equivalence_cache, &profile, &pod("w", spec), &snapshot),
            expected
        );
    }

    snapshot.put_node(node("b1", with_image));

    assert_eq!(
        scores(only(SchedulerPlugin::ImageLocality), json!({}), &snapshot),
        [48, 48]
    );
}

#[test]
fn the_terms_of_running_pods_count_for_the_pods_that_they_select() {
    let term = json!({ "labelSelector": { "matchLabels": { "app": "w" } }, "topologyKey": "zone" });
    let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] });
    let preferred = json!({ "preferredDuringSchedulingIgnoredDuringExecution": [{ "weight": 5, "podAffinityTerm": term }] });

    for (affinity, expected) in [
        (json!({ "podAffinity": required }), [0, 100]),
        (json!({ "podAffinity": preferred }), [0, 100]),
        (json!({ "podAntiAffinity": preferred }), [100, 0]),
    ] {
        let snapshot = cluster(&[(pod("x", json!({ "affinity": affinity })), "b1")]);

        assert_eq!(
            scores(only(SchedulerPlugin::InterPodAffinity), json!({}), &snapshot),
            expected,
            "{affinity}"
        );
    }
}

#[test]
fn a_node_without_a_label_of_a_soft_spread_is_no_domain_and_gets_no_points() {
    let mut snapshot =
        cluster(&[("w1", "a1"), ("w2", "a1"), ("w3", "b1")].map(|(name, on)| (pod(name, json!({})), on)));

    for name in ["a1", "b1"] {
        snapshot.put_node(node(name, json!({ "metadata": { "labels": { "rack": "r" } } })));
    }

    snapshot.put_node(node("c1", json!({})));
    let selector = json!({ "matchLabels": { "app": "w" } });

    let constraints = ["zone", "rack"].map(|key| {
        json!({ "maxSkew": 1, "topologyKey": key, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": selector })
    });

    let spec = json!({ "topologySpreadConstraints": constraints });

    assert_eq!(
        scores(only(SchedulerPlugin::PodTopologySpread), spec, &snapshot),
        [83, 100, 0]
    );
}
