//! Scales a ReplicaSet and deletes its pods. After the faults, its pods are counted.

use serde_json::{Value, json};

use super::pods::{controller, delete_one, settled};
use crate::client::{WorkloadClient, items};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

const SETS: &str = "/apis/apps/v1/namespaces/replicaset/replicasets";
const PODS: &str = "/api/v1/namespaces/replicaset/pods";

pub async fn prepare(mut client: WorkloadClient) {
    client
        .create(
            SETS,
            controller("copy", 2, json!({"command": ["sleep", "100000"]}), 1),
        )
        .await;
}

pub async fn run(mut client: WorkloadClient) {
    let mut wanted = 2;
    let mut is_certain = true;

    while client.goes_on(5_000).await {
        if client.random.below(3) == 0 {
            delete_one(&mut client, PODS).await;
        } else {
            wanted = 1 + client.random.below(4);
            is_certain = scale(&mut client, wanted).await;
        }
    }

    // Otherwise the ReplicaSet is left alone: a change would wake a controller that has missed something.
    while !is_certain {
        tokio::time::sleep(std::time::Duration::from_millis(250)).await;
        is_certain = scale(&mut client, wanted).await;
    }

    let count = |list: &Value| items(list).len() as u64;

    let runs =
        |pod: &Value| pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null();

    let list = settled(&mut client, PODS, |list| {
        count(list) == wanted && items(list).iter().all(runs)
    })
    .await;

    let running = items(&list).iter().filter(|pod| runs(pod)).count() as u64;

    for pods in [count(&list), running] {
        client.history.observe(HistoryFact::Replicas { wanted, pods });
    }
}

/// With a precondition, so that an earlier request that arrives late has no effect.
async fn scale(client: &mut WorkloadClient, replicas: u64) -> bool {
    let path = format!("{SETS}/copy");
    let read = client.drive(WorkloadRequest::get(&path)).await;

    let metadata = json!({
        "resourceVersion": read.body["metadata"]["resourceVersion"],
        "annotations": {"request": client.unique().to_string()},
    });

    let patch = json!({"metadata": metadata, "spec": {"replicas": replicas}});
    read.is_ok() && client.drive(WorkloadRequest::patch(&path, patch)).await.is_ok()
}
