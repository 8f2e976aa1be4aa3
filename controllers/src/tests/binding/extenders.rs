//! An extender with fixed answers takes part in placing the pod `web`.

use std::sync::Arc;

use futures::future::BoxFuture;
use json_tree::{Value, json};

use super::room::{add_pod, cluster};
use super::start_with;
use crate::scheduler::{ExtenderTransport, SchedulerConfig};
use crate::tests::{FakeApi, add_node, pass};

/// The answer for each verb. Other verbs fail.
#[derive(Debug)]
struct Answers(Value);

impl ExtenderTransport for Answers {
    fn post<'a>(&'a self, verb: &'a str, _: &'a Value) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async move { self.0.get(verb).cloned().ok_or_else(|| "no answer".to_owned()) })
    }
}

/// Adds the node `west`, and lets the scheduler run for a while.
async fn schedule(api: &FakeApi, mut extender: Value, answers: Value) {
    add_node(api, "west");

    api.merge(
        "nodes",
        "west",
        json!({ "status": { "allocatable": { "cpu": "4" } } }),
    );

    extender["urlPrefix"] = json!("http://localhost");
    extender["nodeCacheCapable"] = json!(true);
    let file = json!({ "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration", "extenders": [extender] });
    let transport: Arc<dyn ExtenderTransport> = Arc::new(Answers(answers));
    let config = SchedulerConfig::read(&file, &move |_| Ok(Arc::clone(&transport))).unwrap();
    let _scheduling = start_with(&api.client(), config);
    pass(20).await;
}

/// Without the extender, the pod would get the emptier node, `east`.
#[tokio::test(start_paused = true)]
async fn an_extender_rejects_scores_and_binds_and_an_ignorable_one_may_fail() {
    let west = json!("west");
    let none = Value::Null;

    for (extender, answers, node, reason) in [
        (
            json!({ "filterVerb": "v" }),
            json!({ "v": { "NodeNames": ["west"] } }),
            &west,
            None,
        ),
        (
            json!({ "prioritizeVerb": "v" }),
            json!({ "v": [{ "Host": "west", "Score": 10 }] }),
            &west,
            None,
        ),
        (
            json!({ "filterVerb": "v" }),
            json!({}),
            &none,
            Some("SchedulerError"),
        ),
        (
            json!({ "filterVerb": "v", "ignorable": true }),
            json!({}),
            &json!("east"),
            None,
        ),
        (json!({ "bindVerb": "v" }), json!({ "v": {} }), &none, None),
        (
            json!({ "bindVerb": "v" }),
            json!({ "v": { "Error": "no" } }),
            &none,
            Some("SchedulerError"),
        ),
    ] {
        let api = cluster();
        add_pod(&api, "db", "1", json!({ "spec": { "nodeName": "west" } }));
        add_pod(&api, "web", "1", json!({}));
        schedule(&api, extender.clone(), answers).await;
        let pod = api.get("pods", "web");

        let found = (
            &pod["spec"]["nodeName"],
            pod["status"]["conditions"][0]["reason"].as_str(),
        );

        assert_eq!(found, (node, reason), "{extender}");
    }
}

/// Without the extender, only the pod `least` would be evicted. With it, the pod `tiny` is spared.
#[tokio::test(start_paused = true)]
async fn an_extender_rejects_a_node_for_evictions_and_spares_victims() {
    let api = cluster();

    for (name, cores, node, priority) in [
        ("least", "4", "east", 0),
        ("db", "3", "west", 1),
        ("tiny", "1", "west", 1),
    ] {
        add_pod(
            &api,
            name,
            cores,
            json!({ "spec": { "nodeName": node, "priority": priority } }),
        );
    }

    add_pod(&api, "web", "4", json!({ "spec": { "priority": 9 } }));
    let approved = json!({ "west": { "Pods": [{ "UID": api.get("pods", "db")["metadata"]["uid"] }] } });

    schedule(
        &api,
        json!({ "preemptVerb": "v" }),
        json!({ "v": { "NodeNameToMetaVictims": approved } }),
    )
    .await;

    assert_eq!(
        ["least", "db", "tiny"].map(|name| api.get("pods", name).is_null()),
        [false, true, false]
    );
}
