//! Deletes the pods of a StatefulSet, and observes on the nodes which containers run.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;

use super::pods::{controller, delete_one};
use crate::client::WorkloadClient;
use crate::cluster::{IDENTITY, NodeObserver};
use crate::history::HistoryFact;

const SETS: &str = "/apis/apps/v1/namespaces/statefulset/statefulsets";
const REPLICAS: u64 = 2;
const LOOK_INTERVAL: Duration = Duration::from_millis(200);

pub async fn prepare(mut client: WorkloadClient) {
    // It ignores SIGTERM, so a successor that starts too early runs beside it.
    let container = json!({
        "command": ["sh", "-c", "sleep 100000; true", IDENTITY, "$(POD)"],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
    });

    client
        .create(SETS, controller("member", REPLICAS, container, 3))
        .await;

    ready(&mut client).await;
}

async fn ready(client: &mut WorkloadClient) {
    client
        .until(&format!("{SETS}/member"), |set| {
            set["status"]["readyReplicas"] == REPLICAS
        })
        .await;
}

pub async fn run(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let history = client.history.clone();

    let observing = async {
        let mut last = Vec::new();

        loop {
            let running = nodes.identities();

            if running != last {
                history.observe(HistoryFact::Running(running.clone()));
                last = running;
            }

            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };

    let deleting = async {
        while client.goes_on(6_000).await {
            delete_one(&mut client, "/api/v1/namespaces/statefulset/pods").await;
        }

        ready(&mut client).await;
    };

    tokio::select! {
        () = observing => {}
        () = deleting => {}
    }
}
