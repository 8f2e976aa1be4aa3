//! Results that are shared between pods equal those that are computed for each pod.

use proptest::prelude::*;

use super::*;

const NODES: [&str; 4] = ["a1", "a2", "b1", "c1"];

/// A pod of one of eight classes that depend on each other.
fn of_class(class: usize, number: usize) -> Arc<Pod> {
    let term = |app: &str, key: &str| json!({ "labelSelector": { "matchLabels": { "app": app } }, "topologyKey": key });
    let required = |kind: &str, term| json!({ "affinity": { kind: { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } });

    let spread = |app, action: &str| {
        let mut constraint = term(app, "zone");

        merge(
            &mut constraint,
            json!({ "maxSkew": 1, "whenUnsatisfiable": action }),
        );

        json!({ "topologySpreadConstraints": [constraint] })
    };

    let liked = json!([{ "weight": 50, "podAffinityTerm": term("0", "zone") }]);

    let mut spec = match class {
        0 => cpu("1"),
        1 | 2 => cpu("3"),
        3 => required("podAffinity", term("3", "zone")),
        4 => required("podAntiAffinity", term("1", "zone")),
        5 => spread("5", "DoNotSchedule"),
        6 => spread("6", "ScheduleAnyway"),
        _ => {
            json!({ "affinity": { "podAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": liked } } })
        }
    };

    spec["priority"] = (class % 3).into();
    pod(&format!("{class}-{number}"), spec)
}

proptest! {
    #[test]
    fn remembered_results_follow_every_change(steps in prop::collection::vec((0..16, 0..8_usize, 0..4_usize), 60)) {
        let mut snapshot = SchedulerSnapshot::default();
        let mut equivalence_cache = EquivalenceCache::default();
        let profile = Arc::default();
        NODES.iter().for_each(|name| snapshot.put_node(node(name, json!({}))));

        for (action, class, number) in steps {
            let pod = of_class(class, number);
            let name = NODES[number];
            snapshot.unplace(&pod.metadata.uid);
            let shared = result_with(&mut equivalence_cache, &profile, &pod, &snapshot);
            prop_assert_eq!(&shared, &result(&pod, &snapshot));

            // The numbers of the domains outlive the classes.
            let nodes: Vec<_> = snapshot.nodes().skip(number).collect();
            let incoming = &equivalence_cache.class(&pod, &profile, &snapshot).incoming;

            for spread in [true, false].into_iter().flat_map(|hard| super::super::spread::TopologySpread::all(incoming, &snapshot, hard)) {
                let found: Vec<_> = nodes.iter().map(|(node, _)| spread.domain(node)).zip(spread.counts_near(&snapshot, &nodes)).collect();

                for (domain, (number, count)) in &found {
                    prop_assert_eq!((*count, *number == 0), (domain.map_or(0, |one| spread.count(one)), domain.is_none()));
                    prop_assert!(found.iter().all(|(other, (its, _))| (other == domain) == (its == number)));
                }
            }

            match action {
                0 => snapshot.remove_node(name),
                1 => snapshot.put_node(node(name, json!({ "metadata": { "labels": { "zone": "a" } } }))),
                2..=4 => snapshot.nominate(&pod, name),
                _ => {
                    snapshot.nominate(&pod, "");
                    snapshot.place(pod, if NODES.contains(&shared.as_str()) { &shared } else { name });
                }
            }
        }
    }
}

#[test]
fn a_sample_covers_all_zones_and_the_search_reaches_every_node() {
    let mut snapshot = SchedulerSnapshot::default();

    for number in 0..1000 {
        snapshot.put_node(node(&format!("{number:03}"), json!({})));
    }

    let names: Vec<&str> = snapshot
        .scattered(7)
        .map(|(node, _)| node.metadata.name.as_str())
        .collect();

    let distinct = |names: &[&str], digits: usize| {
        names
            .iter()
            .map(|name| &name[..digits])
            .collect::<std::collections::BTreeSet<_>>()
            .len()
    };

    assert_eq!((distinct(&names[..30], 1), distinct(&names, 3)), (10, 1000));

    assert_eq!(
        result(
            &pod(
                "w",
                json!({ "nodeSelector": { "kubernetes.io/hostname": "999" } })
            ),
            &snapshot
        ),
        "999"
    );
}

