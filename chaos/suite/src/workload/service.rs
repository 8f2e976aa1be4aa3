//! Updates a Deployment again and again while a client sends requests to its Service.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};

use super::pods::controller;
use crate::client::WorkloadClient;
use crate::cluster::{NODE_PORT, NodeObserver, WorkloadRequest};
use crate::history::{EntryOutcome, HistoryFact};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/service/deployments";
const REPLICAS: u64 = 2;
/// A node that is cut off from the API still forwards to pods that have ended. As a load balancer would, the client then
/// tries the other nodes, without a pause.
const ATTEMPTS: u64 = 20;

pub async fn prepare(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let mut deployment = deployment(REPLICAS);
    deployment["spec"]["strategy"] = json!({"rollingUpdate": {"maxUnavailable": 0, "maxSurge": 1}});
    client.create(DEPLOYMENTS, deployment).await;

    client
        .create("/api/v1/namespaces/service/services", node_port())
        .await;

    client.until(&format!("{DEPLOYMENTS}/web"), is_rolled_out).await;

    while nodes.visit(0).await != EntryOutcome::Ok {
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

pub fn deployment(replicas: u64) -> Value {
    let container = json!({
        "command": ["sh", "-c", "echo works >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"],
        "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 5},
    });

    controller("web", replicas, container, 3)
}

pub fn node_port() -> Value {
    json!({"metadata": {"name": "web"}, "spec": {
        "type": "NodePort", "selector": {"app": "web"}, "ports": [{"port": 8080, "nodePort": NODE_PORT}],
    }})
}

fn is_rolled_out(deployment: &Value) -> bool {
    let status = &deployment["status"];

    status["observedGeneration"] == deployment["metadata"]["generation"]
        && ["replicas", "updatedReplicas", "availableReplicas"]
            .iter()
            .all(|count| status[count] == REPLICAS)
}

pub async fn run(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    tokio::join!(update(client.fork()), visit(client, nodes));
}

async fn update(mut client: WorkloadClient) {
    let path = format!("{DEPLOYMENTS}/web");

    loop {
        if is_rolled_out(&client.drive(WorkloadRequest::get(&path)).await.body) {
            let metadata = json!({"annotations": {"version": client.unique().to_string()}});

            client
                .drive(WorkloadRequest::patch(
                    &path,
                    json!({"spec": {"template": {"metadata": metadata}}}),
                ))
                .await;
        }

        if !client.goes_on(10_000).await {
            break;
        }
    }

    client.until(&path, is_rolled_out).await;
}

async fn visit(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    while client.goes_on(200).await {
        let began = client.history.now();
        let first = client.random.below(1_000);
        let mut outcome = EntryOutcome::Failed;
        let mut attempts = 0;

        while outcome == EntryOutcome::Failed && attempts < ATTEMPTS {
            outcome = nodes.visit(first + attempts).await;
            attempts += 1;
        }

        client
            .history
            .since(began, outcome, HistoryFact::Visit { attempts });
    }
}
