//! A pod is bound to a node that has room, its volumes and its devices.

mod devices;
mod extenders;
mod proxy;
mod room;

use api_objects::provisioning::SELECTED_NODE;
use json_tree::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::proxy::{Fault, Proxy};
use super::{FakeApi, add_node, pass, using};
use crate::scheduler::{SchedulerConfig, run};

const CLAIMS: &str = "persistentvolumeclaims";

/// Starts the scheduler for two nodes and the pod `db`, whose claim `data` waits for a provisioner.
fn schedule(api: &FakeApi, annotations: Value) -> DropGuard {
    add_waiting_pod(api, annotations);
    start_scheduler(api)
}

fn add_waiting_pod(api: &FakeApi, annotations: Value) {
    ["east", "west"].into_iter().for_each(|name| add_node(api, name));
    let class = json!({ "provisioner": "disks.example", "volumeBindingMode": "WaitForFirstConsumer" });
    api.merge("storageclasses", "late", class);
    let claim = json!({ "metadata": { "annotations": annotations }, "spec": { "storageClassName": "late" } });
    api.merge(CLAIMS, "data", claim);
    let mut spec = using("data");
    spec["schedulerName"] = "default-scheduler".into();
    api.merge("pods", "db", json!({ "spec": spec }));
}

fn start_scheduler(api: &FakeApi) -> DropGuard {
    start_with(&api.client(), SchedulerConfig::default())
}

fn start_with(client: &kube::Client, config: SchedulerConfig) -> DropGuard {
    let cancel = CancellationToken::new();

    tokio::spawn(run(
        |_| client.clone(),
        config,
        0,
        crate::ControllerMetrics::default(),
        cancel.clone(),
    ));

    cancel.drop_guard()
}

/// Binds the claim to a volume in a zone. The scheduler sees the claim first.
async fn provision(api: &FakeApi, zone: &str) {
    let bound = json!({ "annotations": { "pv.kubernetes.io/bind-completed": "yes" } });

    api.merge(
        CLAIMS,
        "data",
        json!({ "metadata": bound, "spec": { "volumeName": "made" } }),
    );

    pass(2).await;
    let term = json!({ "matchExpressions": [{ "key": "zone", "operator": "In", "values": [zone] }] });
    let spec = json!({ "nodeAffinity": { "required": { "nodeSelectorTerms": [term] } } });
    api.merge("persistentvolumes", "made", json!({ "spec": spec }));
    pass(30).await;
}

#[tokio::test(start_paused = true)]
async fn a_claim_keeps_its_selected_node() {
    for node in ["east", "west"] {
        let api = FakeApi::new();
        let _scheduling = schedule(&api, json!({ SELECTED_NODE: node }));
        let before = api.get(CLAIMS, "data");
        pass(5).await;
        assert_eq!(api.get(CLAIMS, "data"), before);
        provision(&api, node).await;
        assert_eq!(api.get("pods", "db")["spec"]["nodeName"], node);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_follows_a_volume_that_was_created_in_another_zone() {
    let api = FakeApi::new();
    let _scheduling = schedule(&api, json!({}));
    pass(5).await;

    let other = match api.get(CLAIMS, "data")["metadata"]["annotations"][SELECTED_NODE]
        .as_str()
        .unwrap()
    {
        "east" => "west",
        _ => "east",
    };

    provision(&api, other).await;
    assert_eq!(api.get("pods", "db")["spec"]["nodeName"], other);
}

#[tokio::test(start_paused = true)]
async fn a_pod_stops_waiting_for_its_volume_when_the_node_is_deleted() {
    let api = FakeApi::new();
    let _scheduling = schedule(&api, json!({ SELECTED_NODE: "east" }));
    pass(5).await;

    assert_eq!(
        api.get("pods", "db")["status"],
        json!({ "nominatedNodeName": "east" })
    );

    api.delete("nodes", "east");
    pass(30).await;

    assert_eq!(
        api.get("pods", "db")["status"]["conditions"][0]["status"],
        "False"
    );
}

#[tokio::test(start_paused = true)]
async fn another_volume_is_chosen_when_the_first_is_deleted_or_taken() {
    for is_deleted in [true, false] {
        let api = FakeApi::new();
        let free = json!({ "spec": { "storageClassName": "late" }, "status": { "phase": "Available" } });

        for name in ["one", "two"] {
            api.merge("persistentvolumes", name, free.clone());
        }

        let _scheduling = schedule(&api, json!({}));
        pass(5).await;
        let claim_of = |name| api.get("persistentvolumes", name)["spec"]["claimRef"]["name"].clone();
        assert_eq!((claim_of("one"), claim_of("two")), (json!("data"), Value::Null));

        if is_deleted {
            api.delete("persistentvolumes", "one");
        } else {
            api.merge(
                "persistentvolumes",
                "one",
                json!({ "spec": { "claimRef": { "name": "x", "uid": "x" } } }),
            );
        }

        pass(30).await;
        assert_eq!(claim_of("two"), "data");
    }
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_volume_ends_with_its_reason_and_without_a_nomination() {
    for (seconds, expected) in [
        (5, "was deleted"),
        (5, "provisioning failed"),
        (600, "timed out waiting"),
    ] {
        let api = FakeApi::new();
        add_waiting_pod(&api, json!({}));
        let proxy = Proxy::to(&api);
        let _scheduling = start_with(&proxy.client(), SchedulerConfig::default());
        pass(5).await;
        let selected = api.get(CLAIMS, "data")["metadata"]["annotations"][SELECTED_NODE].clone();

        assert_eq!(
            api.get("pods", "db")["status"],
            json!({ "nominatedNodeName": selected.as_str().unwrap() })
        );

        match expected {
            "was deleted" => api.delete(CLAIMS, "data"),
            "provisioning failed" => {
                drop(api.merge(CLAIMS, "data", json!({ "metadata": { "annotations": null } })))
            }
            _ => {}
        }

        pass(seconds).await;
        let patches = proxy.bodies("PATCH pods/db/status");
        assert_eq!(patches[1]["status"], json!({ "nominatedNodeName": null }));
        let message = patches[2]["status"]["conditions"][0]["message"].as_str().unwrap();
        assert!(message.contains(expected), "{message}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_deleted_while_it_waits_for_its_volume_is_not_bound() {
    let api = FakeApi::new();
    let _scheduling = schedule(&api, json!({ SELECTED_NODE: "east" }));
    pass(5).await;

    api.merge(
        "pods",
        "db",
        json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
    );

    pass(5).await;
    provision(&api, "east").await;
    assert_eq!(api.get("pods", "db")["spec"]["nodeName"], Value::Null);
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_the_status_of_a_claim_leaves_its_choice_valid() {
    let unused = json!({ "status": { "conditions": [{ "type": "Unused", "status": "False" }] } });
    let larger = json!({ "spec": { "resources": { "requests": { "storage": "9Gi" } } } });

    for (change, is_valid) in [(unused, true), (larger, false)] {
        let api = FakeApi::new();
        add_waiting_pod(&api, json!({}));
        let proxy = Proxy::to(&api);
        proxy.fail("PUT persistentvolumeclaims/data", Fault::Late);
        let _scheduling = start_with(&proxy.client(), SchedulerConfig::default());
        pass(5).await;
        proxy.repair();
        api.merge(CLAIMS, "data", change);
        pass(30).await;
        assert!(api.get(CLAIMS, "data")["metadata"]["annotations"][SELECTED_NODE].is_string());
        assert_eq!(api.get("pods", "db")["status"]["conditions"].is_null(), is_valid);
    }
}
