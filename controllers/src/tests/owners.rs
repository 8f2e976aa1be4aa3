//! Which objects the garbage collector and the controller for namespaces delete, and when they must keep them.

use json_tree::{Value, json};

use super::spy::{Call, Spy, only, refusal};
use super::{FakeApi, add_node, pass};
use crate::ControllerName;

const GROUP: &str = "/apis/example.com/v1";

/// The discovery of a server with ConfigMaps, Secrets, nodes and widgets, which cannot delete collections.
fn discovery(call: &Call) -> Option<(u16, Value)> {
    let resource = |kind: &str| {
        let name = kind.to_lowercase() + "s";
        let verbs = ["delete", "list", "watch"];
        json!({ "name": name, "kind": kind, "namespaced": kind != "Node", "verbs": verbs })
    };

    let versions = json!([{ "groupVersion": "example.com/v1", "version": "v1" }]);

    let body = match call.path.as_str() {
        "/api/v1" => json!({ "resources": (["ConfigMap", "Secret", "Node"].map(resource)) }),
        "/apis" => json!({ "groups": [{ "name": "example.com", "versions": versions }] }),
        GROUP => json!({ "resources": [resource("Widget")] }),
        _ => return None,
    };

    Some((200, body))
}

fn collect(api: &FakeApi) -> Spy {
    let spy = Spy::lead(api, only(&[ControllerName::GarbageCollector]));
    spy.answer(discovery);
    spy
}

/// A blocking reference to the Secret whose name and uid are `name`.
fn secret(name: &str) -> Value {
    json!({ "apiVersion": "v1", "kind": "Secret", "name": name, "uid": name, "blockOwnerDeletion": true })
}

fn unknown_kind() -> Value {
    json!({ "apiVersion": "other.example/v1", "kind": "Unknown", "name": "x", "uid": "x" })
}

/// Creates or changes an object whose uid is its name.
fn put(api: &FakeApi, resource: &str, name: &str, owners: &[Value]) {
    let namespace = if resource == "nodes" { "" } else { "a" };
    let metadata = json!({ "namespace": namespace, "uid": name, "ownerReferences": owners });
    api.merge(resource, name, json!({ "metadata": metadata }));
}

fn delete_with(api: &FakeApi, secret: &str, finalizer: &str) {
    let metadata = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [finalizer] });
    api.merge("secrets", secret, json!({ "metadata": metadata }));
}

fn names(api: &FakeApi, resource: &str) -> Vec<Value> {
    api.all(resource)
        .iter()
        .map(|object| object["metadata"]["name"].clone())
        .collect()
}

#[tokio::test(start_paused = true)]
async fn the_server_decides_about_an_object_and_its_owners() {
    let api = FakeApi::new();
    put(&api, "secrets", "leaving", &[]);
    put(&api, "configmaps", "released", &[secret("leaving")]);

    api.merge(
        "secrets",
        "replaced",
        json!({ "metadata": { "namespace": "a", "uid": "another" } }),
    );

    put(&api, "configmaps", "stale", &[secret("replaced")]);
    let spy = collect(&api);
    pass(2).await;
    spy.freeze(&["secrets"]);
    put(&api, "secrets", "unseen", &[]);
    put(&api, "configmaps", "early", &[secret("unseen")]);
    pass(2).await;
    spy.freeze(&["configmaps"]);
    put(&api, "configmaps", "released", &[]);
    api.delete("secrets", "leaving");
    pass(2).await;
    assert_eq!(names(&api, "configmaps"), ["early", "released"]);
}

