//! A disk is on one node, and stays there for as long as it may be mounted.

use api_objects::tree::str_at;
use json_tree::{Value, json};

use super::volumes::{Faults, has_event};
use super::{FakeApi, add_node, lead, pass, using};
use crate::ControllerName;

const CONTROLLERS: [ControllerName; 2] = [ControllerName::AttachDetach, ControllerName::PodGc];
const ID: &str = "kubernetes.io/csi/disks.example^one";

fn of_driver() -> Value {
    json!({ "csi": { "driver": "disks.example", "volumeHandle": "one" } })
}

/// Creates a volume, a claim and a pod of this name.
fn add_user(api: &FakeApi, name: &str, node: &str, source: Value) {
    let spec = json!({ "accessModes": ["ReadWriteOnce"], "claimRef": { "namespace": "a", "name": name } });
    api.merge("persistentvolumes", name, json!({ "spec": spec }));
    api.merge("persistentvolumes", name, json!({ "spec": source }));

    api.merge(
        "persistentvolumeclaims",
        name,
        json!({ "spec": { "volumeName": name } }),
    );

    let mut spec = using(name);
    spec["nodeName"] = node.into();
    api.merge("pods", name, json!({ "spec": spec }));
}

fn cluster() -> FakeApi {
    let api = FakeApi::new();
    ["one", "two"].into_iter().for_each(|name| add_node(&api, name));
    api
}

/// The nodes of all attachments.
fn attached(api: &FakeApi) -> String {
    let mut nodes: Vec<String> = api
        .all("volumeattachments")
        .iter()
        .map(|one| str_at(one, "spec.nodeName").to_owned())
        .collect();

    nodes.sort();
    nodes.join(" ")
}

/// Starts the pod `db` with the disk of the driver. Returns the name of its attachment.
async fn mount(api: &FakeApi, node: &str) -> String {
    add_user(api, "db", node, of_driver());
    pass(2).await;
    let name = str_at(&api.all("volumeattachments")[0], "metadata.name").to_owned();
    api.merge("nodes", node, json!({ "status": { "volumesInUse": [ID] } }));

    api.merge(
        "volumeattachments",
        &name,
        json!({ "status": { "attached": true } }),
    );

    api.merge("pods", "db", json!({ "status": { "phase": "Running" } }));
    pass(2).await;
    assert_eq!(api.get("nodes", node)["status"]["volumesAttached"][0]["name"], ID);
    name
}

#[tokio::test(start_paused = true)]
async fn a_node_that_registers_again_keeps_its_disk() {
    let api = cluster();
    let _leading = lead(&api, &CONTROLLERS);
    let name = mount(&api, "one").await;
    let before = api.get("volumeattachments", &name);
    api.delete("nodes", "one");
    pass(30).await;
    add_node(&api, "one");
    pass(3600).await;
    assert_eq!(api.get("volumeattachments", &name), before);

    assert_eq!(
        api.get("nodes", "one")["status"]["volumesAttached"][0]["name"],
        ID
    );
}

#[tokio::test(start_paused = true)]
async fn the_disk_of_a_deleted_node_is_detached_after_six_minutes_with_a_server() {
    let api = cluster();
    let leading = lead(&api, &CONTROLLERS);
    mount(&api, "one").await;
    api.delete("nodes", "one");
    pass(300).await;
    assert!(api.get("pods", "db").is_null());
    drop(leading);
    let _leading = lead(&api, &CONTROLLERS);
    pass(300).await;
    api.set_quorum(false);
    pass(600).await;
    api.set_quorum(true);
    pass(350).await;
    assert_eq!(attached(&api), "one");
    pass(20).await;
    assert_eq!(attached(&api), "");
}

/// The time in which a ready node was still unmounting the disk counted, so that one missed report detached it.
#[tokio::test(start_paused = true)]
async fn the_six_minutes_begin_when_the_node_is_not_ready() {
    let api = cluster();
    let _leading = lead(&api, &CONTROLLERS);
    mount(&api, "one").await;
    api.delete("pods", "db");
    pass(3600).await;

    api.merge(
        "nodes",
        "one",
        json!({ "status": { "conditions": [{ "type": "Ready", "status": "Unknown" }] } }),
    );

    pass(350).await;
    assert_eq!(attached(&api), "one");
    pass(20).await;
    assert_eq!(attached(&api), "");
}

