//! Creates volumes that are directories of a node, after the scheduler has chosen the node. Pure functions over JSON trees.

pub(crate) use api_objects::directories::{HOSTNAME, PROVISIONER, hostname, is_own};
use api_objects::directories::{PROVISIONED_BY, ROOT, annotation};
use api_objects::tree::{at, str_at, strings_at};
use json_tree::{Value, json};

use super::claim::{SELECTED_NODE, has_source, reference};

/// The default storage class of clusters whose nodes provide the volumes.
pub fn storage_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local",
            "annotations": { "storageclass.kubernetes.io/is-default-class": "true" },
        },
        "provisioner": PROVISIONER,
        "reclaimPolicy": "Delete",
        "allowVolumeExpansion": true,
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

/// The node that the scheduler chose for a claim, if this provisioner creates its volume.
pub(super) fn node_of<'a>(claim: &'a Value, class: &Value) -> Option<&'a str> {
    annotation(claim, SELECTED_NODE).filter(|_| str_at(class, "provisioner") == PROVISIONER)
}

/// The volume for a claim.
pub(super) fn volume(claim: &Value, class: &Value, node: &Value) -> Value {
    let name = format!("pvc-{}", str_at(claim, "metadata.uid"));
    let policy = at(class, "reclaimPolicy").and_then(Value::as_str).unwrap_or("Delete");
    let hostname = node["metadata"]["labels"][HOSTNAME].as_str().unwrap_or(str_at(node, "metadata.name"));
    let is_there = json!({ "key": HOSTNAME, "operator": "In", "values": [hostname] });
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": { "name": name, "annotations": { PROVISIONED_BY: PROVISIONER } },
        "spec": {
            "capacity": { "storage": claim["spec"]["resources"]["requests"]["storage"] },
            "accessModes": strings_at(claim, "spec.accessModes"),
            "persistentVolumeReclaimPolicy": policy,
            "storageClassName": str_at(class, "metadata.name"),
            "volumeMode": "Filesystem",
            "hostPath": { "path": format!("{ROOT}/{name}"), "type": "DirectoryOrCreate" },
            "nodeAffinity": { "required": { "nodeSelectorTerms": [{ "matchExpressions": [is_there] }] } },
            "claimRef": reference(claim),
        },
    })
}

/// The reason why a claim gets no volume.
pub(super) fn refusal(claim: &Value) -> Option<&'static str> {
    if str_at(claim, "spec.volumeMode") == "Block" {
        return Some("directories cannot be block devices; use volumeMode Filesystem");
    }
    if strings_at(claim, "spec.accessModes").iter().any(|mode| mode.ends_with("Many")) {
        return Some("the volume exists on one node; use accessMode ReadWriteOnce");
    }
    has_source(claim).then_some(
        "directories cannot be filled from a data source; remove it and copy the files, or use a CSI driver",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_belongs_to_its_claim_and_node() {
        let claim = json!({
            "metadata": { "name": "data", "namespace": "a", "uid": "u" },
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
        });
        let class = json!({ "metadata": { "name": "local" }, "provisioner": PROVISIONER });
        let node = json!({ "metadata": { "name": "n", "labels": { HOSTNAME: "h" } } });
        let volume = volume(&claim, &class, &node);
        assert_eq!(volume["spec"]["hostPath"]["path"], "/var/lib/kontiki/volumes/pvc-u");
        assert_eq!(volume["spec"]["claimRef"]["uid"], "u");
        assert_eq!(hostname(&volume), "h");
        assert_eq!(refusal(&claim), None);
        assert!(refusal(&json!({ "spec": { "accessModes": ["ReadWriteMany"] } })).is_some());
    }
}
