//! When quotas are counted. The API has no admission, so only the controller changes their usage.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::nodes::{failure, lead_with};
use super::{FakeApi, lead, pass};
use crate::{ControllerName, ControllerOptions};

const QUOTAS: &str = "resourcequotas";

fn limit(api: &FakeApi, hard: &Value) {
    api.merge(
        QUOTAS,
        "q",
        json!({ "metadata": { "namespace": "a" }, "spec": { "hard": hard } }),
    );
}

fn used(api: &FakeApi) -> Value {
    api.get(QUOTAS, "q")["status"]["used"].clone()
}

/// Runs the controller and the garbage collector, which discovers Services and claims. Requests for the namespace `slow` get no
/// answer.
fn lead_with_collector(api: &FakeApi) -> DropGuard {
    let client = api.client();

    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();

        async move {
            let resource = |name: &str, kind: &str| json!({ "name": name, "kind": kind, "namespaced": true, "verbs": ["delete", "list", "watch"] });

            let body = match request.uri().path() {
                "/apis" => json!({ "groups": [] }),
                "/api/v1" => {
                    json!({ "resources": [resource("services", "Service"), resource("persistentvolumeclaims", "PersistentVolumeClaim")] })
                }
                path if path.contains("/namespaces/slow/") => std::future::pending().await,
                _ => return Ok::<_, Infallible>(client.send(request).await.unwrap()),
            };

            Ok(Response::new(Body::from(body.to_string().into_bytes())))
        }
    });

    let client = kube::Client::new(service, "default");
    let cancel = CancellationToken::new();
    let controllers = vec![ControllerName::ResourceQuota, ControllerName::GarbageCollector];

    let options = ControllerOptions {
        controllers,
        ..ControllerOptions::new(String::new())
    };

    tokio::spawn(crate::run(|_| client.clone(), options, cancel.clone()));
    cancel.drop_guard()
}

#[tokio::test(start_paused = true)]
async fn limits_are_copied_and_a_periodic_count_writes_only_differences() {
    let api = FakeApi::new();
    api.merge("pods", "p", json!({}));
    limit(&api, &json!({ "pods": "5" }));
    let _leading = lead(&api, &[ControllerName::ResourceQuota]);
    pass(5).await;
    limit(&api, &json!({ "pods": "0" }));
    pass(5).await;
    let counted = api.get(QUOTAS, "q");

    assert_eq!(
        counted["status"],
        json!({ "hard": { "pods": "0" }, "used": { "pods": "1" } })
    );

    pass(310).await;
    assert_eq!(api.get(QUOTAS, "q"), counted);

    // As after a write that was charged by an earlier version, and then failed.
    api.merge(QUOTAS, "q", json!({ "status": { "used": { "pods": "2" } } }));
    pass(300).await;
    assert_eq!(used(&api), json!({ "pods": "1" }));
}

#[tokio::test(start_paused = true)]
async fn a_pod_releases_usage_when_it_shrinks_leaves_the_scope_or_ends() {
    let api = FakeApi::new();
    let cpu = |amount: &str| json!([{ "name": "c", "resources": { "requests": { "cpu": amount } } }]);

    for name in ["resized", "limited", "ended"] {
        let status = json!({ "phase": "Running", "containerStatuses": cpu("2") });

        api.merge(
            "pods",
            name,
            json!({ "metadata": { "generation": 1 }, "spec": { "containers": cpu("2") }, "status": status }),
        );
    }

    limit(&api, &json!({ "cpu": "9" }));
    api.merge(QUOTAS, "q", json!({ "spec": { "scopes": ["NotTerminating"] } }));
    let _leading = lead(&api, &[ControllerName::ResourceQuota]);
    pass(5).await;

    for (name, patch, expected) in [
        (
            "resized",
            json!({ "metadata": { "generation": 2 }, "spec": { "containers": cpu("1") } }),
            "6",
        ),
        (
            "resized",
            json!({ "status": { "containerStatuses": cpu("1") } }),
            "5",
        ),
        (
            "limited",
            json!({ "metadata": { "generation": 2 }, "spec": { "activeDeadlineSeconds": 9 } }),
            "3",
        ),
        ("ended", json!({ "status": { "phase": "Succeeded" } }), "1"),
    ] {
        api.merge("pods", name, patch);
        pass(5).await;
        assert_eq!(used(&api), json!({ "cpu": expected }), "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_changed_service_or_claim_releases_usage() {
    let api = FakeApi::new();
    let storage = |amount: &str| json!({ "spec": { "resources": { "requests": { "storage": amount } } } });

    api.merge(
        "services",
        "s",
        json!({ "metadata": { "namespace": "a" }, "spec": { "type": "LoadBalancer" } }),
    );

    api.merge("persistentvolumeclaims", "c", storage("2"));

    limit(
        &api,
        &json!({ "services.loadbalancers": "1", "requests.storage": "9" }),
    );

    let _leading = lead_with_collector(&api);
    pass(10).await;

    assert_eq!(
        used(&api),
        json!({ "services.loadbalancers": "1", "requests.storage": "2" })
    );

    api.merge("services", "s", json!({ "spec": { "type": "ClusterIP" } }));
    pass(5).await;
    assert_eq!(used(&api)["services.loadbalancers"], "0");
    api.merge("persistentvolumeclaims", "c", storage("1"));
    pass(5).await;
    assert_eq!(used(&api)["requests.storage"], "1");
}

#[tokio::test(start_paused = true)]
async fn a_new_quota_does_not_wait_behind_counted_ones() {
    let api = FakeApi::new();
    let hard = json!({ "pods": "1" });

    for number in 0..20 {
        let quota = json!({ "metadata": { "namespace": "slow" }, "spec": { "hard": hard }, "status": { "hard": hard, "used": hard } });
        api.merge(QUOTAS, &format!("r{number}"), quota);
    }

    let _leading = lead_with_collector(&api);
    pass(2).await;
    limit(&api, &hard);
    pass(2).await;
    assert_eq!(used(&api), json!({ "pods": "0" }));
}

#[tokio::test(start_paused = true)]
async fn a_resource_that_is_defined_after_its_quota_is_counted_soon() {
    let api = FakeApi::new();
    let is_defined = Arc::new(AtomicBool::new(false));
    limit(&api, &json!({ "count/pots.example.com": "1" }));
    let defined = is_defined.clone();

    let _leading = lead_with(&api, ControllerName::ResourceQuota, move |path| match path {
        "/apis/example.com" if defined.load(Ordering::Relaxed) => {
            Some((200, json!({ "versions": [{ "version": "v1" }] })))
        }
        "/apis/example.com" => Some(failure(404)),
        _ => None,
    });

    pass(5).await;
    assert_eq!(used(&api), json!({}));
    is_defined.store(true, Ordering::Relaxed);
    pass(31).await;
    assert_eq!(used(&api), json!({ "count/pots.example.com": "0" }));
}