#[tokio::test(start_paused = true)]
async fn volumes_of_one_disk_take_turns() {
    let iscsi =
        |portal: &str, lun: u8| json!({ "iscsi": { "targetPortal": portal, "iqn": "t", "lun": lun } });

    let fibre = |ports: &[&str]| json!({ "fc": { "targetWWNs": ports, "lun": 1 } });

    for (first, second, expect) in [
        (of_driver(), of_driver(), 1),
        (iscsi("name", 1), iscsi("192.0.2.1", 1), 1),
        (iscsi("name", 1), iscsi("name", 2), 2),
        (fibre(&["0a", "0b"]), fibre(&["0B"]), 1),
        (fibre(&["0a"]), fibre(&["0b"]), 2),
    ] {
        let api = cluster();
        add_user(&api, "one", "one", first.clone());
        add_user(&api, "two", "two", second);
        let _leading = lead(&api, &CONTROLLERS);
        pass(60).await;
        assert_eq!(api.all("volumeattachments").len(), expect, "{first}");

        if expect == 1 {
            assert!(
                api.all("events")
                    .iter()
                    .any(|event| str_at(event, "message").starts_with("Multi-Attach"))
            );

            // The attachment outlives its volume.
            let holder = attached(&api);

            ["persistentvolumes", "pods"]
                .into_iter()
                .for_each(|resource| api.delete(resource, &holder));

            pass(60).await;

            assert_eq!(
                attached(&api),
                if holder == "one" { "two" } else { "one" },
                "{first}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn volumes_of_one_disk_share_the_attachment_of_a_node() {
    let api = cluster();
    let _leading = lead(&api, &CONTROLLERS);
    let name = mount(&api, "one").await;

    // An earlier version has created it.
    let before = api.merge(
        "volumeattachments",
        &name,
        json!({ "metadata": { "annotations": null } }),
    );

    add_user(&api, "copy", "one", of_driver());
    add_user(&api, "far", "two", of_driver());
    pass(2).await;
    api.delete("pods", "db");
    api.merge("nodes", "one", json!({ "status": { "volumesInUse": [] } }));
    pass(60).await;
    assert_eq!(api.all("volumeattachments"), [before]);
}

#[tokio::test(start_paused = true)]
async fn a_deleted_attachment_returns_to_the_node_of_the_running_pod() {
    let api = cluster();
    let _leading = lead(&api, &CONTROLLERS);
    let name = mount(&api, "two").await;
    add_user(&api, "copy", "one", of_driver());
    pass(2).await;
    api.delete("volumeattachments", &name);
    pass(60).await;
    assert_eq!(attached(&api), "two");
}

#[tokio::test(start_paused = true)]
async fn a_node_stops_listing_a_disk_whose_attachment_is_gone() {
    let api = cluster();
    let leading = lead(&api, &CONTROLLERS);
    let name = mount(&api, "one").await;
    drop(leading);
    pass(1).await;

    ["pods", "persistentvolumes"]
        .into_iter()
        .for_each(|resource| api.delete(resource, "db"));

    api.delete("volumeattachments", &name);
    let _leading = lead(&api, &CONTROLLERS);
    pass(60).await;
    assert_eq!(api.get("nodes", "one")["status"]["volumesAttached"], json!([]));
}

fn add_pod(api: &FakeApi, name: &str, node: &str, mut spec: Value) {
    spec["nodeName"] = node.into();
    api.merge("pods", name, json!({ "spec": spec }));
}

#[tokio::test(start_paused = true)]
async fn a_waiting_pod_learns_who_has_the_disk_and_gets_it_when_that_pod_has_ended() {
    let api = cluster();
    let _leading = lead(&api, &CONTROLLERS);
    mount(&api, "one").await;
    add_pod(&api, "far", "two", using("db"));
    pass(2).await;
    assert!(has_event(&api, "far", "Volume is already used by pod(s) db"));
    api.merge("pods", "db", json!({ "status": { "phase": "Succeeded" } }));
    api.merge("nodes", "one", json!({ "status": { "volumesInUse": [] } }));
    pass(60).await;
    assert_eq!(attached(&api), "two");
    let name = str_at(&api.all("volumeattachments")[0], "metadata.name").to_owned();

    api.merge(
        "volumeattachments",
        &name,
        json!({ "status": { "attachError": { "message": "no room" } } }),
    );

    pass(2).await;

    assert!(has_event(
        &api,
        "far",
        r#"AttachVolume.Attach failed for volume "db" : no room"#
    ));
}

#[tokio::test(start_paused = true)]
async fn a_shared_disk_reaches_each_node_although_one_fails() {
    let api = cluster();
    let faults = Faults::default();

    add_user(
        &api,
        "db",
        "one",
        json!({ "accessModes": ["ReadWriteMany"], "fc": { "wwids": ["a"] } }),
    );

    add_pod(&api, "far", "two", using("db"));
    faults.refuse(Some("PATCH /api/v1/nodes/one/status"));
    let _leading = faults.lead(&api, ControllerName::AttachDetach);
    pass(10).await;
    assert_eq!(attached(&api), "one two");
    let is_listed = ["one", "two"].map(|node| api.get("nodes", node)["status"]["volumesAttached"].is_array());
    assert_eq!(is_listed, [false, true]);
}

#[tokio::test(start_paused = true)]
async fn a_driver_or_a_node_may_do_without_attachments() {
    let api = cluster();

    api.merge(
        "csidrivers",
        "disks.example",
        json!({ "spec": { "attachRequired": false } }),
    );

    add_user(&api, "db", "one", of_driver());
    api.merge("nodes", "two", json!({ "metadata": { "annotations": null } }));
    add_user(&api, "far", "two", json!({ "fc": { "wwids": ["a"] } }));
    let _leading = lead(&api, &CONTROLLERS);
    pass(10).await;
    assert_eq!(attached(&api), "");
    api.delete("csidrivers", "disks.example");
    add_node(&api, "two");
    pass(10).await;
    assert_eq!(attached(&api), "one two");
}
