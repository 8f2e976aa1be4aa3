//! Tells the cluster which storage drivers the node has: in its CSINode, and in labels and an annotation of its Node.
//!
//! Upstream: `pkg/volume/csi/nodeinfomanager`.

use ::runtime::{OwnerReference, PatchKind, Resource};
use api_objects::tree::list_at;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::CSINode;
use proto::plugins::StorageNode;
use serde_json::{Value, json};

use super::registry::STORAGE;
use crate::shared::Shared;

/// The names that the drivers have for the node, as a JSON object.
const IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Adds all registered drivers again. The CSINode is deleted with the Node object.
pub async fn restore(shared: &Shared) -> Result<(), String> {
    let plugins = shared.plugins.0.borrow().clone();
    let mut result = Ok(());
    for plugin in plugins.iter().filter(|plugin| plugin.identity.kind == STORAGE) {
        let written = async {
            let facts = plugin.socket.call("/csi.v1.Node/NodeGetInfo", &()).await?;
            set(shared, &plugin.identity.name, Some(facts)).await.map_err(|error| error.to_string())
        };
        result = result.and(written.await);
    }
    result
}

/// Adds, replaces or removes a driver.
pub(super) async fn set(
    shared: &Shared,
    driver: &str,
    facts: Option<StorageNode>,
) -> Result<(), kube::Error> {
    let _guard = shared.locks.lock(IDS).await;
    let (client, name) = (shared.objects.client(), shared.options.node_name.as_str());
    let (nodes, resource) = (Resource::of::<Node>(), Resource::of::<CSINode>());
    let stored = shared.objects.tree(&resource, "", name).await?;
    let old = stored.as_ref().map_or(&[][..], |stored| list_at(stored, "spec.drivers"));
    let others: Vec<Value> = old.iter().filter(|entry| entry["name"] != driver).cloned().collect();
    let drivers: Vec<Value> =
        others.iter().cloned().chain(facts.as_ref().map(|facts| entry(driver, facts))).collect();
    let ids: Value = drivers
        .iter()
        .map(|entry| (entry["name"].as_str().unwrap_or_default(), entry["nodeID"].clone()))
        .collect();
    let labels = facts.and_then(|facts| facts.topology).unwrap_or_default().labels;
    let patch = json!({ "metadata": { "labels": labels, "annotations": { IDS: (!drivers.is_empty()).then(|| ids.to_string()) } } });
    let node = client.patch(&nodes, ("", name, ""), PatchKind::Merge, &patch).await?.metadata;
    let owner = OwnerReference {
        controller: None,
        block_owner_deletion: None,
        ..OwnerReference::controlled_by("v1", "Node", &node)
    };
    let object = |drivers: &[Value]| {
        let metadata = json!({ "name": name, "ownerReferences": [owner] });
        json!({ "apiVersion": resource.api_version(), "kind": "CSINode", "metadata": metadata, "spec": { "drivers": drivers } })
    };
    if stored.is_none() {
        return client.create(&resource, ("", "", ""), &object(&drivers)).await.map(drop);
    }
    // An entry cannot be changed, only removed and added.
    if !old.iter().all(|entry| drivers.contains(entry)) {
        client.patch(&resource, ("", name, ""), PatchKind::Merge, &object(&others)).await?;
    }
    client.patch(&resource, ("", name, ""), PatchKind::Merge, &object(&drivers)).await.map(drop)
}

fn entry(driver: &str, facts: &StorageNode) -> Value {
    let mut keys: Vec<&String> = facts.topology.iter().flat_map(|topology| topology.labels.keys()).collect();
    keys.sort_unstable();
    let mut entry =
        json!({ "name": driver, "nodeID": facts.id, "topologyKeys": (!keys.is_empty()).then_some(keys) });
    if facts.volumes_max > 0 {
        entry["allocatable"]["count"] = facts.volumes_max.min(i32::MAX.into()).into();
    }
    entry
}
