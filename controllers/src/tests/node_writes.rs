//! Which writes the controllers for nodes make, from which evidence, and what they report.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use controller_runtime::LeasePace;
use json_tree::{Value, json};

use super::spy::{Spy, only, refusal};
use super::{FakeApi, add_node, pass};
use crate::ControllerName::{NodeIpam, NodeLifecycle, PodGc};
use crate::{ControllerOptions, ControllerSettings};

fn report(api: &FakeApi, node: &str, ready: &str, heartbeat: &str) {
    let condition = json!({ "type": "Ready", "status": ready, "lastHeartbeatTime": heartbeat });
    api.merge("nodes", node, json!({ "status": { "conditions": [condition] } }));
}

fn renew(api: &FakeApi, node: &str, time: &str) {
    let lease = json!({ "metadata": { "namespace": "kube-node-lease" }, "spec": { "renewTime": time } });
    api.merge("leases", node, lease);
}

fn readiness(api: &FakeApi, node: &str) -> Value {
    api.get("nodes", node)["status"]["conditions"][0]["status"].clone()
}

fn lifecycle_passes(spy: &Spy) -> usize {
    let page = spy.metrics.page();
    let prefix = "workqueue_work_duration_seconds_count{name=\"node_lifecycle_controller\"} ";
    let count = page.lines().find_map(|line| line.strip_prefix(prefix));

    count.unwrap().parse().unwrap()
}

/// Registers a ready node with the taint that admission gives it.
fn register(api: &FakeApi, name: &str) {
    add_node(api, name);
    let taints = json!([{ "key": "node.kubernetes.io/not-ready", "effect": "NoSchedule" }]);
    let labels = json!({ "kubernetes.io/os": "linux" });

    api.merge(
        "nodes",
        name,
        json!({ "metadata": { "labels": labels }, "spec": { "taints": taints } }),
    );
}

const PAST: &str = "2001-01-01T00:00:00Z";

#[tokio::test(start_paused = true)]
async fn a_new_node_costs_one_write() {
    let api = FakeApi::new();
    register(&api, "n");
    let spy = Spy::lead(&api, only(&[NodeLifecycle, NodeIpam]));

    // The lease queues the node again before the cache shows the write.
    spy.freeze(&["nodes"]);
    tokio::time::sleep(Duration::from_millis(300)).await;
    renew(&api, "n", PAST);
    pass(1).await;
    spy.freeze(&[]);
    pass(10).await;
    assert_eq!(spy.writes("/nodes").len(), 1, "{:?}", spy.writes("/nodes"));
    let node = api.get("nodes", "n");

    assert_eq!(
        (&node["spec"]["taints"], &node["spec"]["podCIDR"]),
        (&json!([]), &json!("10.244.0.0/24"))
    );

    assert_eq!(node["metadata"]["labels"]["beta.kubernetes.io/os"], "linux");

    assert_eq!(
        node["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"],
        "0"
    );
}

#[tokio::test(start_paused = true)]
async fn refused_labels_hold_back_neither_the_taints_nor_the_range() {
    let api = FakeApi::new();
    register(&api, "n");
    let spy = Spy::lead(&api, only(&[NodeLifecycle, NodeIpam]));

    spy.answer(|call| {
        let has_labels = call.path.contains("/nodes/") && call.body["metadata"]["labels"].is_object();
        has_labels.then(|| refusal(403, "Forbidden"))
    });

    pass(5).await;
    let spec = &api.get("nodes", "n")["spec"];

    assert_eq!(
        (&spec["taints"], &spec["podCIDR"]),
        (&json!([]), &json!("10.244.0.0/24"))
    );
}

