//! Tells the cluster which storage drivers the node has: in its CSINode, and in labels and an annotation of its Node.
//!
//! Upstream: `pkg/volume/csi/nodeinfomanager`.

use std::collections::BTreeMap;
use std::time::Duration;

use ::controller_runtime::{
    Cache, ObjectKey, OwnerReference, PatchKind, ResourceType, TypedObject, WatchSource,
};
use api_objects::tree::list_at;
use controller_runtime::ObjectPath;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::api::storage::v1::{CSIDriver, CSINode};
use proto::plugins::StorageNode;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::context::AgentContext;
use crate::plugins::registry::{RegisteredPlugin, STORAGE};
use crate::request::{LONG, within};

/// The names that the drivers have for the node, as a JSON object.
const IDS: &str = "csi.volume.kubernetes.io/nodeid";

/// Time between two looks at the periods of the drivers. The shortest period that the API accepts is 10 seconds.
const LIMITS_EVERY: Duration = Duration::from_secs(2);

/// Asks each driver for its volume limit as often as its CSIDriver says. Runs until it is dropped.
pub async fn follow_limits(context: &AgentContext) {
    // A node without drivers needs no watch. The sender lives as long as `context`.
    let has_driver = |all: &Vec<RegisteredPlugin>| all.iter().any(|plugin| plugin.identity.kind == STORAGE);

    context
        .plugins
        .0
        .subscribe()
        .wait_for(has_driver)
        .await
        .map(drop)
        .ok();

    let drivers = Cache::<TypedObject<CSIDriver>>::new();
    let source = WatchSource::all(&ResourceType::of::<CSIDriver>());
    let watch = drivers.follow(context.objects.client().clone(), source, CancellationToken::new());

    let updates = async {
        let mut asked = BTreeMap::<String, Instant>::new();

        loop {
            let mut plugins = context.plugins.0.borrow().clone();
            plugins.retain(|plugin| plugin.identity.kind == STORAGE);
            asked.retain(|name, _| plugins.iter().any(|plugin| plugin.identity.name == *name));

            for name in plugins.into_iter().map(|plugin| plugin.identity.name) {
                let driver = drivers.get(&ObjectKey::new("", name.as_str()));
                let period = driver.and_then(|driver| driver.spec.node_allocatable_update_period_seconds);
                let since = asked.entry(name.clone()).or_insert_with(Instant::now).elapsed();

                if period.is_some_and(|seconds| seconds > 0 && since.as_secs() >= seconds.unsigned_abs()) {
                    update_limit(context, &name).await;
                    asked.insert(name, Instant::now());
                }
            }

            tokio::time::sleep(LIMITS_EVERY).await;
        }
    };

    tokio::join!(watch, updates);
}

/// Asks a driver for its volume limit, and writes it into the CSINode if it has changed.
pub async fn update_limit(context: &AgentContext, driver: &str) {
    let Some(plugin) = context.plugins.find(STORAGE, driver).await else {
        return;
    };

    let written = async {
        let facts = plugin.socket.call("/csi.v1.Node/NodeGetInfo", &()).await?;

        write_limit(context, driver, &facts)
            .await
            .map_err(|error| error.to_string())
    };

    if let Err(error) = written.await {
        tracing::warn!(
            driver,
            error,
            "failed to update the volume limit of a storage driver"
        );
    }
}

async fn write_limit(context: &AgentContext, driver: &str, facts: &StorageNode) -> Result<(), kube::Error> {
    let _guard = context.locks.lock(IDS).await;
    let resource = ResourceType::of::<CSINode>();
    let name = context.options.node_name.as_str();

    let Some(stored) = context.objects.tree(&resource, "", name).await? else {
        return Ok(());
    };

    let mut drivers = list_at(&stored, "spec.drivers").to_vec();
    let limit = entry(driver, facts)["allocatable"].take();

    match drivers
        .iter_mut()
        .find(|entry| entry["name"] == driver && entry["allocatable"] != limit)
    {
        Some(outdated) => outdated["allocatable"] = limit,
        None => return Ok(()),
    }

    let version = &stored["metadata"]["resourceVersion"];
    let patch = json!({ "metadata": { "resourceVersion": version }, "spec": { "drivers": drivers } });

    within(
        LONG,
        context
            .objects
            .client()
            .patch(&resource, ObjectPath::cluster(name), PatchKind::Merge, &patch),
    )
    .await
    .map(drop)
}

/// Adds all registered drivers again. The CSINode is deleted with the Node object.
pub async fn restore(context: &AgentContext) -> Result<(), String> {
    let plugins = context.plugins.0.borrow().clone();
    let mut result = Ok(());

    for plugin in plugins.iter().filter(|plugin| plugin.identity.kind == STORAGE) {
        let written = async {
            let facts = plugin.socket.call("/csi.v1.Node/NodeGetInfo", &()).await?;

            set(context, &plugin.identity.name, Some(facts))
                .await
                .map_err(|error| error.to_string())
        };

        result = result.and(written.await);
    }

    result
}

/// Adds, replaces or removes a driver.
pub(super) async fn set(
    context: &AgentContext,
    driver: &str,
    facts: Option<StorageNode>,
) -> Result<(), kube::Error> {
    let _guard = context.locks.lock(IDS).await;
    let client = context.objects.client();
    let name = context.options.node_name.as_str();
    let nodes = ResourceType::of::<Node>();
    let resource = ResourceType::of::<CSINode>();
    let stored = context.objects.tree(&resource, "", name).await?;

    let old = stored
        .as_ref()
        .map_or(&[][..], |stored| list_at(stored, "spec.drivers"));

    let others: Vec<Value> = old
        .iter()
        .filter(|entry| entry["name"] != driver)
        .cloned()
        .collect();

    let drivers: Vec<Value> = others
        .iter()
        .cloned()
        .chain(facts.as_ref().map(|facts| entry(driver, facts)))
        .collect();

    let ids: Value = drivers
        .iter()
        .map(|entry| {
            (
                entry["name"].as_str().unwrap_or_default(),
                entry["nodeID"].clone(),
            )
        })
        .collect();

    let labels = facts.and_then(|facts| facts.topology).unwrap_or_default().labels;
    let patch = json!({ "metadata": { "labels": labels, "annotations": { IDS: (!drivers.is_empty()).then(|| ids.to_string()) } } });

    let node = client
        .patch(&nodes, ObjectPath::cluster(name), PatchKind::Merge, &patch)
        .await?
        .metadata;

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
        return client
            .create(&resource, ObjectPath::COLLECTION, &object(&drivers))
            .await
            .map(drop);
    }

    // An entry cannot be changed, only removed and added.
    if !old.iter().all(|entry| drivers.contains(entry)) {
        client
            .patch(
                &resource,
                ObjectPath::cluster(name),
                PatchKind::Merge,
                &object(&others),
            )
            .await?;
    }

    client
        .patch(
            &resource,
            ObjectPath::cluster(name),
            PatchKind::Merge,
            &object(&drivers),
        )
        .await
        .map(drop)
}

fn entry(driver: &str, facts: &StorageNode) -> Value {
    let mut keys: Vec<&String> = facts
        .topology
        .iter()
        .flat_map(|topology| topology.labels.keys())
        .collect();

    keys.sort_unstable();

    let mut entry =
        json!({ "name": driver, "nodeID": facts.id, "topologyKeys": (!keys.is_empty()).then_some(keys) });

    if facts.volumes_max > 0 {
        entry["allocatable"]["count"] = facts.volumes_max.min(i32::MAX.into()).into();
    }

    entry
}
