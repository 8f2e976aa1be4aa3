//! A client uses an application that has one pod and a volume, and a webhook receives the notifications of the cluster.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use serde_json::{Value, json};

use super::service;
use crate::client::{WorkloadClient, items, name};
use crate::cluster::{NodeObserver, SETTINGS, VOLUME_HOST, WorkloadRequest};
use crate::history::{EntryOutcome, HistoryFact, HistoryRecorder};

const PAUSE_MS: u64 = 1_000;

pub async fn prepare(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    let listener = nodes.listen().expect("the workload runs on real hosts only");
    let address = listener.local_addr().expect("it is bound");
    tokio::spawn(receive(listener, client.history.clone()));
    let setting = json!({"data": {"notify-url": format!("http://{address}/#format=slack")}});

    client
        .insist(WorkloadRequest::patch(SETTINGS, setting), None)
        .await;

    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "32Mi"}}});
    let claim = json!({"metadata": {"name": "data"}, "spec": spec});

    client
        .create("/api/v1/namespaces/outages/persistentvolumeclaims", claim)
        .await;

    let hosts = client.until("/api/v1/nodes", |_| true).await;

    let host = items(&hosts)
        .iter()
        .map(name)
        .find(|host| *host == VOLUME_HOST)
        .unwrap_or("server-0");

    let mut deployment = service::deployment(1);
    let pod = &mut deployment["spec"]["template"]["spec"];
    pod["nodeSelector"] = json!({"kubernetes.io/hostname": host});
    pod["volumes"] = json!([{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]);
    pod["containers"][0]["volumeMounts"] = json!([{"name": "data", "mountPath": "/data"}]);

    client
        .create("/apis/apps/v1/namespaces/outages/deployments", deployment)
        .await;

    client
        .create("/api/v1/namespaces/outages/services", service::node_port())
        .await;

    until_served(&client, &*nodes).await;
}

pub async fn run(mut client: WorkloadClient, nodes: Arc<dyn NodeObserver>) {
    while client.goes_on(PAUSE_MS).await {
        let began = client.history.now();

        let outcome = if is_served(&client, &*nodes).await {
            EntryOutcome::Ok
        } else {
            EntryOutcome::Failed
        };

        client.history.since(began, outcome, HistoryFact::Served);
    }

    until_served(&client, &*nodes).await;
}

async fn until_served(client: &WorkloadClient, nodes: &dyn NodeObserver) {
    while !is_served(client, nodes).await {
        tokio::time::sleep(Duration::from_millis(PAUSE_MS)).await;
    }
}

/// Whether most servers lead to the pod. A host that is cut off still reaches its own pod, which helps few clients.
async fn is_served(client: &WorkloadClient, nodes: &dyn NodeObserver) -> bool {
    let outcomes = join_all((0..client.servers.count() as u64).map(|server| nodes.visit(server))).await;

    outcomes
        .iter()
        .filter(|outcome| **outcome == EntryOutcome::Ok)
        .count()
        > outcomes.len() / 2
}

async fn receive(listener: tokio::net::TcpListener, history: HistoryRecorder) -> std::io::Result<()> {
    let record = move |body: String| {
        let message: Value = serde_json::from_str(&body).unwrap_or_default();

        history.observe(HistoryFact::Notified(
            message["text"].as_str().unwrap_or_default().to_owned(),
        ));

        std::future::ready(())
    };

    axum::serve(listener, axum::Router::new().fallback(record)).await
}
