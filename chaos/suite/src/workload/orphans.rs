//! Creates ConfigMaps that own others, and deletes most owners. The garbage collector must delete exactly their dependents.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::pods::settled;
use crate::client::{WorkloadClient, config_map, numbered};
use crate::cluster::WorkloadRequest;
use crate::history::HistoryFact;

const OBJECTS: &str = "/api/v1/namespaces/orphans/configmaps";

pub async fn run(mut client: WorkloadClient) {
    while client.goes_on(700).await {
        let family = client.unique();
        let name = format!("owner-{family}");

        let owner = client
            .drive(WorkloadRequest::post(OBJECTS, config_map(&name, 0)))
            .await;

        if !owner.is_ok() {
            continue;
        }

        let mut dependent = config_map(format!("dependent-{family}"), 0);
        dependent["metadata"]["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": name, "uid": owner.body["metadata"]["uid"]}]);
        let deletion = WorkloadRequest::delete(&format!("{OBJECTS}/{name}"));
        let choice = client.random.below(4);

        if choice == 0 {
            client.drive(deletion.clone()).await;
        }

        client.move_on();
        let answer = client.send(WorkloadRequest::post(OBJECTS, dependent)).await;
        client.record(&answer, HistoryFact::Dependent(family));

        if choice > 1 {
            client.drive(deletion).await;
        }
    }

    let is_collected = |list: &Value| {
        let owners: BTreeSet<_> = numbered(list, "owner-").into_iter().collect();

        numbered(list, "dependent-")
            .iter()
            .all(|family| owners.contains(family))
    };

    let list = settled(&mut client, OBJECTS, is_collected).await;
    let owners = numbered(&list, "owner-");
    let dependents = numbered(&list, "dependent-");

    client
        .history
        .observe(HistoryFact::Families { owners, dependents });
}
