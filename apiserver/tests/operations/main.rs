//! What this server offers beyond upstream's API: transactions, gates that change at run time, the history, the memory limit and traces.

mod abandoned;
mod admission_manifests;
mod advisories;
mod conformance;
mod evidence;
mod gates;
mod growth;
mod heads;
mod history;
mod large_reports;
mod limit;
#[allow(dead_code, reason = "these tests use a part of it")]
#[path = "../loopback/mod.rs"]
mod loopback;
mod network;
mod node_streams;
mod nodes;
mod outside;
mod pod_certificates;
mod preconditions;
mod preview;
mod readers;
mod reverts;
mod rules;
mod sessions;
mod settings;
mod tenants;
mod traces;
mod transactions;
mod wire;

use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use json_tree::{Value, json};
use loopback::{must, send};
use raft_store::{Env, Store, StoreOptions};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TRANSACTIONS: &str = "/kontiki/v1/transactions";
const NONE: &Value = &Value::Null;

/// A new server, and a client with every permission.
async fn server() -> (ApiServer, LoopbackClient) {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    api.bootstrap().await;
    let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    (api, admin)
}

/// A client with these verbs for the ConfigMaps of the namespace `default`, and no others.
async fn limited(api: &ApiServer, admin: &LoopbackClient, verbs: &[&str]) -> LoopbackClient {
    let base = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let name = verbs.join("-");
    let rules = json!([{"apiGroups": [""], "resources": ["configmaps"], "verbs": verbs}]);

    must(
        admin,
        201,
        "POST",
        &format!("{base}/roles"),
        &json!({"metadata": {"name": name}, "rules": rules}),
    )
    .await;

    let binding = json!({
        "metadata": {"name": name}, "subjects": [{"kind": "User", "name": name}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
    });

    must(admin, 201, "POST", &format!("{base}/rolebindings"), &binding).await;
    let user = api.local(UserInfo::authenticated(&name, &[]), "limited");
    let review = json!({"spec": {"resourceAttributes": {"namespace": "default", "resource": "configmaps", "verb": verbs[0]}}});
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    until(async || send(&user, "POST", path, &review).await.1["status"]["allowed"] == true).await;
    user
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..3000 {
        if holds().await {
            return;
        }

        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }

    panic!("the condition never held");
}

fn object(kind: &str, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": name}})
}

fn map(name: &str, value: &str) -> Value {
    let mut map = object("ConfigMap", name);
    map["data"] = json!({"value": value});
    map
}

fn revision(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .expect("a revision")
}

/// One field of each item, such as `/metadata/name`.
fn column(items: &Value, pointer: &str) -> Value {
    items
        .as_array()
        .expect("a list")
        .iter()
        .map(|item| item.pointer(pointer).cloned().unwrap_or_default())
        .collect()
}

#[track_caller]
fn assert_says(status: &Value, part: &str) {
    assert!(
        status["message"].as_str().is_some_and(|text| text.contains(part)),
        "{part:?} is not in {status}"
    );
}
