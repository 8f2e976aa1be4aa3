//! Adds a finalizer on one server and deletes the object on another. Later the finalizer is removed.

use serde_json::json;

use crate::client::{WorkloadClient, config_map};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

const OBJECTS: &str = "/api/v1/namespaces/finalizer/configmaps";

pub async fn run(mut client: WorkloadClient) {
    while client.goes_on(300).await {
        let number = client.unique();
        let path = format!("{OBJECTS}/{number}");

        let finalizers =
            |all: &[&str]| WorkloadRequest::patch(&path, json!({"metadata": {"finalizers": all}}));

        if !client
            .drive(WorkloadRequest::post(OBJECTS, config_map(number, 0)))
            .await
            .is_ok()
            || !client.drive(finalizers(&["example.com/hold"])).await.is_ok()
        {
            continue;
        }

        client.move_on();
        client.drive(WorkloadRequest::delete(&path)).await;
        client.goes_on(500).await;
        look(&mut client, &path, number).await;
        let answer = client.send(finalizers(&[])).await;
        client.record(&answer, HistoryFact::Release(number));
        look(&mut client, &path, number).await;
    }
}

async fn look(client: &mut WorkloadClient, path: &str, number: u64) {
    if client.drive(WorkloadRequest::get(path)).await.code == 404 {
        client.history.observe(HistoryFact::Gone(number));
    }
}
