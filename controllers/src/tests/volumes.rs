//! Claims and volumes reach a consistent state whichever of the two changes, and in any order.

use api_objects::directories::{PROVISIONED_BY, PROVISIONER, USED};
use serde_json::{Value, json};

use super::{Api, lead, pass, using};
use crate::Controller;

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";

fn add_claim(api: &Api, name: &str) {
    api.merge(CLAIMS, name, json!({ "spec": { "resources": { "requests": { "storage": "1Gi" } } } }));
}

fn add_volume(api: &Api, name: &str) {
    api.merge(VOLUMES, name, json!({ "spec": { "capacity": { "storage": "1Gi" } } }));
}

fn phase(api: &Api, resource: &str, name: &str) -> Value {
    api.get(resource, name)["status"]["phase"].take()
}

#[tokio::test(start_paused = true)]
async fn a_bound_claim_notices_every_change_of_its_volume() {
    let api = Api::new();
    let _leading = lead(&api, &[Controller::VolumeBinder]);
    add_claim(&api, "data");
    add_volume(&api, "disk");
    pass(10).await;
    add_claim(&api, "other");
    pass(10).await;
    let owner = || api.get(VOLUMES, "disk")["spec"]["claimRef"]["name"].take();
    api.merge(VOLUMES, "disk", json!({ "spec": { "claimRef": null } }));
    pass(10).await;
    assert_eq!([owner(), phase(&api, CLAIMS, "other")], ["data", "Pending"]);

    api.delete(VOLUMES, "disk");
    pass(10).await;
    assert_eq!(phase(&api, CLAIMS, "data"), "Lost");
    add_volume(&api, "disk");
    pass(10).await;
    assert_eq!([owner(), phase(&api, CLAIMS, "data")], ["data", "Bound"]);

    api.merge(VOLUMES, "disk", json!({ "spec": { "claimRef": { "name": "gone", "uid": "x" } } }));
    pass(10).await;
    assert_eq!(phase(&api, CLAIMS, "data"), "Lost");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_released_when_its_claim_goes_before_the_binding_is_complete() {
    let api = Api::new();
    add_claim(&api, "data");
    // The volume is too small, so that the claim never refers to it.
    let reference =
        json!({ "namespace": "a", "name": "data", "uid": api.get(CLAIMS, "data")["metadata"]["uid"] });
    api.merge(
        VOLUMES,
        "disk",
        json!({ "spec": { "capacity": { "storage": "1Mi" }, "claimRef": reference } }),
    );
    let _leading = lead(&api, &[Controller::VolumeBinder]);
    pass(10).await;
    api.delete(CLAIMS, "data");
    pass(10).await;
    assert_eq!(phase(&api, VOLUMES, "disk"), "Released");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_marked_as_used_although_it_arrives_after_its_pod() {
    let api = Api::new();
    let _leading = lead(&api, &[Controller::StorageProtection]);
    api.merge("pods", "db", json!({ "spec": using("data"), "status": { "phase": "Running" } }));
    pass(2).await;
    let claim = api.merge(CLAIMS, "data", json!({ "spec": { "volumeName": "disk" } }));
    let (metadata, uid) =
        (json!({ "annotations": { PROVISIONED_BY: PROVISIONER } }), &claim["metadata"]["uid"]);
    api.merge(VOLUMES, "disk", json!({ "metadata": metadata, "spec": { "claimRef": { "uid": uid } } }));
    pass(60).await;
    assert_eq!(api.get(VOLUMES, "disk")["metadata"]["annotations"][USED], "yes");
}
