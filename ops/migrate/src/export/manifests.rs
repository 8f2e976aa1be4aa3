//! Turns objects that were read from a cluster into manifests for another one.
//!
//! The other cluster assigns its own uids and runs its own controllers. A manifest therefore has no owner references,
//! selectors or claim references that contain a uid, and objects that a controller creates get no manifest.

use api_objects::tree::{at, at_mut, list_at, list_at_mut, remove, str_at};
use json_tree::Value;

/// The fields that servers and controllers set for one life of an object.
const OF_ONE_LIFE: [&str; 10] = [
    "metadata.creationTimestamp",
    "metadata.deletionGracePeriodSeconds",
    "metadata.finalizers",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.ownerReferences",
    "metadata.resourceVersion",
    "metadata.selfLink",
    "metadata.uid",
    "status",
];

/// The beginnings of annotations that kubectl and controllers write.
const ANNOTATIONS: [&str; 10] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    api_objects::datasets::LOCK,
    api_objects::provisioning::FILLED_BY,
    "kubectl.kubernetes.io/last-applied-configuration",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/b",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/selected-node",
    "volume.kubernetes.io/storage-",
];

/// The beginning of the name of the volume that admission adds to each pod.
const TOKEN_VOLUME: &str = "kube-api-access-";

/// Why an object gets no manifest, if that is so.
pub fn omission(object: &Value) -> Option<&'static str> {
    let has_controller = list_at(object, "metadata.ownerReferences")
        .iter()
        .any(|owner| owner["controller"] == true);

    let is_final = |condition: &Value| {
        condition["status"] == "True" && matches!(str_at(condition, "type"), "Complete" | "Failed")
    };

    let is_generated = match kind(object) {
        ("v1" | "events.k8s.io/v1", "Event") | ("coordination.k8s.io/v1", "Lease") => true,
        ("v1", "ConfigMap") => object["metadata"]["name"] == "kube-root-ca.crt",
        ("v1", "Endpoints") => object["metadata"]["labels"]["endpoints.kubernetes.io/managed-by"].is_string(),
        _ => false,
    };

    let has_ended = match kind(object) {
        ("v1", "Pod") => matches!(str_at(object, "status.phase"), "Succeeded" | "Failed"),
        ("batch/v1", "Job") => list_at(object, "status.conditions").iter().any(is_final),
        _ => false,
    };

    let reasons = [
        (has_controller || is_generated, "controllers create them"),
        (has_ended, "they have finished, and would run again"),
        (
            at(object, "metadata.deletionTimestamp").is_some(),
            "they are being deleted",
        ),
    ];

    reasons
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
}

/// Removes what binds an object to its cluster.
pub fn clean(object: &mut Value) {
    let (api_version, name) = kind(object);
    let api_version = api_version.to_owned();
    let name = name.to_owned();

    match (api_version.as_str(), name.as_str()) {
        ("v1", "Namespace") => drop(remove(object, "spec")),
        ("v1", "PersistentVolumeClaim") => drop(remove(object, "spec.volumeName")),
        ("v1", "PersistentVolume") => {
            remove_all(object, &["spec.claimRef.uid", "spec.claimRef.resourceVersion"])
        }
        ("v1", "Secret") if object["type"] == "kubernetes.io/service-account-token" => {
            drop(remove(object, "data"))
        }
        ("v1", "Service") => clean_service(object),
        ("v1", "Pod") => clean_pod(object),
        ("batch/v1", "Job") if object["spec"]["manualSelector"] != true => {
            remove(object, "spec.selector");

            for path in ["metadata.labels", "spec.template.metadata.labels"] {
                retain(object, path, |label| !label.ends_with("controller-uid"));
            }
        }
        _ => {}
    }

    remove_all(object, &OF_ONE_LIFE);

    retain(object, "metadata.annotations", |name| {
        !ANNOTATIONS.iter().any(|start| name.starts_with(start))
    });
}

/// Addresses and node ports stay if a field manager shows that a user has chosen them.
fn clean_service(service: &mut Value) {
    let managed = service["metadata"]["managedFields"].to_string();
    let is_chosen = |field: &str| managed.contains(&format!("\"f:{field}\""));

    if service["spec"]["clusterIP"] != "None" && !is_chosen("clusterIP") && !is_chosen("clusterIPs") {
        remove_all(service, &["spec.clusterIP", "spec.clusterIPs"]);
    }

    for field in ["healthCheckNodePort", "ipFamilies"]
        .into_iter()
        .filter(|field| !is_chosen(field))
    {
        remove(&mut service["spec"], field);
    }

    if !is_chosen("nodePort") {
        list_at_mut(service, "spec.ports")
            .iter_mut()
            .for_each(|port| drop(remove(port, "nodePort")));
    }
}

fn clean_pod(pod: &mut Value) {
    let drop_token = |owner: &mut Value, path: &str| {
        if let Some(items) = at_mut(owner, path).and_then(Value::as_array_mut) {
            items.retain(|item| !str_at(item, "name").starts_with(TOKEN_VOLUME));
        }
    };

    remove_all(
        pod,
        &["spec.nodeName", "spec.priority", "spec.ephemeralContainers"],
    );

    drop_token(pod, "spec.volumes");

    for path in ["spec.containers", "spec.initContainers"] {
        list_at_mut(pod, path)
            .iter_mut()
            .for_each(|container| drop_token(container, "volumeMounts"));
    }
}

fn kind(object: &Value) -> (&str, &str) {
    (str_at(object, "apiVersion"), str_at(object, "kind"))
}

fn remove_all(object: &mut Value, paths: &[&str]) {
    paths.iter().for_each(|path| drop(remove(object, path)));
}

/// Keeps some entries of a map, and removes it if none is left.
fn retain(object: &mut Value, path: &str, keeps: impl Fn(&str) -> bool) {
    let Some(map) = at_mut(object, path).and_then(Value::as_object_mut) else {
        return;
    };

    map.retain(|name, _| keeps(name));

    if map.is_empty() {
        remove(object, path);
    }
}
