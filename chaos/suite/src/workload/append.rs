//! Transactions that read and append to several lists: one read, and one write with the resourceVersions of all that was read.
//! In turn, the lists are in one ConfigMap, and each in its own, which needs the transactions of the API.

use serde_json::{Value, json};

use crate::client::{RecordedResponse, WorkloadClient, items};
use crate::cluster::WorkloadRequest;
use crate::history::{HistoryFact, ListOperation, RunMicros, SECOND};

const OBJECTS: &str = "/api/v1/namespaces/append/configmaps";
const TRANSACTIONS: &str = "/kontiki/v1/transactions?namespace=append";
const LISTS: u64 = 3;
/// The clients then continue with new objects, so that the lists stay short.
const OBJECT_LIFETIME: RunMicros = 10 * SECOND;

pub async fn run(mut client: WorkloadClient) {
    let mut has_transactions = true;

    while client.goes_on(150).await {
        let object = client.history.now() / OBJECT_LIFETIME;

        if has_transactions && object % 2 == 1 {
            has_transactions = in_several(&mut client, object).await;
        } else {
            in_one(&mut client, object).await;
        }
    }
}

async fn in_one(client: &mut WorkloadClient, object: u64) {
    let path = format!("{OBJECTS}/{object}");
    let mut read = client.send(WorkloadRequest::get(&path)).await;

    if read.code == 404 {
        client
            .drive(WorkloadRequest::post(
                OBJECTS,
                json!({"metadata": {"name": object.to_string()}}),
            ))
            .await;

        return;
    }

    let steps = steps(client, &mut read, |body, _| body);
    let write = WorkloadRequest::put(&path, read.body.take());
    finish(client, (read, write), object, steps).await;
}

/// Returns whether the server has transactions. Upstream's, in a control run, has none.
async fn in_several(client: &mut WorkloadClient, object: u64) -> bool {
    let transaction = |verb: &str, mut maps: Vec<Value>| {
        for map in &mut maps {
            map["apiVersion"] = json!("v1");
            map["kind"] = json!("ConfigMap");
        }

        WorkloadRequest::post(
            TRANSACTIONS,
            json!({"items": maps.into_iter().map(|map| json!({verb: map})).collect::<Value>()}),
        )
    };

    let mut read = client
        .send(WorkloadRequest::get(&format!(
            "{OBJECTS}?labelSelector=object%3D{object}"
        )))
        .await;

    if read.is_ok() && items(&read.body).is_empty() {
        let map = |list| json!({"metadata": {"name": format!("{object}-{list}"), "labels": {"object": object.to_string()}}});

        return client
            .drive(transaction("create", (0..LISTS).map(map).collect()))
            .await
            .code
            != 404;
    }

    let steps = steps(client, &mut read, |body, list| &mut body["items"][list as usize]);
    let write = transaction("update", items(&read.body).to_vec());
    finish(client, (read, write), object, steps).await;
    true
}

/// Chooses the steps and applies them to what was read. `place` finds the object of a list there.
fn steps(
    client: &mut WorkloadClient,
    read: &mut RecordedResponse,
    place: fn(&mut Value, u64) -> &mut Value,
) -> Vec<ListOperation> {
    let count = if read.is_ok() {
        1 + client.random.below(4)
    } else {
        0
    };

    let step = |_| {
        let list = client.random.below(LISTS);
        let object = place(&mut read.body, list);
        let text = object["data"][list.to_string()].as_str().unwrap_or_default();

        if client.random.below(2) == 0 {
            return ListOperation::Read {
                list,
                values: text
                    .split_whitespace()
                    .map(|value| value.parse().unwrap_or(0))
                    .collect(),
            };
        }

        let value = client.unique();
        object["data"][list.to_string()] = format!("{text} {value}").into();
        ListOperation::Append { list, value }
    };

    (0..count).map(step).collect()
}

/// Writes if a step has appended, and records the transaction.
async fn finish(
    client: &mut WorkloadClient,
    (read, write): (RecordedResponse, WorkloadRequest),
    object: u64,
    steps: Vec<ListOperation>,
) {
    let answer = if steps
        .iter()
        .any(|step| matches!(step, ListOperation::Append { .. }))
    {
        RecordedResponse {
            began: read.began,
            ..client.send(write).await
        }
    } else {
        read
    };

    client.record(&answer, HistoryFact::Transaction { object, steps });
}
