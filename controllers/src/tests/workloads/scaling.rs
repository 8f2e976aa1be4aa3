//! Autoscalers and disruption budgets, which read the scale of workloads.

use json_tree::{Value, json};

use super::{BUDGETS, Cluster, budget, owner, workload};
use crate::ControllerName;
use crate::tests::pass;

const SCALERS: &str = "horizontalpodautoscalers";

/// A `Herd` with an autoscaler that wants a pod for each 10 of these external metrics, without delays.
fn scaled_herd(replicas: i32, metrics: &[&str], refused: &[&'static str]) -> Cluster {
    let cluster = Cluster::start(ControllerName::HorizontalPodAutoscaler, refused);
    let status = json!({ "replicas": replicas, "selector": "app=db" });

    cluster.put(
        "herds",
        "herd",
        json!({ "spec": { "replicas": replicas }, "status": status }),
    );

    cluster.add_pod("one", "db", Value::Null);
    let metric = |name: &&str| json!({ "external": { "metric": { "name": name }, "target": { "averageValue": "10" } } });
    let policies = json!([{ "type": "Pods", "value": 100, "periodSeconds": 1 }]);
    let rules = |tolerance: &str| json!({ "stabilizationWindowSeconds": 0, "policies": policies, "tolerance": tolerance });

    let spec = json!({
        "scaleTargetRef": { "apiVersion": "example.com/v1", "kind": "Herd", "name": "herd" },
        "maxReplicas": 100,
        "metrics": metrics.iter().map(metric).collect::<Vec<_>>(),
        "behavior": { "scaleUp": rules("0.2"), "scaleDown": rules("0.01") },
    });

    cluster.put(SCALERS, "scaler", json!({ "spec": spec }));
    cluster
}

/// Sets an external metric and returns the replicas after the next period.
async fn measure(cluster: &Cluster, metric: &str, value: &str) -> Value {
    cluster.put(metric, "value", json!({ "value": value }));
    pass(16).await;
    cluster.api.get("herds", "herd")["spec"]["replicas"].clone()
}

#[tokio::test(start_paused = true)]
async fn each_direction_has_its_tolerance_and_an_unchanged_status_is_not_written() {
    let cluster = scaled_herd(20, &["queue"], &[]);
    assert_eq!(measure(&cluster, "queue", "230").await, 20);
    pass(60).await;
    assert_eq!(cluster.count("PUT scaler"), 1);
    assert_eq!(measure(&cluster, "queue", "190").await, 19);
}

#[tokio::test(start_paused = true)]
async fn while_a_metric_fails_the_others_only_add_replicas() {
    let cluster = scaled_herd(2, &["queue", "lost"], &[]);
    assert_eq!(measure(&cluster, "queue", "40").await, 4);
    assert_eq!(measure(&cluster, "queue", "10").await, 4);
    assert_eq!(measure(&cluster, "lost", "30").await, 3);
}

#[tokio::test(start_paused = true)]
async fn a_conflict_on_the_scale_is_retried_and_a_refused_status_is_reported() {
    let cluster = scaled_herd(2, &["queue"], &["CONFLICT herd", "PUT scaler"]);
    assert_eq!(measure(&cluster, "queue", "40").await, 4);
    assert_eq!(cluster.count("PUT herd"), 2);
    assert!(cluster.has_event("FailedUpdateStatus") && !cluster.has_event("FailedRescale"));
    let sent = cluster.requests.lock().unwrap().clone();

    let writes: Vec<&String> = sent
        .iter()
        .filter(|request| request.starts_with("PUT "))
        .take(2)
        .collect();

    assert_eq!(writes, ["PUT herd", "PUT herd"]);
}

#[tokio::test(start_paused = true)]
async fn a_target_without_pods_of_its_own_is_not_scaled() {
    let cluster = scaled_herd(2, &["queue"], &[]);

    cluster.put(
        SCALERS,
        "second",
        json!({ "spec": cluster.api.get(SCALERS, "scaler")["spec"] }),
    );

    assert_eq!(measure(&cluster, "queue", "20").await, 2);

    for (selector, reason) in [
        ("app=db", "AmbiguousSelector"),
        ("", "SelectorRequired"),
        ("a b c", "InvalidSelector"),
    ] {
        cluster.put("herds", "herd", json!({ "status": { "selector": selector } }));
        assert_eq!(measure(&cluster, "queue", "40").await, 2);
        assert!(cluster.has_event(reason), "{reason}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_reads_stateful_sets_and_replication_controllers_and_keeps_other_conditions() {
    let cluster = Cluster::start(ControllerName::Disruption, &[]);
    cluster.put("statefulsets", "db", workload(1));
    cluster.put("replicationcontrollers", "web", workload(2));
    cluster.add_pod("a", "db", owner("apps/v1", "StatefulSet", "db"));
    cluster.add_pod("b", "web", owner("v1", "ReplicationController", "web"));

    cluster.put(
        BUDGETS,
        "one",
        json!({ "spec": { "maxUnavailable": 2, "selector": {} } }),
    );

    let status = json!({ "conditions": [{ "type": "Other", "status": "True" }] });

    cluster.put(
        BUDGETS,
        "none",
        json!({ "spec": { "maxUnavailable": 2 }, "status": status }),
    );

    pass(2).await;
    assert_eq!(budget(&cluster), "1 of 3 SufficientPods ");
    let status = &cluster.api.get(BUDGETS, "none")["status"];

    assert_eq!(
        (&status["expectedPods"], &status["conditions"][0]["type"]),
        (&json!(0), &json!("Other"))
    );
}

#[tokio::test(start_paused = true)]
async fn an_allowed_eviction_is_not_overwritten_and_its_expiry_is_reported() {
    let cluster = Cluster::start(ControllerName::Disruption, &[]);

    for name in ["a", "b"] {
        cluster.add_pod(name, "db", Value::Null);
    }

    cluster.put(
        BUDGETS,
        "one",
        json!({ "spec": { "minAvailable": 1, "selector": {} } }),
    );

    pass(2).await;
    cluster.refuse(&["WATCH poddisruptionbudgets"]);
    let evicted = json!({ "a": values::time::format(controller_runtime::clock::now()) });

    cluster.put(
        BUDGETS,
        "one",
        json!({ "status": { "disruptionsAllowed": 0, "disruptedPods": evicted } }),
    );

    cluster.add_pod("c", "db", Value::Null);
    pass(2).await;
    assert_eq!(budget(&cluster), "0 of 2 SufficientPods ");
    cluster.refuse(&[]);
    pass(100).await;

    assert_eq!(
        (budget(&cluster).as_str(), cluster.has_event("NotDeleted")),
        ("1 of 3 SufficientPods ", false)
    );

    pass(30).await;

    assert_eq!(
        (budget(&cluster).as_str(), cluster.has_event("NotDeleted")),
        ("2 of 3 SufficientPods ", true)
    );
}
