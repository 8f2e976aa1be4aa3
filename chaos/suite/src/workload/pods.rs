//! Functions that the workloads for controllers share.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{WorkloadClient, items, name};
use crate::cluster::WorkloadRequest;

/// How long controllers may take after the faults.
const SETTLE_MAX: Duration = Duration::from_secs(120);

/// A ReplicaSet, Deployment or StatefulSet with one container.
pub fn controller(name: &str, replicas: u64, mut container: Value, grace_seconds: u64) -> Value {
    container["name"] = "main".into();
    container["image"] = "busybox:1.36".into();

    json!({"metadata": {"name": name}, "spec": {
        "replicas": replicas,
        "selector": {"matchLabels": {"app": name}},
        "template": {
            "metadata": {"labels": {"app": name}},
            "spec": {"containers": [container], "terminationGracePeriodSeconds": grace_seconds},
        },
    }})
}

/// Deletes a random object of a collection.
pub async fn delete_one(client: &mut WorkloadClient, collection: &str) {
    let list = client.drive(WorkloadRequest::get(collection)).await.body;
    let all = items(&list);

    if let Some(chosen) = all.get(client.random.below(all.len().max(1) as u64) as usize) {
        client
            .drive(WorkloadRequest::delete(&format!("{collection}/{}", name(chosen))))
            .await;
    }
}

/// Reads a collection when it is as wanted, or when the controllers have had enough time.
pub async fn settled(
    client: &mut WorkloadClient,
    collection: &str,
    is_wanted: impl Fn(&Value) -> bool,
) -> Value {
    match tokio::time::timeout(SETTLE_MAX, client.until(collection, is_wanted)).await {
        Ok(list) => list,
        Err(_) => client.until(collection, |_| true).await,
    }
}
