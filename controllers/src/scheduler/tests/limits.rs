//! Pods with thousands of rules.

use super::*;

const HOSTNAME: &str = "kubernetes.io/hostname";
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

fn list(count: usize, item: impl Fn(usize) -> Value) -> Value {
    (0..count).map(item).collect()
}

fn avoiding(terms: Value) -> Value {
    json!({ "affinity": { "podAntiAffinity": { REQUIRED: terms } } })
}

fn selector(key: &str, operator: &str, value: &str) -> Value {
    json!({ "matchExpressions": [{ "key": key, "operator": operator, "values": [value] }] })
}

#[test]
fn a_pod_that_needs_too_many_steps_is_refused_and_says_why() {
    let mut snapshot = SchedulerSnapshot::default();
    let taints = list(300, |_| json!({ "key": "k", "effect": "PreferNoSchedule" }));

    for number in 0..30 {
        let change = json!({ "spec": { "taints": taints }, "status": { "allocatable": { "pods": "99" } } });
        snapshot.put_node(node(&format!("a{number}"), change));
    }

    (0..600).for_each(|number| {
        _ = snapshot.place(
            pod(&format!("x{number}"), json!({})),
            &format!("a{}", number % 30),
        )
    });

    let labels: Value = Value::Object((0..20).map(|key| (format!("k{key}"), json!("v"))).collect());

    let term =
        json!({ "labelSelector": { "matchLabels": labels }, "topologyKey": "zone", "namespaceSelector": {} });

    let constraint = json!({ "maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule" });

    let specs = |count| {
        [
            avoiding(list(count, |_| term.clone())),
            json!({ "topologySpreadConstraints": list(count, |_| constraint.clone()) }),
            json!({ "tolerations": list(count, |_| json!({ "operator": "Exists" })) }),
        ]
    };

    let mut equivalence_cache = EquivalenceCache::default();
    let profile = Arc::default();

    for (large, usual) in specs(2000).into_iter().zip(specs(20)) {
        let message = result_with(&mut equivalence_cache, &profile, &pod("w", large), &snapshot);

        assert!(
            message.starts_with("the pod needs more than 10150000 steps"),
            "{message}"
        );

        let chosen = result_with(&mut equivalence_cache, &profile, &pod("w", usual), &snapshot);

        assert!(
            snapshot.node(&chosen).is_some() && equivalence_cache.spent() < 1_000_000,
            "{chosen}"
        );
    }
}

#[test]
fn thousands_of_terms_of_a_bound_pod_cost_other_pods_nothing_and_still_hold() {
    let anywhere =
        |selector| json!({ "labelSelector": selector, "topologyKey": HOSTNAME, "namespaceSelector": {} });

    let elsewhere =
        |selector| json!({ "labelSelector": selector, "topologyKey": HOSTNAME, "namespaces": ["b"] });

    let by_value = list(2000, |at| anywhere(selector("app", "In", &at.to_string())));

    for (terms, name, fits) in [
        (by_value.clone(), "w", true),
        (by_value, "7", false),
        (
            list(2000, |at| {
                anywhere(json!({ "matchLabels": { "app": at.to_string() } }))
            }),
            "7",
            false,
        ),
        (
            list(2000, |at| anywhere(selector(&format!("k{at}"), "Exists", ""))),
            "w",
            true,
        ),
        (list(2000, |_| elsewhere(json!({}))), "w", true),
        (list(100, |_| anywhere(selector("app", "NotIn", "w"))), "w", true),
        (list(100, |_| anywhere(selector("app", "NotIn", "w"))), "v", false),
        // These are not compared, so the pod keeps away from their node.
        (
            list(2000, |_| anywhere(selector("app", "NotIn", "w"))),
            "w",
            false,
        ),
    ] {
        let mut snapshot = SchedulerSnapshot::default();
        let mut equivalence_cache = EquivalenceCache::default();
        let first = terms[0].clone();
        snapshot.put_node(node("a1", json!({})));
        snapshot.place(pod("x", avoiding(terms)), "a1");

        let mut choose = |snapshot: &SchedulerSnapshot| {
            result_with(
                &mut equivalence_cache,
                &Arc::default(),
                &pod(name, json!({})),
                snapshot,
            )
        };

        assert_eq!(choose(&snapshot) == "a1", fits, "{first} {name}");
        snapshot.unplace("x");
        assert_eq!(choose(&snapshot), "a1");
        assert!(equivalence_cache.spent() < 10);
    }
}

#[test]
fn a_node_with_a_pod_that_was_set_aside_gets_no_other() {
    let mut snapshot = SchedulerSnapshot::default();
    snapshot.put_node(node("a1", json!({})));
    snapshot.uncounted.insert("x".to_owned(), "a1".to_owned());

    assert!(
        result(&pod("w", json!({})), &snapshot)
            .contains("1 node(s) had a pod that the scheduler has set aside")
    );
}

#[test]
fn too_many_disruption_budgets_count_as_one_that_protects_their_namespace() {
    for (namespace, count, expected) in [
        ("a", 1000, "a1: -x"),
        ("a", 1001, "b1: -y"),
        ("far", 3000, "a1: -x"),
    ] {
        let mut snapshot = SchedulerSnapshot::default();

        ["a1", "b1"]
            .into_iter()
            .for_each(|name| snapshot.put_node(node(name, json!({}))));

        let mut important = Pod::clone(&ranked("y", 1, 4));
        important.metadata.namespace = "b".to_owned();
        snapshot.place(ranked("x", 0, 4), "a1");
        snapshot.place(Arc::new(important), "b1");
        let spec = json!({ "selector": { "matchLabels": { "app": "none" } } });

        let budget = Arc::new(
            json_tree::from_value(json!({ "metadata": { "namespace": namespace }, "spec": spec })).unwrap(),
        );

        for number in 0..count {
            snapshot.set_budget(
                controller_runtime::ObjectKey::new(namespace, number.to_string()),
                Some(Arc::clone(&budget)),
            );
        }

        assert_eq!(
            result(&ranked("w", 9, 1), &snapshot),
            expected,
            "{count} in {namespace}"
        );
    }
}
