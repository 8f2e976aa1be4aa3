//! Reads, writes and compare-and-set on a few ConfigMaps. The resourceVersion is what is compared.

use crate::client::{WorkloadClient, config_map, number, revision};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

const OBJECTS: &str = "/api/v1/namespaces/register/configmaps";
const KEYS: usize = 2;

pub async fn prepare(mut client: WorkloadClient) {
    for key in 0..KEYS {
        client.create(OBJECTS, config_map(key, 0)).await;
    }
}

pub async fn run(mut client: WorkloadClient) {
    let mut known = [None; KEYS];

    while client.goes_on(100).await {
        let key = client.random.below(KEYS as u64);
        let path = format!("{OBJECTS}/{key}");
        let known = &mut known[key as usize];
        let choice = client.random.below(10);

        let answer = if choice < 5 {
            let answer = client.send(WorkloadRequest::get(&path)).await;
            let value = number(&answer.body["data"]["value"]);

            client.record(
                &answer,
                HistoryFact::Read {
                    key,
                    value,
                    revision: revision(&answer.body),
                },
            );

            answer
        } else {
            let value: u64 = client.unique();
            let expected: Option<u64> = known.filter(|_| choice < 9);
            let mut object = config_map(key, value);

            if let Some(expected) = expected {
                object["metadata"]["resourceVersion"] = expected.to_string().into();
            }

            let answer = client.send(WorkloadRequest::put(&path, object)).await;
            let revision = revision(&answer.body);
            let is_conflict = answer.code == 409;

            client.record(
                &answer,
                HistoryFact::Write {
                    key,
                    value,
                    expected,
                    revision,
                    is_conflict,
                },
            );

            answer
        };

        if answer.is_ok() {
            *known = Some(revision(&answer.body));
        }
    }
}
