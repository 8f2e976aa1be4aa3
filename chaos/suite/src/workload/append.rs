//! Transactions that read and append to several lists in one ConfigMap: a read, and an update with its resourceVersion.

use serde_json::{Value, json};

use crate::client::{Answer, Client};
use crate::cluster::Request;
use crate::history::{Fact, SECOND, Step, Time};

const OBJECTS: &str = "/api/v1/namespaces/append/configmaps";
const LISTS: u64 = 3;
/// The clients then continue with a new object, so that the lists stay short.
const OBJECT_LIFETIME: Time = 10 * SECOND;

pub async fn run(mut client: Client) {
    while client.goes_on(150).await {
        let object = client.history.now() / OBJECT_LIFETIME;
        let path = format!("{OBJECTS}/{object}");
        let mut read = client.send(Request::get(&path)).await;
        if read.code == 404 {
            client.drive(Request::post(OBJECTS, json!({"metadata": {"name": object.to_string()}}))).await;
            continue;
        }
        let count = if read.is_ok() { 1 + client.random.below(4) } else { 0 };
        let steps: Vec<Step> = (0..count).map(|_| step(&mut client, &mut read.body)).collect();
        let answer = if steps.iter().any(|step| matches!(step, Step::Append { .. })) {
            Answer { began: read.began, ..client.send(Request::put(&path, read.body)).await }
        } else {
            read
        };
        client.record(&answer, Fact::Transaction { object, steps });
    }
}

fn step(client: &mut Client, object: &mut Value) -> Step {
    let list = client.random.below(LISTS);
    let text = object["data"][list.to_string()].as_str().unwrap_or_default();
    if client.random.below(2) == 0 {
        return Step::Read {
            list,
            values: text.split_whitespace().map(|value| value.parse().unwrap_or(0)).collect(),
        };
    }
    let value = client.unique();
    object["data"][list.to_string()] = format!("{text} {value}").into();
    Step::Append { list, value }
}