#[tokio::test(start_paused = true)]
async fn only_a_change_of_its_owners_saves_an_object_after_the_check() {
    let api = FakeApi::new();
    put(&api, "secrets", "living", &[]);

    ["adopted", "busy"]
        .into_iter()
        .for_each(|name| put(&api, "configmaps", name, &[secret("gone")]));

    let spy = collect(&api);
    let writer = api.clone();

    spy.answer(move |call| {
        if call.method == "DELETE" && call.path.ends_with("/adopted") {
            put(&writer, "configmaps", "adopted", &[secret("living")]);
        }

        let is_conditional = call.body["preconditions"]["resourceVersion"].is_string();

        is_conditional
            .then(|| refusal(409, "Conflict"))
            .or_else(|| discovery(call))
    });

    pass(5).await;
    assert_eq!(names(&api, "configmaps"), ["adopted"]);
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_cannot_be_looked_up_keeps_its_dependent() {
    let api = FakeApi::new();
    put(&api, "configmaps", "kept", &[secret("gone"), unknown_kind()]);
    put(&api, "configmaps", "stray", &[secret("gone")]);
    put(&api, "nodes", "n", &[secret("gone")]);
    let _spy = collect(&api);
    pass(10).await;

    assert_eq!(
        [names(&api, "configmaps"), names(&api, "nodes")],
        [["kept"], ["n"]]
    );
}

#[tokio::test(start_paused = true)]
async fn a_dependent_that_cannot_be_orphaned_keeps_the_owner_and_no_other_dependent() {
    let api = FakeApi::new();
    put(&api, "secrets", "owner", &[]);
    put(&api, "configmaps", "guarded", &[secret("owner")]);
    put(&api, "widgets", "widget", &[secret("owner")]);
    let spy = collect(&api);

    spy.answer(|call| match call.path.rsplit('/').next() {
        Some("guarded") if call.method == "PATCH" => Some(refusal(403, "Forbidden")),
        Some("widget") if call.content_type.contains("strategic") => {
            Some(refusal(415, "UnsupportedMediaType"))
        }
        _ => discovery(call),
    });

    pass(2).await;
    delete_with(&api, "owner", "orphan");
    pass(5).await;

    assert_eq!(
        api.get("widgets", "widget")["metadata"]["ownerReferences"],
        json!([])
    );

    assert_eq!(
        api.get("secrets", "owner")["metadata"]["finalizers"],
        json!(["orphan"])
    );
}

#[tokio::test(start_paused = true)]
async fn the_dependents_in_a_group_whose_discovery_fails_still_block_their_owner() {
    let api = FakeApi::new();

    ["blocked", "free"]
        .into_iter()
        .for_each(|name| put(&api, "secrets", name, &[]));

    let spy = collect(&api);
    pass(2).await;

    spy.answer(|call| {
        if call.path == GROUP {
            Some(refusal(503, ""))
        } else {
            discovery(call)
        }
    });

    // An unknown kind causes a discovery.
    put(&api, "configmaps", "other", &[unknown_kind()]);
    pass(5).await;
    put(&api, "widgets", "widget", &[secret("blocked")]);
    pass(1).await;

    ["blocked", "free"]
        .into_iter()
        .for_each(|name| delete_with(&api, name, "foregroundDeletion"));

    pass(5).await;
    let finalizers = |name: &str| api.get("secrets", name)["metadata"]["finalizers"].clone();

    assert_eq!(
        ["blocked", "free"].map(finalizers),
        [json!(["foregroundDeletion"]), Value::Null]
    );
}

#[tokio::test(start_paused = true)]
async fn collection_waits_thirty_seconds_for_a_resource_that_cannot_be_listed() {
    let api = FakeApi::new();
    put(&api, "configmaps", "stray", &[secret("gone")]);
    let spy = collect(&api);

    spy.answer(|call| {
        if call.path.ends_with("/widgets") {
            Some(refusal(500, ""))
        } else {
            discovery(call)
        }
    });

    for left in [1, 0] {
        pass(25).await;
        assert_eq!(api.all("configmaps").len(), left);
    }
}

#[tokio::test(start_paused = true)]
async fn a_namespace_stays_until_all_its_resources_are_known_and_deleted() {
    for (failing, condition) in [
        (GROUP, "NamespaceDeletionDiscoveryFailure"),
        (
            "/apis/example.com/v1/namespaces/a/widgets/widget",
            "NamespaceDeletionContentFailure",
        ),
    ] {
        let api = FakeApi::new();

        let namespace = json!({
            "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "finalizers": ["kubernetes", "example.com/own"] },
        });

        api.merge("namespaces", "a", namespace);
        put(&api, "configmaps", "plain", &[]);
        put(&api, "widgets", "widget", &[]);
        let spy = Spy::lead(&api, only(&[ControllerName::Namespace]));

        let echo = |call: &Call| {
            let is_of_namespace = call.method == "PUT" && call.path.contains("/namespaces/a/");

            is_of_namespace
                .then(|| (200, call.body.clone()))
                .or_else(|| discovery(call))
        };

        spy.answer(move |call| {
            if call.path == failing {
                Some(refusal(503, ""))
            } else {
                echo(call)
            }
        });

        pass(2).await;
        assert_eq!((api.all("configmaps").len(), api.all("widgets").len()), (0, 1));
        assert!(spy.writes("/finalize").is_empty());

        let is_reported = |call: &Call| {
            let mut conditions = call.body["status"]["conditions"].as_array().into_iter().flatten();
            conditions.any(|one| one["type"] == condition && one["status"] == "True")
        };

        assert!(spy.writes("/a/status").iter().any(is_reported), "{condition}");
        spy.answer(echo);
        pass(10).await;
        assert!(api.all("widgets").is_empty());

        assert_eq!(
            spy.writes("/finalize")[0].body["spec"]["finalizers"],
            json!(["example.com/own"])
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_deleted_with_its_set_is_not_replaced() {
    let api = FakeApi::new();
    let labels = json!({ "app": "web" });
    let spec = json!({ "replicas": 1, "selector": { "matchLabels": labels }, "template": { "metadata": { "labels": labels } } });

    api.merge(
        "replicasets",
        "web",
        json!({ "metadata": { "namespace": "a", "uid": "web" }, "spec": spec }),
    );

    let owner = json!({ "apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "web", "uid": "web", "controller": true });

    api.merge(
        "pods",
        "web-1",
        json!({ "metadata": { "namespace": "a", "labels": labels, "ownerReferences": [owner] } }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::ReplicaSet]));
    pass(2).await;
    assert_eq!(api.get("replicasets", "web")["status"]["replicas"], 1);
    spy.freeze(&["replicasets"]);

    for (resource, name) in [("replicasets", "web"), ("pods", "web-1")] {
        api.merge(
            resource,
            name,
            json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a"] } }),
        );
    }

    pass(2).await;
    assert!(spy.writes("/pods").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_is_deleted_with_its_surging_daemon_set_is_not_replaced() {
    let api = FakeApi::new();
    let labels = json!({ "app": "web" });
    add_node(&api, "one");

    let spec = json!({
        "selector": { "matchLabels": labels },
        "template": { "metadata": { "labels": labels }, "spec": { "containers": [{ "name": "c" }] } },
        "updateStrategy": { "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 0 } },
    });

    api.merge(
        "daemonsets",
        "web",
        json!({ "metadata": { "namespace": "a", "uid": "web" }, "spec": spec }),
    );

    let spy = Spy::lead(&api, only(&[ControllerName::DaemonSet]));
    pass(2).await;

    let [pod] = &names(&api, "pods")[..] else {
        panic!("the node has one pod")
    };

    spy.freeze(&["daemonsets"]);
    let deleted = json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a"] } });
    api.merge("daemonsets", "web", deleted.clone());
    api.merge("pods", pod.as_str().unwrap(), deleted);
    pass(2).await;
    assert_eq!(api.all("pods").len(), 1);
}
