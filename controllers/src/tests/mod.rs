//! The controllers and the scheduler together, with an API in memory and paused time. A test plays the nodes and drivers.

mod api;
mod attachments;
mod autoscalers;
mod batch_metrics;
mod binding;
mod endpoints;
mod garbage;
mod housekeeping;
mod node_writes;
mod nodes;
mod owners;
mod preview;
mod quota;
mod spy;
mod volumes;
mod workloads;

use std::time::Duration;

use json_tree::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use self::api::FakeApi;
use crate::{ControllerName, ControllerOptions};

/// Runs controllers until the result is dropped.
fn lead(api: &FakeApi, controllers: &[ControllerName]) -> DropGuard {
    let options = ControllerOptions {
        controllers: controllers.to_vec(),
        ..ControllerOptions::new(String::new())
    };

    let cancel = CancellationToken::new();
    tokio::spawn(crate::run(|_| api.client(), options, cancel.clone()));
    cancel.drop_guard()
}

async fn pass(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

/// Registers a node that is ready.
fn add_node(api: &FakeApi, name: &str) {
    let managed = json!({ "volumes.kubernetes.io/controller-managed-attach-detach": "true" });

    let node = json!({
        "metadata": { "labels": { "zone": name }, "annotations": managed },
        "status": { "allocatable": { "pods": "9" }, "conditions": [{ "type": "Ready", "status": "True" }] },
    });

    api.merge("nodes", name, node);
}

/// The specification of a pod that uses a claim.
fn using(claim: &str) -> Value {
    json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": claim } }] })
}
