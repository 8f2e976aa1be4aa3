//! Claims and volumes reach a consistent state whichever of the two changes, and in any order.

use std::sync::{Arc, Mutex};

use api_objects::datasets::{self, Dataset};
use api_objects::directories::{PROVISIONED_BY, PROVISIONER, USED};
use api_objects::provisioning::SELECTED_NODE;
use api_objects::tree::str_at;
use json_tree::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{FakeApi, lead, pass, using};
use crate::{ControllerName, ControllerOptions};

const CLAIMS: &str = "persistentvolumeclaims";
const VOLUMES: &str = "persistentvolumes";

/// Stands between the controllers and the API. A request is named by its verb and its path, as in `WATCH /api/v1/pods`.
#[derive(Clone, Default)]
pub(super) struct Faults(Arc<Mutex<FaultState>>);

#[derive(Default)]
struct FaultState {
    requests: Vec<String>,
    refused: Option<&'static str>,
    /// Requests that get no answer.
    stalled: Option<&'static str>,
}

impl Faults {
    pub(super) fn refuse(&self, request: Option<&'static str>) {
        self.0.lock().unwrap().refused = request;
    }

    fn stalling(request: &'static str) -> Faults {
        Faults(Arc::new(Mutex::new(FaultState {
            stalled: Some(request),
            ..FaultState::default()
        })))
    }

    fn count(&self, request: &str) -> usize {
        self.0
            .lock()
            .unwrap()
            .requests
            .iter()
            .filter(|one| *one == request)
            .count()
    }

    pub(super) fn lead(&self, api: &FakeApi, controller: ControllerName) -> DropGuard {
        let client = api.client();
        let faults = self.clone();
        let cancel = CancellationToken::new();

        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_watch = request
                .uri()
                .query()
                .is_some_and(|query| query.contains("watch=true"));

            let name = format!(
                "{} {}",
                if is_watch {
                    "WATCH"
                } else {
                    request.method().as_str()
                },
                request.uri().path()
            );

            let client = client.clone();
            let mut state = faults.0.lock().unwrap();
            let [is_refused, is_stalled] = [state.refused, state.stalled].map(|one| one == Some(&name));
            state.requests.push(name);

            async move {
                if is_stalled {
                    std::future::pending::<()>().await;
                }

                if !is_refused {
                    return client.send(request).await;
                }

                let status =
                    json!({ "kind": "Status", "status": "Failure", "code": 403, "message": "refused" });

                Ok(http::Response::builder()
                    .status(403)
                    .body(status.to_string().into_bytes().into())
                    .unwrap())
            }
        });

        let client = kube::Client::new(service, "default");
        let options = ControllerOptions::new(String::new());

        tokio::spawn(crate::run(
            |_| client.clone(),
            ControllerOptions {
                controllers: vec![controller],
                ..options
            },
            cancel.clone(),
        ));

        cancel.drop_guard()
    }
}

/// Whether an event about an object of this name has a message that contains the text.
pub(super) fn has_event(api: &FakeApi, name: &str, text: &str) -> bool {
    api.all("events")
        .iter()
        .any(|event| event["involvedObject"]["name"] == name && str_at(event, "message").contains(text))
}

fn add_claim(api: &FakeApi, name: &str) {
    api.merge(
        CLAIMS,
        name,
        json!({ "spec": { "resources": { "requests": { "storage": "1Gi" } } } }),
    );
}

fn add_volume(api: &FakeApi, name: &str) {
    api.merge(
        VOLUMES,
        name,
        json!({ "spec": { "capacity": { "storage": "1Gi" } } }),
    );
}

fn phase(api: &FakeApi, resource: &str, name: &str) -> Value {
    api.get(resource, name)["status"]["phase"].take()
}

