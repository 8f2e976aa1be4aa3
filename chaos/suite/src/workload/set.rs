//! A set with one ConfigMap per element. After the faults, it is read from every server.

use futures::future::join_all;

use crate::client::{WorkloadClient, config_map, numbered};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

pub const OBJECTS: &str = "/api/v1/namespaces/set/configmaps";

pub async fn run(mut client: WorkloadClient) {
    join_all((0..2).map(|_| change(client.fork()))).await;

    for server in 0..client.servers.count() {
        let answer = client.insist(WorkloadRequest::get(OBJECTS), Some(server)).await;
        client.record(&answer, HistoryFact::Elements(numbered(&answer.body, "")));
    }
}

async fn change(mut client: WorkloadClient) {
    let mut added = Vec::new();

    while client.goes_on(150).await {
        if !added.is_empty() && client.random.below(3) == 0 {
            let element = added.swap_remove(client.random.below(added.len() as u64) as usize);

            let answer = client
                .send(WorkloadRequest::delete(&format!("{OBJECTS}/{element}")))
                .await;

            client.record(&answer, HistoryFact::Remove(element));
        } else {
            let element = client.unique();

            let answer = client
                .send(WorkloadRequest::post(OBJECTS, config_map(element, element)))
                .await;

            client.record(&answer, HistoryFact::Add(element));
            added.extend(answer.is_ok().then_some(element));
        }
    }
}
