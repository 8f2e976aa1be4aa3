//! A pod gets the room on a node soon after it becomes free. The scheduler's own retry would take five minutes.

use json_tree::{Value, json};

use super::proxy::{Fault, Proxy};
use super::{CLAIMS, start_scheduler, start_with};
use crate::scheduler::SchedulerConfig;
use crate::tests::{FakeApi, add_node, pass, using};

/// A cluster with the node `east`, which has four cores.
pub(super) fn cluster() -> FakeApi {
    let api = FakeApi::new();
    add_node(&api, "east");

    api.merge(
        "nodes",
        "east",
        json!({ "status": { "allocatable": { "cpu": "4" } } }),
    );

    api
}

fn cores(count: &str) -> Value {
    json!({ "requests": { "cpu": count } })
}

pub(super) fn add_pod(api: &FakeApi, name: &str, count: &str, mut pod: Value) {
    pod["spec"]["containers"] = json!([{ "name": "c", "resources": cores(count) }]);

    if pod["spec"]["schedulerName"].is_null() {
        pod["spec"]["schedulerName"] = "default-scheduler".into();
    }

    api.merge("pods", name, pod);
}

/// The pod `web` has no node before the change, and has one soon after it.
async fn waits_for(api: &FakeApi, change: impl FnOnce()) {
    let _scheduling = start_scheduler(api);
    pass(20).await;

    assert_eq!(
        api.get("pods", "web")["status"]["conditions"][0]["reason"],
        "Unschedulable"
    );

    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], Value::Null);
    change();
    pass(20).await;
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], "east");
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_shrinks_leaves_room_when_its_status_says_so() {
    let api = cluster();
    let status = |count| json!({ "containerStatuses": [{ "name": "c", "resources": cores(count) }] });

    add_pod(
        &api,
        "db",
        "1",
        json!({ "spec": { "nodeName": "east" }, "status": status("3") }),
    );

    add_pod(&api, "web", "2", json!({}));

    waits_for(&api, || {
        drop(api.merge("pods", "db", json!({ "status": status("1") })))
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_has_ended_or_is_no_longer_nominated_leaves_room() {
    let nominated =
        json!({ "spec": { "schedulerName": "other" }, "status": { "nominatedNodeName": "east" } });

    for (holder, change) in [
        (
            json!({ "spec": { "nodeName": "east" } }),
            json!({ "status": { "phase": "Succeeded" } }),
        ),
        (nominated.clone(), Value::Null),
        (
            nominated.clone(),
            json!({ "status": { "nominatedNodeName": null } }),
        ),
        (
            nominated,
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
        ),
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

    api.merge(
        CLAIMS,
        "data",
        json!({ "metadata": bound, "spec": { "volumeName": "new" } }),
    );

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

    assert_eq!(
        api.get("pods", "db")["status"]["conditions"][0]["status"],
        "False"
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_can_run_nowhere_loses_its_nomination() {
    let api = cluster();

    add_pod(
        &api,
        "db",
        "4",
        json!({ "spec": using("gone"), "status": { "nominatedNodeName": "east" } }),
    );

    add_pod(&api, "web", "2", json!({}));
    let _scheduling = start_scheduler(&api);
    pass(20).await;
    assert_eq!(api.get("pods", "web")["spec"]["nodeName"], "east");
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_tried_again_when_its_claim_appears() {
    let api = cluster();
    api.merge("persistentvolumes", "v", json!({ "spec": {} }));
    add_pod(&api, "web", "1", json!({ "spec": using("data") }));
    let bound = json!({ "annotations": { "pv.kubernetes.io/bind-completed": "yes" } });
    let claim = json!({ "metadata": bound, "spec": { "volumeName": "v" } });
    waits_for(&api, || drop(api.merge(CLAIMS, "data", claim))).await;
}

#[tokio::test(start_paused = true)]
async fn a_binding_names_its_pod_by_uid_and_a_refused_one_fails_no_other() {
    let api = cluster();
    let proxy = Proxy::to(&api);

    ["one", "two", "three"]
        .into_iter()
        .for_each(|name| add_pod(&api, name, "1", json!({})));

    proxy.fail("POST pods/two/binding", Fault::Refused);
    let _scheduling = start_with(&proxy.client(), SchedulerConfig::default());
    pass(5).await;
    assert_ne!(proxy.bodies("POST transactions").len(), 0);

    for (name, node) in [
        ("one", json!("east")),
        ("two", Value::Null),
        ("three", json!("east")),
    ] {
        let pod = api.get("pods", name);
        let bindings = proxy.bodies(&format!("POST pods/{name}/binding"));

        assert_eq!(
            (&pod["spec"]["nodeName"], &bindings[0]["metadata"]["uid"]),
            (&node, &pod["metadata"]["uid"])
        );
    }

    assert_eq!(
        api.get("pods", "one")["status"],
        Value::Null,
        "no attempt has failed"
    );
}

/// A cluster in which the pod `web` needs the room of `db`.
fn crowded() -> (FakeApi, Proxy) {
    let api = cluster();
    add_pod(&api, "db", "4", json!({ "spec": { "nodeName": "east" } }));
    add_pod(&api, "web", "4", json!({ "spec": { "priority": 9 } }));
    let proxy = Proxy::to(&api);
    (api, proxy)
}

#[tokio::test(start_paused = true)]
async fn a_victim_is_deleted_only_after_it_has_its_condition() {
    let (api, proxy) = crowded();
    proxy.fail("PATCH pods/db/status", Fault::Refused);
    let _scheduling = start_with(&proxy.client(), SchedulerConfig::default());
    pass(5).await;
    assert_eq!(api.get("pods", "db")["spec"]["nodeName"], "east");
    proxy.repair();
    pass(40).await;

    assert_eq!(
        (api.get("pods", "db"), &api.get("pods", "web")["spec"]["nodeName"]),
        (Value::Null, &json!("east"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_pod_is_not_tried_again_while_its_evictions_are_under_way() {
    let (api, proxy) = crowded();
    proxy.fail("DELETE pods/db", Fault::Stuck);
    let _scheduling = start_with(&proxy.client(), SchedulerConfig::default());
    pass(2).await;
    add_node(&api, "west");
    pass(5).await;
    assert_eq!(proxy.bodies("DELETE pods/db").len(), 1);
}

#[tokio::test(start_paused = true)]
async fn only_less_important_pods_lose_their_nomination_for_the_chosen_node() {
    let (api, _) = crowded();

    for (name, priority) in [("low", 1), ("equal", 9)] {
        let spec = json!({ "schedulerName": "other", "priority": priority });

        add_pod(
            &api,
            name,
            "0",
            json!({ "spec": spec, "status": { "nominatedNodeName": "east" } }),
        );
    }

    let _scheduling = start_scheduler(&api);
    pass(20).await;
    let nominated = |name| api.get("pods", name)["status"]["nominatedNodeName"].clone();

    assert_eq!(
        (nominated("low"), nominated("equal")),
        (Value::Null, json!("east"))
    );
}
