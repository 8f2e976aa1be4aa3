//! Slices and subsets for given pods.

use std::collections::BTreeMap;
use std::sync::Arc;

use json_tree::{Value, json};

use super::{slices, subsets};
use crate::described::{self, Described};
use crate::views::{EndpointSlice, Pod, Service, WithTree};

fn service(spec: Value) -> Service {
    let mut tree = json!({
        "metadata": { "name": "web", "namespace": "a", "uid": "svc", "labels": { "app": "web" } },
        "spec": { "clusterIP": "10.96.0.9", "ipFamilies": ["IPv4"], "selector": { "app": "web" }, "ports": [
            { "port": 80, "protocol": "TCP", "targetPort": 8080 },
        ] },
    });

    for (field, value) in spec.as_object().unwrap() {
        tree["spec"][field] = value.clone();
    }

    json_tree::from_value(tree).unwrap()
}

/// The pod `1` has the name `p1` and the address 10.1.0.1. `http` is the number of its port with that name.
fn pod(text: &str) -> Arc<Pod> {
    let pod = Described::new(text, &["ready", "deleting", "failed", "noAddress", "http"]);
    let name = pod.name;
    let http: i32 = pod.value("http").unwrap_or("8080").parse().unwrap();

    let mut tree = json!({
        "metadata": { "name": format!("p{name}"), "namespace": "a", "uid": format!("u{name}") },
        "spec": { "nodeName": "n", "containers": [{ "ports": [{ "name": "http", "protocol": "TCP", "containerPort": http }] }] },
        "status": {
            "phase": if pod.is("failed") { "Failed" } else { "Running" },
            "conditions": [{ "type": "Ready", "status": if pod.is("ready") { "True" } else { "False" } }],
        },
    });

    if pod.is("deleting") {
        tree["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    }

    if !pod.is("noAddress") {
        let number: u16 = name.parse().unwrap();
        tree["status"]["podIPs"] = json!([{ "ip": format!("10.1.{}.{}", number / 256, number % 256) }]);
    }

    Arc::new(json_tree::from_value(tree).unwrap())
}

fn pods(words: &str) -> Vec<Arc<Pod>> {
    described::each(words).map(pod).collect()
}

/// Applies a plan to slices, and returns the number of writes.
fn apply(slices: &mut BTreeMap<String, Value>, plans: Vec<slices::FamilyPlan>) -> usize {
    let actions: Vec<slices::EndpointSliceAction> = plans.into_iter().flat_map(|plan| plan.actions).collect();
    let count = actions.len();

    for action in actions {
        match action {
            slices::EndpointSliceAction::Create(mut tree) => {
                let name = (0..)
                    .map(|n| format!("s{n:03}"))
                    .find(|name| !slices.contains_key(name))
                    .unwrap();

                tree["metadata"]["name"] = name.as_str().into();
                slices.insert(name, tree);
            }
            slices::EndpointSliceAction::Update { name, tree } => {
                slices.insert(name, tree);
            }
            slices::EndpointSliceAction::Delete { name, .. } => {
                slices.remove(&name);
            }
        }
    }

    count
}

fn run(service: &Service, words: &str, slices: &mut BTreeMap<String, Value>) -> usize {
    let pods = pods(words);

    let old: Vec<Arc<WithTree<EndpointSlice>>> = slices
        .values()
        .map(|tree| Arc::new(json_tree::from_value(tree.clone()).unwrap()))
        .collect();

    let view = slices::EndpointSliceView {
        service,
        pods: &pods,
        zones: &BTreeMap::new(),
        shares: &BTreeMap::new(),
        slices: &old,
        trigger: None,
    };

    apply(slices, slices::plan(&view))
}

/// Each slice as its ports, and its endpoints with their true conditions.
fn print(slices: &BTreeMap<String, Value>) -> String {
    let lines = slices.values().map(|slice| {
        let ports: Vec<String> = slice["ports"]
            .as_array()
            .unwrap()
            .iter()
            .map(|port| port["port"].to_string())
            .collect();

        let mut endpoints = Vec::new();

        for endpoint in slice["endpoints"].as_array().unwrap() {
            let mut words = vec![endpoint["targetRef"]["name"].as_str().unwrap()];

            for condition in ["ready", "serving", "terminating"] {
                if endpoint["conditions"][condition] == true {
                    words.push(condition);
                }
            }

            endpoints.push(words.join(" "));
        }

        format!(
            "ports [{}] endpoints [{}]",
            ports.join(", "),
            endpoints.join(", ")
        )
    });

    lines.collect::<Vec<String>>().join("; ")
}

#[test]
fn slices_are_updated_with_few_writes() {
    let web = service(json!({}));
    let mut slices = BTreeMap::new();
    assert_eq!(run(&web, "", &mut slices), 1);
    assert_eq!(print(&slices), "ports [] endpoints []");
    assert_eq!(run(&web, "", &mut slices), 0);

    // With a creation and a deletion, clients would see the empty slice beside the new one.
    assert_eq!(run(&web, "1, 2 ready, 3 failed, 4 noAddress", &mut slices), 1);
    assert_eq!(print(&slices), "ports [8080] endpoints [p1, p2 ready serving]");
    assert_eq!(run(&web, "1, 2 ready, 3 failed, 4 noAddress", &mut slices), 0);
    assert_eq!(run(&web, "1 ready, 2 ready deleting, 5 ready", &mut slices), 1);
    assert_eq!(
        print(&slices),
        "ports [8080] endpoints [p1 ready serving, p2 serving terminating, p5 ready serving]"
    );
    assert_eq!(run(&web, "", &mut slices), 1);
    assert_eq!(print(&slices), "ports [] endpoints []");
}

#[test]
fn a_slice_has_at_most_a_hundred_endpoints() {
    let web = service(json!({}));
    let mut slices = BTreeMap::new();
    let words = |range: std::ops::Range<usize>| range.map(|n| format!("{n} ready, ")).collect::<String>();
    run(&web, &words(0..150), &mut slices);

    let sizes = |slices: &BTreeMap<String, Value>| -> Vec<usize> {
        slices
            .values()
            .map(|slice| slice["endpoints"].as_array().unwrap().len())
            .collect()
    };

    assert_eq!(sizes(&slices), [100, 50]);
    assert_eq!(run(&web, &words(0..180), &mut slices), 1);
    assert_eq!(sizes(&slices), [100, 80]);
    assert_eq!(run(&web, &words(0..180), &mut slices), 0);
}

#[test]
fn pods_with_different_ports_have_separate_slices() {
    let named = service(
        json!({ "ports": [{ "name": "http", "port": 80, "protocol": "TCP", "targetPort": "http" }] }),
    );

    let mut slices = BTreeMap::new();
    run(&named, "1 ready http=81, 2 ready http=82", &mut slices);
    assert_eq!(
        print(&slices),
        "ports [81] endpoints [p1 ready serving]; ports [82] endpoints [p2 ready serving]"
    );
    let headless = service(json!({ "clusterIP": "None", "ports": [], "publishNotReadyAddresses": true }));
    let mut slices = BTreeMap::new();
    run(&headless, "1, 2 ready deleting", &mut slices);
    assert_eq!(
        print(&slices),
        "ports [] endpoints [p1 ready, p2 ready serving terminating]"
    );
    let slice = slices.values().next().unwrap();
    assert_eq!(slice["metadata"]["labels"]["service.kubernetes.io/headless"], "");
}

#[test]
fn a_pod_without_the_named_port_is_an_endpoint_without_ports() {
    for address in ["None", "10.96.0.9"] {
        let port = json!({ "port": 7000, "protocol": "TCP", "targetPort": "gossip" });
        let peers = service(json!({ "clusterIP": address, "ports": [port] }));
        let mut slices = BTreeMap::new();
        run(&peers, "", &mut slices);
        assert_eq!(run(&peers, "1 ready", &mut slices), 1);
        assert_eq!(print(&slices), "ports [] endpoints [p1 ready serving]");
        assert_eq!(run(&peers, "1 ready", &mut slices), 0);
    }
}

#[test]
fn a_service_that_is_being_deleted_keeps_its_slices_current_and_gets_no_new_ones() {
    let mut web = service(json!({}));
    let mut slices = BTreeMap::new();
    run(&web, "1 ready", &mut slices);
    web.metadata.deletion_timestamp = Some(jiff::Timestamp::UNIX_EPOCH);
    run(&web, "2 ready", &mut slices);
    assert_eq!(print(&slices), "ports [8080] endpoints [p2 ready serving]");
    assert_eq!(run(&web, "2 ready", &mut BTreeMap::new()), 0);
}

#[test]
fn the_slices_of_an_earlier_service_are_replaced() {
    for pods in ["", "1 ready"] {
        let mut web = service(json!({}));
        let mut slices = BTreeMap::new();
        run(&web, pods, &mut slices);
        web.metadata.uid = "later".to_owned();
        assert_eq!(run(&web, pods, &mut slices), 2);

        let owners = slices
            .values()
            .map(|slice| slice["metadata"]["ownerReferences"][0]["uid"].as_str());

        assert_eq!(owners.into_iter().collect::<Vec<_>>(), [Some("later")]);
        assert_eq!(run(&web, pods, &mut slices), 0);
    }
}

#[test]
fn each_family_has_its_slice_and_a_slice_that_is_being_deleted_is_replaced() {
    let mut web = service(json!({ "ipFamilies": ["IPv4", "IPv6"] }));
    let mut slices = BTreeMap::new();
    run(&web, "1 ready", &mut slices);
    assert_eq!(
        print(&slices),
        "ports [8080] endpoints [p1 ready serving]; ports [] endpoints []"
    );
    web.spec.ip_families.pop();
    run(&web, "1 ready", &mut slices);
    assert_eq!(print(&slices), "ports [8080] endpoints [p1 ready serving]");
    slices.get_mut("s000").unwrap()["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert_eq!(run(&web, "1 ready", &mut slices), 1);
    assert_eq!(
        print(&slices),
        "ports [8080] endpoints [p1 ready serving]; ports [8080] endpoints [p1 ready serving]"
    );
}

#[test]
fn an_endpoint_has_the_hostname_the_port_of_a_sidecar_and_the_family_of_the_service() {
    let port = json!({ "port": 80, "protocol": "UDP", "targetPort": "http" });
    let service = service(json!({ "ipFamilies": ["IPv6"], "ports": [port] }));

    let container = |policy: &str, protocol: &str, number: i32| {
        let port = json!({ "name": "http", "protocol": protocol, "containerPort": number });
        json!({ "restartPolicy": policy, "ports": [port] })
    };

    for (subdomain, hostname) in [("web", json!("db-0")), ("other", Value::Null)] {
        let pod = json!({
            "metadata": { "name": "p", "uid": "u" },
            "spec": {
                "hostname": "db-0", "subdomain": subdomain, "containers": [container("", "TCP", 1)],
                "initContainers": [container("", "UDP", 2), container("Always", "UDP", 3)],
            },
            "status": { "podIPs": [{ "ip": "10.1.0.1" }, { "ip": "fd00::1" }] },
        });

        let pods: [Arc<Pod>; 1] = [Arc::new(json_tree::from_value(pod).unwrap())];

        let Some(subsets::EndpointsAction::Create(tree)) = subsets::plan(&service, &pods, None, None) else {
            panic!("no object")
        };

        let address = &tree["subsets"][0]["notReadyAddresses"][0];

        assert_eq!(
            (&address["ip"], &address["hostname"]),
            (&json!("fd00::1"), &hostname)
        );

        assert_eq!(tree["subsets"][0]["ports"][0]["port"], 3);

        let view = slices::EndpointSliceView {
            service: &service,
            pods: &pods,
            zones: &BTreeMap::new(),
            shares: &BTreeMap::new(),
            slices: &[],
            trigger: None,
        };

        let mut written = BTreeMap::new();
        apply(&mut written, slices::plan(&view));
        assert_eq!(written["s000"]["endpoints"][0]["hostname"], hostname);
    }
}

#[test]
fn each_subset_keeps_its_share_of_a_thousand_addresses() {
    let named = service(json!({ "ports": [{ "port": 80, "protocol": "TCP", "targetPort": "http" }] }));

    let words: String = (0..1250)
        .map(|at| format!("{at} ready http={}, ", if at < 1000 { 81 } else { 82 }))
        .collect();

    let Some(subsets::EndpointsAction::Create(tree)) =
        subsets::plan(&named, &pods(&(words + "1250 http=81")), None, None)
    else {
        panic!("no object")
    };

    let sizes = [0, 1].map(|at| tree["subsets"][at]["addresses"].as_array().unwrap().len());
    assert_eq!(sizes, [800, 200]);
    assert!(tree["subsets"][0]["notReadyAddresses"].is_null());

    assert_eq!(
        tree["metadata"]["annotations"]["endpoints.kubernetes.io/over-capacity"],
        "truncated"
    );
}

#[test]
fn subsets_group_ports_with_the_same_addresses() {
    let check = |service: &Service, words: &str, expect: Value| {
        let Some(subsets::EndpointsAction::Create(tree)) = subsets::plan(service, &pods(words), None, None)
        else {
            panic!("no object")
        };

        let lines: Vec<Value> = tree["subsets"]
            .as_array()
            .unwrap()
            .iter()
            .map(|subset| {
                let ips = |field: &str| -> Vec<Value> {
                    subset[field]
                        .as_array()
                        .into_iter()
                        .flatten()
                        .map(|address| address["ip"].clone())
                        .collect()
                };

                let ports: Vec<Value> = subset["ports"]
                    .as_array()
                    .into_iter()
                    .flatten()
                    .map(|port| port["port"].clone())
                    .collect();

                json!([ips("addresses"), ips("notReadyAddresses"), ports])
            })
            .collect();

        assert_eq!(Value::from(lines), expect);
    };

    let two = service(json!({ "ports": [
        { "name": "a", "port": 80, "protocol": "TCP", "targetPort": 8080 },
        { "name": "b", "port": 90, "protocol": "TCP", "targetPort": "http" },
    ] }));

    check(&two, "", json!([]));

    check(
        &two,
        "1 ready, 2, 3 ready deleting",
        json!([[["10.1.0.1"], ["10.1.0.2"], [8080, 8080]]]),
    );

    check(
        &two,
        "1 ready http=81, 2 ready http=82",
        json!([
            [["10.1.0.1", "10.1.0.2"], [], [8080]],
            [["10.1.0.1"], [], [81]],
            [["10.1.0.2"], [], [82]],
        ]),
    );
}

/// Each port had its own copy of each address, and each pod could add all ports once more.
#[test]
fn ports_and_pods_do_not_multiply() {
    let ports = (1..=5000).map(
        |port| json!({ "name": format!("p{port}"), "port": port, "protocol": "TCP", "targetPort": "http" }),
    );

    let service = service(json!({ "ports": ports.collect::<Vec<_>>() }));

    let count = |trees: &[Value], field: &str| {
        trees
            .iter()
            .map(|tree| tree[field].as_array().unwrap().len())
            .sum::<usize>()
    };

    for (numbers, expected) in [(1, (5000, 25)), (25, (100_000, 20))] {
        let pods: Vec<_> = (0..25)
            .map(|at| pod(&format!("{at} ready http={}", 1 + at % numbers)))
            .collect();

        let Some(subsets::EndpointsAction::Create(tree)) = subsets::plan(&service, &pods, None, None) else {
            panic!("a new object")
        };

        let subsets = tree["subsets"].as_array().unwrap();
        assert_eq!((count(subsets, "ports"), count(subsets, "addresses")), expected);

        let view = slices::EndpointSliceView {
            service: &service,
            pods: &pods,
            zones: &BTreeMap::new(),
            shares: &BTreeMap::new(),
            slices: &[],
            trigger: None,
        };

        let mut written = BTreeMap::new();
        apply(&mut written, slices::plan(&view));
        let written: Vec<Value> = written.into_values().collect();
        assert_eq!((count(&written, "ports"), count(&written, "endpoints")), expected);
    }
}
