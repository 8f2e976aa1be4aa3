//! A pod gets the room on a node soon after it becomes free. The scheduler's own retry would take five minutes.

use serde_json::{Value, json};

use super::{CLAIMS, start_scheduler};
use crate::tests::{Api, add_node, pass, using};

/// A cluster with the node `east`, which has four cores.
fn cluster() -> Api {
    let api = Api::new();
    add_node(&api, "east");
    api.merge("nodes", "east", json!({ "status": { "allocatable": { "cpu": "4" } } }));
    api
}

fn cores(count: &str) -> Value {
    json!({ "requests": { "cpu": count } })
}

fn add_pod(api: &Api, name: &str, count: &str, mut pod: Value) {
    pod["spec"]["containers"] = json!([{ "name": "c", "resources": cores(count) }]);
    if pod["spec"]["schedulerName"].is_null() {
        pod["spec"]["schedulerName"] = "default-scheduler".into();
    }
    api.merge("pods", name, pod);
}

/// The pod `web` has no node before the change, and has one soon after it.
async fn waits_for(api: &Api, change: impl FnOnce()) {
    let _scheduling = start_scheduler(api);
    pass(20).await;
    assert_eq!(api.get("pods", "web")["status"]["conditions"][0]["reason"], "Unschedulable");
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], Value::Null);
    change();
    pass(20).await;
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], "east");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_shrinks_leaves_room_when_its_status_says_so() {
    let api = cluster();
    let status = |count| json!({ "containerStatuses": [{ "name": "c", "resources": cores(count) }] });
    add_pod(&api, "db", "1", json!({ "spec": { "nodeName": "east" }, "status": status("3") }));
    add_pod(&api, "web", "2", json!({}));
    waits_for(&api, || drop(api.merge("pods", "db", json!({ "status": status("1") })))).await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_has_ended_or_is_no_longer_nominated_leaves_room() {
    let nominated =
        json!({ "spec": { "schedulerName": "other" }, "status": { "nominatedNodeName": "east" } });
    for (holder, change) in [
        (json!({ "spec": { "nodeName": "east" } }), json!({ "status": { "phase": "Succeeded" } })),
        (nominated.clone(), Value::Null),
        (nominated.clone(), json!({ "status": { "nominatedNodeName": null } })),
        (nominated, json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } })),
    ] {
        let api = cluster();
        add_pod(&api, "db", "4", holder);
        add_pod(&api, "web", "2", json!({}));
        waits_for(&api, || match change {
            Value::Null => api.delete("pods", "db"),
            change => drop(api.merge("pods", "db", change)),
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_volume_counts_for_the_limit_of_its_node_until_it_is_detached() {
    let api = cluster();
    let drivers = json!([{ "name": "disks.example", "allocatable": { "count": 1 } }]);
    api.merge("csinodes", "east", json!({ "spec": { "drivers": drivers } }));
    for name in ["old", "new"] {
        let source = json!({ "driver": "disks.example", "volumeHandle": name });
        api.merge("persistentvolumes", name, json!({ "spec": { "csi": source } }));
    }
    let attached = json!({ "nodeName": "east", "source": { "persistentVolumeName": "old" } });
    api.merge("volumeattachments", "old", json!({ "spec": attached }));
    let bound = json!({ "annotations": { "pv.kubernetes.io/bind-completed": "yes" } });
    api.merge(CLAIMS, "data", json!({ "metadata": bound, "spec": { "volumeName": "new" } }));
    add_pod(&api, "web", "1", json!({ "spec": using("data") }));
    waits_for(&api, || api.delete("volumeattachments", "old")).await;
}

#[tokio::test(start_paused = true)]
async fn a_victim_that_waits_for_its_volume_returns_to_the_queue() {
    let api = cluster();
    let class = json!({ "provisioner": "disks.example", "volumeBindingMode": "WaitForFirstConsumer" });
    api.merge("storageclasses", "late", class);
    api.merge(CLAIMS, "data", json!({ "spec": { "storageClassName": "late" } }));
    add_pod(&api, "db", "4", json!({ "spec": using("data") }));
    let _scheduling = start_scheduler(&api);
    pass(5).await;
    add_pod(&api, "web", "4", json!({ "spec": { "priority": 9 } }));
    pass(30).await;
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], "east");
    assert_eq!(api.get("pods", "db")["status"]["conditions"][0]["status"], "False");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_can_run_nowhere_loses_its_nomination() {
    let api = cluster();
    add_pod(&api, "db", "4", json!({ "spec": using("gone"), "status": { "nominatedNodeName": "east" } }));
    add_pod(&api, "web", "2", json!({}));
    let _scheduling = start_scheduler(&api);
    pass(20).await;
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], "east");
}