/// The number of nodes that are examined for a pod, in a cluster in which only every `rarity`th node has room.
fn examined(nodes: usize, rarity: usize, profile: SchedulerProfile, spec: Value) -> usize {
    let mut snapshot = SchedulerSnapshot::default();

    for number in 0..nodes {
        let change = json!({ "spec": { "unschedulable": number % rarity != 0 } });
        snapshot.put_node(node(&format!("{number:04}"), change));
    }

    let pod = pod("w", spec);
    let profile = Arc::new(profile);
    let mut equivalence_cache = EquivalenceCache::default();
    result_with(&mut equivalence_cache, &profile, &pod, &snapshot);

    let rows = &mut equivalence_cache.class(&pod, &profile, &snapshot).rows;
    (0..nodes).filter(|slot| rows.of(*slot).filter.is_some()).count()
}

#[test]
fn the_sample_for_a_pod_without_preferences_does_not_grow_with_the_cluster() {
    let usual = SchedulerProfile::default;
    assert_eq!(examined(300, 1, usual(), json!({})), 144);
    assert_eq!(examined(500, 1, usual(), json!({})), 200);
    assert_eq!(examined(5000, 1, usual(), json!({})), 200);
    assert_eq!(
        examined(1000, 4, usual(), json!({})),
        1000,
        "suitable nodes are rare"
    );

    let term = json!({ "weight": 1, "preference": { "matchExpressions": [{ "key": "gpu", "operator": "Exists" }] } });
    let affinity = json!({ "nodeAffinity": { "preferredDuringSchedulingIgnoredDuringExecution": [term] } });
    assert_eq!(examined(1000, 1, usual(), json!({ "affinity": affinity })), 420);

    let packing = SchedulerProfile {
        shape: vec![(0, 0), (100, 100)],
        ..usual()
    };
    assert_eq!(examined(1000, 1, packing, json!({})), 420);

    let half = SchedulerProfile {
        sample_percent: 50,
        ..usual()
    };
    assert_eq!(examined(1000, 1, half, json!({})), 500);
}

#[test]
fn the_endpoints_of_a_service_are_spread() {
    let mut snapshot = SchedulerSnapshot::default();
    let mut equivalence_cache = EquivalenceCache::default();
    let profile = Arc::default();

    for (name, other) in [("a1", "w1"), ("a2", "x1")] {
        snapshot.put_node(node(name, json!({})));
        snapshot.place(pod(other, json!({})), name);
    }

    assert_eq!(
        result_with(&mut equivalence_cache, &profile, &pod("w2", json!({})), &snapshot),
        "a1"
    );

    snapshot.set_service(
        controller_runtime::ObjectKey::new("a", "w"),
        [("app".to_owned(), "w".to_owned())].into(),
    );

    assert_eq!(
        result_with(&mut equivalence_cache, &profile, &pod("w2", json!({})), &snapshot),
        "a2"
    );
}

#[test]
fn a_new_class_reads_only_the_nodes_with_pods_that_its_rules_concern() {
    let avoiding = |name: &str, selector: json_tree::Value| {
        let terms = json!([{ "labelSelector": selector, "topologyKey": "zone" }]);

        pod(
            name,
            json!({ "affinity": { "podAntiAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": terms } } }),
        )
    };

    let is = |app: &str| json!({ "matchLabels": { "app": app } });
    let with = |operator: &str| json!({ "matchExpressions": [{ "key": "app", "operator": operator, "values": ["b", "c"] }] });
    let mut snapshot = SchedulerSnapshot::default();

    for name in ('a'..='z').map(String::from) {
        snapshot.put_node(node(&format!("{name}1"), json!({})));
        snapshot.place(avoiding(&name, is(&name)), &format!("{name}1"));
    }

    let read = |snapshot: &SchedulerSnapshot, selector| {
        let pod = avoiding("w2", selector);
        let rules = crate::scheduler::rules::AffinityRules::of(&pod).unwrap();

        snapshot
            .related(&pod, rules.terms())
            .map(|(placed, _)| placed.pod.metadata.name.as_str())
            .collect::<String>()
    };

    assert_eq!(
        [
            read(&snapshot, is("b")),
            read(&snapshot, with("In")),
            read(&snapshot, json!(null))
        ],
        ["bw", "bcw", "w"]
    );

    assert_eq!(read(&snapshot, with("NotIn")).len(), 26);
    snapshot.unplace(&avoiding("b", is("b")).metadata.uid);
    snapshot.place(avoiding("z", with("NotIn")), "b1");
    snapshot.place(avoiding("d", is("d")), "z1");
    assert_eq!(read(&snapshot, is("d")), "zwd");
}
