//! Clients of all servers compete for the last Secrets that a quota allows. Every state of the namespace is counted.

use futures::future::join_all;
use serde_json::json;

use super::pods::delete_one;
use crate::client::WorkloadClient;
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

const QUOTAS: &str = "/api/v1/namespaces/quota/resourcequotas";
const SECRETS: &str = "/api/v1/namespaces/quota/secrets";
const HARD: u64 = 4;

pub async fn prepare(mut client: WorkloadClient) {
    let quota = json!({"metadata": {"name": "limit"}, "spec": {"hard": {"secrets": HARD.to_string()}}});
    client.create(QUOTAS, quota).await;

    client
        .until(&format!("{QUOTAS}/limit"), |quota| {
            quota["status"]["used"]["secrets"] == "0"
        })
        .await;
}

pub async fn run(mut client: WorkloadClient) {
    let history = client.history.clone();

    let counting = client.fork().follow(SECRETS, |all| {
        history.observe(HistoryFact::Usage {
            used: all.len() as u64,
            hard: HARD,
        })
    });

    let competing = async {
        while client.goes_on(700).await {
            let create = async |mut client: WorkloadClient| {
                let secret = json!({"metadata": {"name": client.unique().to_string()}});
                client.drive(WorkloadRequest::post(SECRETS, secret)).await
            };

            let creating = join_all((0..3).map(|_| create(client.fork())));
            tokio::join!(creating, delete_one(&mut client, SECRETS));
        }
    };

    tokio::select! {
        () = counting => {}
        () = competing => {}
    }
}
