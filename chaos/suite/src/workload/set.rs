//! A set with one ConfigMap per element. After the faults, it is read from every server.

use futures::future::join_all;

use crate::client::{Client, config_map, numbered};
use crate::cluster::Request;
use crate::history::Fact;

pub const OBJECTS: &str = "/api/v1/namespaces/set/configmaps";

pub async fn run(mut client: Client) {
    join_all((0..2).map(|_| change(client.fork()))).await;
    for server in 0..client.servers.count() {
        let answer = client.insist(Request::get(OBJECTS), Some(server)).await;
        client.record(&answer, Fact::Elements(numbered(&answer.body, "")));
    }
}

async fn change(mut client: Client) {
    let mut added = Vec::new();
    while client.goes_on(150).await {
        if !added.is_empty() && client.random.below(3) == 0 {
            let element = added.swap_remove(client.random.below(added.len() as u64) as usize);
            let answer = client.send(Request::delete(&format!("{OBJECTS}/{element}"))).await;
            client.record(&answer, Fact::Remove(element));
        } else {
            let element = client.unique();
            let answer = client.send(Request::post(OBJECTS, config_map(element, element))).await;
            client.record(&answer, Fact::Add(element));
            added.extend(answer.is_ok().then_some(element));
        }
    }
}
