//! Creates ConfigMaps that own others, and deletes most owners. The garbage collector must delete exactly their dependents.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::pods::settled;
use crate::client::{Client, config_map, numbered};
use crate::cluster::Request;
use crate::history::Fact;

const OBJECTS: &str = "/api/v1/namespaces/orphans/configmaps";

pub async fn run(mut client: Client) {
    while client.goes_on(700).await {
        let family = client.unique();
        let name = format!("owner-{family}");
        let owner = client.drive(Request::post(OBJECTS, config_map(&name, 0))).await;
        if !owner.is_ok() {
            continue;
        }
        let mut dependent = config_map(format!("dependent-{family}"), 0);
        dependent["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.body["metadata"]["uid"]}]);
        let (deletion, choice) = (Request::delete(&format!("{OBJECTS}/{name}")), client.random.below(4));
        if choice == 0 {
            client.drive(deletion.clone()).await;
        }
        client.move_on();
        let answer = client.send(Request::post(OBJECTS, dependent)).await;
        client.record(&answer, Fact::Dependent(family));
        if choice > 1 {
            client.drive(deletion).await;
        }
    }
    let is_collected = |list: &Value| {
        let owners = BTreeSet::from_iter(numbered(list, "owner-"));
        numbered(list, "dependent-").iter().all(|family| owners.contains(family))
    };
    let list = settled(&mut client, OBJECTS, is_collected).await;
    let (owners, dependents) = (numbered(&list, "owner-"), numbered(&list, "dependent-"));
    client.history.observe(Fact::Families { owners, dependents });
}