#[tokio::test(start_paused = true)]
async fn a_bound_claim_notices_every_change_of_its_volume() {
    let api = FakeApi::new();
    let _leading = lead(&api, &[ControllerName::VolumeBinder]);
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

    api.merge(
        VOLUMES,
        "disk",
        json!({ "spec": { "claimRef": { "name": "gone", "uid": "x" } } }),
    );

    pass(10).await;
    assert_eq!(phase(&api, CLAIMS, "data"), "Lost");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_released_when_its_claim_goes_before_the_binding_is_complete() {
    let api = FakeApi::new();
    add_claim(&api, "data");

    // The volume is too small, so that the claim never refers to it.
    let reference =
        json!({ "namespace": "a", "name": "data", "uid": api.get(CLAIMS, "data")["metadata"]["uid"] });

    api.merge(
        VOLUMES,
        "disk",
        json!({ "spec": { "capacity": { "storage": "1Mi" }, "claimRef": reference } }),
    );

    let _leading = lead(&api, &[ControllerName::VolumeBinder]);
    pass(10).await;
    api.delete(CLAIMS, "data");
    pass(10).await;
    assert_eq!(phase(&api, VOLUMES, "disk"), "Released");
}

#[tokio::test(start_paused = true)]
async fn a_volume_is_marked_as_used_although_it_arrives_after_its_pod() {
    let api = FakeApi::new();
    let _leading = lead(&api, &[ControllerName::StorageProtection]);

    api.merge(
        "pods",
        "db",
        json!({ "spec": using("data"), "status": { "phase": "Running" } }),
    );

    pass(2).await;
    let claim = api.merge(CLAIMS, "data", json!({ "spec": { "volumeName": "disk" } }));
    let metadata = json!({ "annotations": { PROVISIONED_BY: PROVISIONER } });
    let uid = &claim["metadata"]["uid"];

    api.merge(
        VOLUMES,
        "disk",
        json!({ "metadata": metadata, "spec": { "claimRef": { "uid": uid } } }),
    );

    pass(60).await;
    assert_eq!(api.get(VOLUMES, "disk")["metadata"]["annotations"][USED], "yes");
}

#[tokio::test(start_paused = true)]
async fn a_volume_stays_bound_to_a_claim_that_only_the_server_has() {
    let api = FakeApi::new();

    let _leading =
        Faults::stalling("WATCH /api/v1/persistentvolumeclaims").lead(&api, ControllerName::VolumeBinder);

    pass(2).await;
    let claim = api.merge(CLAIMS, "data", json!({ "spec": { "volumeName": "kept" } }));

    for (name, uid) in [
        ("kept", claim["metadata"]["uid"].clone()),
        ("old", json!("earlier")),
    ] {
        api.merge(
            VOLUMES,
            name,
            json!({ "spec": { "claimRef": { "namespace": "a", "name": "data", "uid": uid } } }),
        );
    }

    pass(5).await;

    assert_eq!(
        [phase(&api, VOLUMES, "kept"), phase(&api, VOLUMES, "old")],
        ["Bound", "Released"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_claim_says_which_pod_or_which_mode_it_waits_for() {
    let api = FakeApi::new();

    api.merge(
        "storageclasses",
        "late",
        json!({ "volumeBindingMode": "WaitForFirstConsumer" }),
    );

    api.merge(CLAIMS, "data", json!({ "spec": { "storageClassName": "late" } }));
    let claim = api.merge(CLAIMS, "raw", json!({ "spec": { "volumeMode": "Block" } }));
    let reference = json!({ "namespace": "a", "name": "raw", "uid": claim["metadata"]["uid"] });
    api.merge(VOLUMES, "disk", json!({ "spec": { "claimRef": reference } }));
    let _leading = lead(&api, &[ControllerName::VolumeBinder]);
    pass(2).await;
    let metadata = json!({ "creationTimestamp": controller_runtime::clock::now() });

    api.merge(
        "pods",
        "db",
        json!({ "metadata": metadata, "spec": using("data") }),
    );

    pass(10).await;
    assert!(has_event(&api, "data", "first consumer") && !has_event(&api, "data", "pod db"));
    pass(10).await;
    assert!(has_event(&api, "data", "waiting for pod db to be scheduled"));

    assert!(
        ["raw", "disk"]
            .iter()
            .all(|name| has_event(&api, name, "due to incompatible volumeMode"))
    );
}

#[tokio::test(start_paused = true)]
async fn a_copy_is_created_and_enlarged_within_the_room_of_its_node() {
    let api = FakeApi::new();

    let offer = |gibibytes: u64| {
        let space = json!({ "bytes": gibibytes << 30, "hasImages": true }).to_string();

        api.merge(
            "nodes",
            "n",
            json!({ "metadata": { "annotations": { datasets::SPACE: space } } }),
        );
    };

    let request = |name: &str, size: &str| {
        let spec = json!({ "storageClassName": "local", "resources": { "requests": { "storage": size } } });

        api.merge(
            CLAIMS,
            name,
            json!({ "metadata": { "annotations": { SELECTED_NODE: "n" } }, "spec": spec }),
        );
    };

    let volume = || api.get(VOLUMES, str_at(&api.get(CLAIMS, "data"), "spec.volumeName"));
    offer(4);
    api.merge("storageclasses", "local", crate::local_storage_class());
    let _leading = lead(&api, &[ControllerName::VolumeBinder]);

    ["data", "other"]
        .into_iter()
        .for_each(|name| request(name, "2Gi"));

    pass(10).await;

    assert_eq!(
        Dataset::of(&volume())
            .and_then(|place| place.dataset_id)
            .as_deref(),
        Some(datasets::FIRST)
    );

    request("data", "3Gi");
    pass(10).await;
    assert!(has_event(&api, "data", "the node n has room for 2Gi"));
    assert_eq!(datasets::bytes(&volume()), 2 << 30);
    offer(5);
    pass(40).await;
    let status = api.get(CLAIMS, "data")["status"].take();
    assert_eq!(datasets::bytes(&volume()), 3 << 30);

    assert_eq!(
        [&status["capacity"]["storage"], &status["conditions"][0]["type"]],
        ["2Gi", "FileSystemResizePending"]
    );

    assert!(api.get("nodes", "n")["metadata"]["annotations"][datasets::RESIZED].is_string());
}

const LIST_PODS: &str = "GET /api/v1/namespaces/a/pods";

fn add_deleted_claim(api: &FakeApi, name: &str) {
    let metadata = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["kubernetes.io/pvc-protection"] });
    api.merge(CLAIMS, name, json!({ "metadata": metadata }));
}

fn is_protected(api: &FakeApi, claim: &str) -> bool {
    api.get(CLAIMS, claim)["metadata"]["finalizers"] != json!([])
}

fn add_user(api: &FakeApi, name: &str, claim: &str) {
    let mut spec = using(claim);
    spec["nodeName"] = "one".into();
    api.merge("pods", name, json!({ "spec": spec }));
}

#[tokio::test(start_paused = true)]
async fn a_claim_stays_for_a_pod_that_only_the_server_has() {
    let api = FakeApi::new();
    let _leading = Faults::stalling("WATCH /api/v1/pods").lead(&api, ControllerName::StorageProtection);
    pass(2).await;
    add_user(&api, "db", "data");
    add_deleted_claim(&api, "data");
    pass(5).await;
    assert!(is_protected(&api, "data"));
    api.delete("pods", "db");
    pass(120).await;
    assert!(!is_protected(&api, "data"));
}

#[tokio::test(start_paused = true)]
async fn deleted_claims_share_a_list_of_pods_and_need_none_while_they_are_used() {
    let api = FakeApi::new();
    let faults = Faults::default();
    add_user(&api, "db", "used");
    let _leading = faults.lead(&api, ControllerName::StorageProtection);
    pass(2).await;
    add_deleted_claim(&api, "used");
    pass(2).await;
    assert_eq!(faults.count(LIST_PODS), 0);
    let free = ["a", "b", "c", "d"];
    free.iter().for_each(|name| add_deleted_claim(&api, name));
    pass(2).await;
    assert!(is_protected(&api, "used") && !free.iter().any(|name| is_protected(&api, name)));
    assert_eq!(faults.count(LIST_PODS), 1);

    // The cache sees another pod of the same name, and no deletion.
    api.merge(
        "pods",
        "db",
        json!({ "metadata": { "uid": "next" }, "spec": using("other") }),
    );

    pass(2).await;
    assert!(!is_protected(&api, "used"));
}

#[tokio::test(start_paused = true)]
async fn an_ephemeral_claim_exists_for_as_long_as_its_pod_is_not_deleted() {
    let api = FakeApi::new();
    let faults = Faults::default();
    faults.refuse(Some("POST /api/v1/namespaces/a/persistentvolumeclaims"));
    let _leading = faults.lead(&api, ControllerName::EphemeralVolume);
    let volume = json!({ "name": "v", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } });
    api.merge("pods", "db", json!({ "spec": { "volumes": [volume] } }));
    let exists = || !api.get(CLAIMS, "db-v").is_null();
    pass(2).await;
    assert!(!exists() && has_event(&api, "db", "create PVC db-v: "));
    faults.refuse(None);
    pass(60).await;
    assert!(exists());
    api.delete(CLAIMS, "db-v");
    pass(2).await;
    assert!(exists());

    api.merge(
        "pods",
        "db",
        json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
    );

    pass(2).await;
    api.delete(CLAIMS, "db-v");
    pass(60).await;
    assert!(!exists());
}