#[tokio::test(start_paused = true)]
async fn the_work_for_a_failed_node_does_not_grow_with_the_failed_nodes() {
    const NODES: usize = 60;
    let api = FakeApi::new();
    (0..NODES).for_each(|number| add_node(&api, &format!("n{number}")));
    let spy = Spy::lead(&api, only(&[NodeLifecycle]));

    for number in 0..NODES {
        tokio::time::sleep(Duration::from_millis(200)).await;
        report(&api, &format!("n{number}"), "False", PAST);
    }

    pass(1).await;
    let passes = lifecycle_passes(&spy);

    // A pass over all failed nodes for each failure would add 30 for each node.
    assert!(passes < 12 * NODES, "{passes}");
    spy.assert_metrics(&["node_collector_unhealthy_nodes_in_zone{zone=\"\"} 60"]);
}

#[tokio::test(start_paused = true)]
async fn neither_the_clock_of_a_node_nor_the_deletion_of_its_lease_changes_its_grace_period() {
    let api = FakeApi::new();

    for (name, clock) in [("behind", PAST), ("ahead", "2099-01-01T00:00:00Z")] {
        report(&api, name, "True", clock);
        renew(&api, name, clock);
    }

    let _spy = Spy::lead(&api, only(&[NodeLifecycle]));
    pass(30).await;

    assert_eq!(
        [readiness(&api, "behind"), readiness(&api, "ahead")],
        ["True", "True"]
    );

    api.delete("leases", "behind");
    pass(15).await;

    assert_eq!(
        [readiness(&api, "behind"), readiness(&api, "ahead")],
        ["Unknown", "Unknown"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_report_that_the_cache_lacks_saves_a_node() {
    let api = FakeApi::new();
    report(&api, "n", "True", PAST);
    let spy = Spy::lead(&api, only(&[NodeLifecycle]));
    pass(30).await;
    spy.freeze(&["nodes"]);
    report(&api, "n", "True", "2001-01-01T00:00:30Z");
    pass(15).await;
    assert!(!spy.writes("/nodes/n/status").is_empty());
    assert_eq!(readiness(&api, "n"), "True");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_bound_to_a_tainted_node_is_evicted_and_counted() {
    let api = FakeApi::new();
    add_node(&api, "n");

    api.merge(
        "nodes",
        "n",
        json!({ "spec": { "taints": [{ "key": "own", "effect": "NoExecute" }] } }),
    );

    let spy = Spy::lead(&api, only(&[NodeLifecycle]));
    pass(10).await;
    api.merge("pods", "p", json!({ "spec": { "nodeName": "n" } }));
    pass(1).await;
    assert!(api.all("pods").is_empty());

    spy.assert_metrics(&[
        "taint_eviction_controller_pod_deletions_total 1",
        "taint_eviction_controller_pod_deletion_duration_seconds_count 1",
    ]);
}

#[tokio::test(start_paused = true)]
async fn a_terminating_pod_on_a_tainted_node_is_marked_once() {
    let api = FakeApi::new();
    add_node(&api, "n");

    api.merge(
        "nodes",
        "n",
        json!({ "spec": { "taints": [{ "key": "own", "effect": "NoExecute" }] } }),
    );

    api.merge(
        "pods",
        "p",
        json!({ "metadata": { "deletionTimestamp": PAST }, "spec": { "nodeName": "n" } }),
    );

    let _spy = Spy::lead(&api, only(&[NodeLifecycle]));
    pass(5).await;
    let reason = || api.get("pods", "p")["status"]["conditions"][0]["reason"].clone();
    assert_eq!(reason(), "DeletionByTaintManager");
    let condition = json!({ "type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet" });
    api.merge("pods", "p", json!({ "status": { "conditions": [condition] } }));
    pass(5).await;
    assert_eq!(reason(), "TerminationByKubelet");
}

#[tokio::test(start_paused = true)]
async fn the_health_of_zones_and_the_removal_of_a_node_are_reported() {
    let api = FakeApi::new();
    report(&api, "good", "True", PAST);
    api.merge("nodes", "new", json!({}));

    let settings = ControllerSettings {
        node_startup_grace: jiff::SignedDuration::from_secs(5),
        ..ControllerSettings::default()
    };

    let spy = Spy::lead(
        &api,
        ControllerOptions {
            settings,
            ..only(&[NodeLifecycle])
        },
    );

    pass(15).await;

    spy.assert_metrics(&[
        "node_collector_zone_size{zone=\"\"} 2",
        "node_collector_zone_health{zone=\"\"} 50",
        "node_collector_evictions_total{zone=\"\"} 1",
    ]);

    api.delete("nodes", "new");
    pass(1).await;
    spy.assert_metrics(&["node_collector_zone_health{zone=\"\"} 100"]);

    assert_eq!(
        spy.events("RemovingNode"),
        ["Node new event: Removing Node new from Controller"]
    );
}

#[tokio::test(start_paused = true)]
async fn the_pods_of_a_node_that_only_the_cache_lacks_stay() {
    let api = FakeApi::new();
    let spy = Spy::lead(&api, only(&[PodGc]));
    spy.freeze(&["nodes"]);
    pass(1).await;
    add_node(&api, "n");
    api.merge("pods", "kept", json!({ "spec": { "nodeName": "n" } }));
    api.merge("pods", "orphan", json!({ "spec": { "nodeName": "gone" } }));
    pass(50).await;
    assert_eq!(api.all("pods"), [api.get("pods", "kept")]);
    spy.assert_metrics(&["pod_gc_collector_force_delete_pods_total{namespace=\"a\",reason=\"orphaned\"} 1"]);
}

#[tokio::test(start_paused = true)]
async fn the_number_of_terminal_pods_is_a_setting() {
    for (terminal_pods_max, expect) in [(1, 1), (0, 3)] {
        let api = FakeApi::new();

        for name in ["a", "b", "c"] {
            api.merge("pods", name, json!({ "status": { "phase": "Succeeded" } }));
        }

        let settings = ControllerSettings {
            terminal_pods_max,
            ..ControllerSettings::default()
        };

        let _spy = Spy::lead(
            &api,
            ControllerOptions {
                settings,
                ..only(&[PodGc])
            },
        );

        pass(25).await;
        assert_eq!(api.all("pods").len(), expect);
    }
}

#[tokio::test(start_paused = true)]
async fn a_range_stays_reserved_after_a_failed_write_and_a_node_without_one_waits() {
    let api = FakeApi::new();

    let settings = ControllerSettings {
        node_prefix_v4: 25,
        ..ControllerSettings::default()
    };

    let cluster_cidrs = vec!["10.0.0.0/24".to_owned()];

    let spy = Spy::lead(
        &api,
        ControllerOptions {
            settings,
            cluster_cidrs,
            ..only(&[NodeIpam])
        },
    );

    spy.answer(|call| call.path.ends_with("/nodes/a").then(|| refusal(504, "Timeout")));

    api.merge(
        "nodes",
        "leaving",
        json!({ "metadata": { "deletionTimestamp": PAST } }),
    );

    for name in ["a", "b", "c"] {
        pass(1).await;
        add_node(&api, name);
    }

    pass(1).await;
    let range = |name: &str| api.get("nodes", name)["spec"]["podCIDR"].clone();

    assert_eq!(
        ["leaving", "b", "c"].map(range),
        [Value::Null, json!("10.0.0.128/25"), Value::Null]
    );

    assert_eq!(
        spy.events("CIDRAssignmentFailed"),
        ["Node a status is now: CIDRAssignmentFailed"]
    );

    assert_eq!(
        spy.events("CIDRNotAvailable"),
        ["Node c status is now: CIDRNotAvailable"]
    );

    spy.assert_metrics(&[
        "node_ipam_controller_cirdset_max_cidrs{clusterCIDR=\"10.0.0.0/24\"} 2",
        "node_ipam_controller_cidrset_usage_cidrs{clusterCIDR=\"10.0.0.0/24\"} 0.5",
    ]);

    api.delete("nodes", "b");
    pass(100).await;
    assert_eq!(range("c"), "10.0.0.128/25");

    // The reserved range is free again when another client gives its node a different one.
    api.merge(
        "nodes",
        "a",
        json!({ "spec": { "podCIDR": "10.9.0.0/24", "podCIDRs": ["10.9.0.0/24"] } }),
    );

    add_node(&api, "d");
    pass(1).await;
    assert_eq!(range("d"), "10.0.0.0/25");
}

#[tokio::test(start_paused = true)]
async fn most_renewals_of_a_ready_node_cost_no_pass_and_the_last_one_begins_its_grace_period() {
    let api = FakeApi::new();
    report(&api, "n", "True", PAST);
    renew(&api, "n", PAST);

    // The fake ignores selectors, so the Lease of the controllers would count as that of a node.
    let mut options = only(&[NodeLifecycle]);
    options.is_elected = true;
    let spy = Spy::lead(&api, options);
    pass(5).await;
    let before = lifecycle_passes(&spy);

    for second in 10..40 {
        pass(10).await;
        renew(&api, "n", &format!("2001-01-01T00:00:{second}Z"));
    }

    let passes = lifecycle_passes(&spy) - before;
    assert!(passes <= 10, "{passes} passes for 30 renewals");

    pass(39).await;
    assert_eq!(readiness(&api, "n"), "True");
    pass(2).await;
    assert_eq!(readiness(&api, "n"), "Unknown");
}

#[tokio::test(start_paused = true)]
async fn a_longer_lease_extends_the_grace_period_only_for_the_node_of_this_process() {
    let api = FakeApi::new();

    for name in ["own", "other"] {
        report(&api, name, "True", PAST);
        renew(&api, name, PAST);
        api.merge("leases", name, json!({ "spec": { "leaseDurationSeconds": 90 } }));
    }

    let mut options = only(&[NodeLifecycle]);
    options.lease_pace = LeasePace::of_host("own".to_owned(), || true);
    let _spy = Spy::lead(&api, options);

    pass(41).await;
    assert_eq!(readiness(&api, "other"), "Unknown");
    api.delete("leases", "own");
    pass(48).await;
    assert_eq!(readiness(&api, "own"), "True");
    pass(2).await;
    assert_eq!(readiness(&api, "own"), "Unknown");
}

#[tokio::test(start_paused = true)]
async fn the_only_host_renews_once_a_minute_until_another_one_joins() {
    const LEASE: &str = "kube-controller-manager";
    let api = FakeApi::new();
    let is_alone = Arc::new(AtomicBool::new(true));
    let asked = Arc::clone(&is_alone);

    let mut options = only(&[]);
    options.lease_pace = LeasePace::of_host("own".to_owned(), move || asked.load(Ordering::Relaxed));
    let spy = Spy::lead(&api, options);
    let duration = || api.get("leases", LEASE)["spec"]["leaseDurationSeconds"].clone();

    pass(600).await;
    let renewals = spy.writes(LEASE).len();
    assert!((9..=11).contains(&renewals), "{renewals}");
    assert_eq!(duration(), 65);

    is_alone.store(false, Ordering::Relaxed);
    pass(12).await;
    assert_eq!(duration(), 15);
}

#[tokio::test(start_paused = true)]
async fn a_node_stays_ready_while_the_cache_lacks_its_renewals() {
    let api = FakeApi::new();
    report(&api, "n", "True", PAST);
    renew(&api, "n", PAST);
    let spy = Spy::lead(&api, only(&[NodeLifecycle]));
    pass(5).await;
    spy.freeze(&["leases"]);

    for second in 10..20 {
        pass(10).await;
        renew(&api, "n", &format!("2001-01-01T00:00:{second}Z"));
    }

    assert_eq!(readiness(&api, "n"), "True");
    spy.freeze(&[]);
    pass(90).await;
    assert_eq!(readiness(&api, "n"), "Unknown");
}
