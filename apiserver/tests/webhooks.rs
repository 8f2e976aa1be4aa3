//! Admission webhooks on loopback over TLS: what they are asked, what their answers do, and what a broken one
//! cannot stop.

use crate::loopback::{Loopback, client, client_of, must};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups, users};
use apiserver::{ApiServer, ApiServerConfig, AuditLimits, Auditor, LoopbackClient, WebhookCredentials};
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::request::Parts;
use http::{HeaderMap, Request};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::atomic::Ordering;
use tower::ServiceExt as _;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// A webhook server. The first part of a request path says what it answers.
struct Hooks(Loopback);

impl Hooks {
    async fn start() -> Self {
        Self(Loopback::start(answer).await)
    }

    /// A webhook for writes of ConfigMaps. `more` replaces fields.
    fn hook(&self, name: &str, path: &str, more: &Value) -> Value {
        let mut hook = json!({
            "name": format!("{name}.hooks.example.net"),
            "clientConfig": {"url": format!("https://127.0.0.1:{}/{path}", self.0.port), "caBundle": self.0.bundle},
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            "timeoutSeconds": 5,
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["*"], "resources": ["configmaps"]}],
        });

        for (key, value) in more.as_object().into_iter().flatten() {
            hook[key] = value.clone();
        }

        hook
    }

    /// The last request.
    fn last(&self) -> Value {
        self.0
            .requests
            .lock()
            .expect("no panic")
            .last()
            .map(|review| review["request"].clone())
            .unwrap_or_default()
    }
}

fn answer(parts: &Parts, review: &Value) -> (u16, Value) {
    let asked = &review["request"];
    let mut response = json!({"uid": asked["uid"], "allowed": true});

    match parts.uri.path()[1..].split('/').collect::<Vec<_>>().as_slice() {
        ["moved"] => return (307, json!("/deny")),
        ["circle"] => return (307, json!("circle")),
        ["deny" | ""] => {
            response["allowed"] = json!(false);
            response["status"] = json!({"code": 409, "message": "full"});
            response["warnings"] = json!(["careful"]);
        }
        ["fill"] => {
            let value = asked["object"]["data"]["d"]
                .as_str()
                .unwrap_or_default()
                .replace("SOURCE", "metrics");

            let patch = json!([{"op": "replace", "path": "/data/d", "value": value}]);
            response["patchType"] = json!("JSONPatch");
            response["patch"] = json!(STANDARD.encode(patch.to_string()));
        }
        // Appends a letter to the annotation `trail`.
        ["trail", letter] => {
            let trail = asked["object"]["metadata"]["annotations"]["trail"]
                .as_str()
                .unwrap_or_default();

            let value = json!({"trail": format!("{trail}{letter}")});
            let patch = json!([{"op": "add", "path": "/metadata/annotations", "value": value}]);
            response["patch"] = json!(STANDARD.encode(patch.to_string()));
            response["patchType"] = json!("JSONPatch");
        }
        ["busy"] => return (429, Value::Null),
        ["down"] => return (503, Value::Null),
        ["away"] => {
            return (
                307,
                json!(format!(
                    "https://{}/",
                    parts.headers["host"]
                        .to_str()
                        .expect("text")
                        .replace("127.0.0.1", "localhost")
                )),
            );
        }
        ["who"] => {
            response["warnings"] = json!([parts
                .headers
                .get("authorization")
                .map_or("none", |value| value.to_str().expect("text"))])
        }
        ["add", field] => {
            let (path, value) = match *field {
                "pull" => ("/spec/imagePullSecrets", json!([{"name": "foreign"}])),
                _ => ("/data", json!({"token": "dDBw"})),
            };

            response["patch"] =
                json!(STANDARD.encode(json!([{"op": "add", "path": path, "value": value}]).to_string()));

            response["patchType"] = json!("JSONPatch");
        }
        ["broken"] => response = Value::Null,
        _ => {}
    }

    (
        200,
        json!({"kind": "AdmissionReview", "apiVersion": "admission.k8s.io/v1", "response": response}),
    )
}

/// Like [`crate::loopback::send`], with the headers of the answer.
async fn send(client: &LoopbackClient, method: &str, path: &str, body: &Value) -> (u16, HeaderMap, Value) {
    let media = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };

    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", media);

    let body = if body.is_null() {
        Body::empty()
    } else {
        Body::from(body.to_string())
    };

    let reply = client
        .clone()
        .oneshot(request.body(body).expect("a request"))
        .await
        .expect("never fails");

    let (parts, body) = reply.into_parts();
    let bytes = body.collect().await.expect("a whole body").to_bytes();

    (
        parts.status.as_u16(),
        parts.headers,
        serde_json::from_slice(&bytes).unwrap_or_default(),
    )
}

async fn configure(client: &LoopbackClient, kind: &str, name: &str, hooks: Vec<Value>) {
    let body = json!({"metadata": {"name": name}, "webhooks": hooks});

    must(
        client,
        201,
        "POST",
        &format!("{CONFIGURATIONS}/{kind}webhookconfigurations"),
        &body,
    )
    .await;
}

fn map(name: &str, labels: &Value) -> Value {
    json!({"metadata": {"name": name, "labels": labels}})
}

#[tokio::test]
async fn a_webhook_refuses_what_its_selectors_match() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let selector = json!({"objectSelector": {"matchLabels": {"do": "deny"}}});

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("deny", "deny", &selector)],
    )
    .await;

    must(&client, 201, "POST", MAPS, &map("a", &json!({}))).await;
    let (code, headers, answer) = send(&client, "POST", MAPS, &map("b", &json!({"do": "deny"}))).await;

    assert_eq!(
        (code, &answer["message"]),
        (
            409,
            &json!("admission webhook \"deny.hooks.example.net\" denied the request: full")
        )
    );

    assert_eq!(headers["warning"], "299 - \"careful\"");
    let request = hooks.last();

    assert_eq!(
        request["kind"],
        json!({"group": "", "version": "v1", "kind": "ConfigMap"})
    );

    for (place, expect) in [
        ("/name", json!("b")),
        ("/namespace", json!("default")),
        ("/operation", json!("CREATE")),
        ("/oldObject", Value::Null),
        ("/dryRun", json!(false)),
        ("/userInfo/username", json!("admin")),
        (
            "/options",
            json!({"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1"}),
        ),
    ] {
        assert_eq!(request.pointer(place), Some(&expect), "{place}");
    }

    // The label is also looked for in the object that is replaced.
    must(
        &client,
        409,
        "PATCH",
        &format!("{MAPS}/a"),
        &json!({"metadata": {"labels": {"do": "deny"}}}),
    )
    .await;
}

#[tokio::test]
async fn a_refusal_ends_the_deletion_of_a_collection() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let maps = "/api/v1/namespaces/a/configmaps";

    must(
        &client,
        201,
        "POST",
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "a"}}),
    )
    .await;

    for number in 100..300 {
        let labels = if number == 110 {
            json!({"do": "deny"})
        } else {
            json!({})
        };

        must(&client, 201, "POST", maps, &map(&format!("m{number}"), &labels)).await;
    }

    let selector = json!({"objectSelector": {"matchLabels": {"do": "deny"}}});

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("deny", "deny", &selector)],
    )
    .await;

    let left = async || must(&client, 200, "GET", maps, &Value::Null).await["items"].take();
    must(&client, 409, "DELETE", maps, &Value::Null).await;
    assert_eq!(left().await.as_array().map(|items| items.len()), Some(190));

    // In a namespace that is being deleted, the objects beside the refused one go at the same time.
    must(&client, 200, "DELETE", "/api/v1/namespaces/a", &Value::Null).await;
    must(&client, 409, "DELETE", maps, &Value::Null).await;
    let items = left().await;
    assert_eq!(items[0]["metadata"]["name"], "m110");
    assert!(items.as_array().is_some_and(|items| items.len() <= 190 - 31));

    must(
        &client,
        200,
        "DELETE",
        &format!("{CONFIGURATIONS}/validatingwebhookconfigurations/v"),
        &Value::Null,
    )
    .await;

    must(&client, 200, "DELETE", maps, &Value::Null).await;
    assert_eq!(left().await, json!([]));
}

#[tokio::test]
async fn mutating_webhooks_run_in_order_and_again_after_changes() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let again = json!({"reinvocationPolicy": "IfNeeded"});

    configure(
        &client,
        "mutating",
        "b",
        vec![hooks.hook("c", "trail/c", &Value::Null)],
    )
    .await;

    let first = vec![
        hooks.hook("a", "trail/a", &again),
        hooks.hook("b", "trail/b", &Value::Null),
    ];

    configure(&client, "mutating", "a", first).await;

    let answer = must(
        &client,
        201,
        "POST",
        &format!("{MAPS}?dryRun=All"),
        &map("a", &json!({})),
    )
    .await;

    assert_eq!(answer["metadata"]["annotations"]["trail"], "abca");
    assert_eq!(hooks.last()["dryRun"], true);
    assert_eq!(hooks.0.count(), 4);

    // Each webhook keeps its connection.
    assert_eq!(hooks.0.connections.load(Ordering::Relaxed), 3);
}

#[tokio::test]
async fn a_broken_webhook_follows_its_failure_policy() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let selector = |label: &str| json!({"matchLabels": {"do": label}});
    let ignored = json!({"objectSelector": selector("ignore"), "failurePolicy": "Ignore"});
    let failing = hooks.hook("fail", "broken", &json!({"objectSelector": selector("fail")}));

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("ignore", "broken", &ignored), failing],
    )
    .await;

    must(&client, 201, "POST", MAPS, &map("a", &json!({"do": "ignore"}))).await;
    let answer = must(&client, 500, "POST", MAPS, &map("b", &json!({"do": "fail"}))).await;

    assert_eq!(
        answer["message"],
        "Internal error occurred: failed calling webhook \"fail.hooks.example.net\": received invalid webhook response: webhook response was absent"
    );
}

#[tokio::test]
async fn match_conditions_select_requests() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let full = "object.data.full == 'yes' && authorizer.requestResource.check('delete').allowed()";

    let options = |policy: &str| {
        json!({"failurePolicy": policy, "objectSelector": {"matchLabels": {"do": policy}},
            "matchConditions": [{"name": "full", "expression": full}]})
    };

    let all = ["Fail", "Ignore"].map(|policy| hooks.hook(&policy.to_lowercase(), "deny", &options(policy)));
    configure(&client, "validating", "v", all.to_vec()).await;
    let body = |policy: &str, data: Value| json!({"metadata": {"name": "a", "labels": {"do": policy}}, "data": data});
    let maps = format!("{MAPS}?dryRun=All");
    must(&client, 409, "POST", &maps, &body("Fail", json!({"full": "yes"}))).await;
    must(&client, 201, "POST", &maps, &body("Fail", json!({"full": "no"}))).await;

    // An expression that fails follows the failure policy.
    must(&client, 201, "POST", &maps, &body("Ignore", json!({}))).await;
    let answer = must(&client, 403, "POST", &maps, &body("Fail", json!({}))).await;

    let text =
        format!("configmaps \"a\" is forbidden: expression '{full}' resulted in error: no such key: data");

    assert_eq!(answer["message"], text);
}

#[tokio::test]
async fn a_webhook_is_reached_through_its_service() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let port = hooks.0.port;
    let service = json!({"name": "hook", "namespace": "default", "path": "/deny", "port": port});
    let service = json!({"clientConfig": {"service": service, "caBundle": hooks.0.bundle}});
    configure(&client, "validating", "v", vec![hooks.hook("s", "", &service)]).await;
    let answer = must(&client, 500, "POST", MAPS, &map("a", &json!({}))).await;

    assert!(
        answer["message"]
            .as_str()
            .expect("text")
            .ends_with("service \"hook\" not found"),
        "{answer}"
    );

    let spec = json!({"type": "ExternalName", "externalName": "localhost", "ports": [{"port": port}]});
    let service = json!({"metadata": {"name": "hook"}, "spec": spec});

    must(
        &client,
        201,
        "POST",
        "/api/v1/namespaces/default/services",
        &service,
    )
    .await;

    must(&client, 409, "POST", MAPS, &map("a", &json!({}))).await;
}

/// A webhook for everything that never answers: the cluster still works, and the webhook can be removed.
#[tokio::test]
async fn a_broken_webhook_cannot_stop_the_cluster_from_healing() {
    let client = client().await;
    let hooks = Hooks::start().await;

    let rules =
        json!([{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}]);

    let service = json!({"name": "hook", "namespace": "default"});
    let service = json!({"clientConfig": {"service": service}, "rules": rules});
    let spec = json!({"selector": {"app": "hook"}, "ports": [{"port": 443}]});
    let body = json!({"metadata": {"name": "hook"}, "spec": spec});
    must(&client, 201, "POST", "/api/v1/namespaces/default/services", &body).await;
    let account = json!({"metadata": {"name": "default"}});

    must(
        &client,
        201,
        "POST",
        "/api/v1/namespaces/default/serviceaccounts",
        &account,
    )
    .await;

    configure(
        &client,
        "validating",
        "all",
        vec![hooks.hook("all", "", &service)],
    )
    .await;

    must(&client, 500, "POST", MAPS, &map("a", &json!({}))).await;
    let lease = json!({"metadata": {"name": "l"}, "spec": {"leaseDurationSeconds": 15}});

    must(
        &client,
        201,
        "POST",
        "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases",
        &lease,
    )
    .await;

    let pod = |name: &str, app: &str| {
        json!({"metadata": {"name": name, "labels": {"app": app}}, "spec": {
            "automountServiceAccountToken": false, "containers": [{"name": "c", "image": "i"}]}})
    };

    let pods = "/api/v1/namespaces/default/pods";
    must(&client, 201, "POST", pods, &pod("own", "hook")).await;
    must(&client, 500, "POST", pods, &pod("other", "web")).await;
    let configuration = format!("{CONFIGURATIONS}/validatingwebhookconfigurations/all");
    must(&client, 200, "DELETE", &configuration, &Value::Null).await;
    must(&client, 201, "POST", MAPS, &map("a", &json!({}))).await;
}

#[tokio::test]
async fn paths_are_cleaned_and_redirects_that_keep_the_review_are_followed() {
    let client = client().await;
    let hooks = Hooks::start().await;

    let cases = [
        ("", 409, "full"),
        ("//x/../deny/", 409, "full"),
        ("/moved", 409, "full"),
        ("/circle", 500, "stopped after 10 redirects"),
    ];

    let all = cases.iter().enumerate().map(|(index, (path, ..))| {
        let url = format!("https://127.0.0.1:{}{path}", hooks.0.port);

        let more = json!({"clientConfig": {"url": url, "caBundle": hooks.0.bundle},
            "objectSelector": {"matchLabels": {"do": index.to_string()}}});

        hooks.hook(&format!("h{index}"), "", &more)
    });

    configure(&client, "validating", "v", all.collect()).await;

    for (index, (path, code, text)) in cases.into_iter().enumerate() {
        let answer = must(
            &client,
            code,
            "POST",
            MAPS,
            &map("a", &json!({"do": index.to_string()})),
        )
        .await;

        assert!(
            answer["message"].as_str().expect("text").ends_with(text),
            "{path}: {answer}"
        );
    }
}

#[tokio::test]
async fn a_mutating_webhook_can_refuse_a_deletion() {
    let client = client().await;
    let hooks = Hooks::start().await;
    must(&client, 201, "POST", MAPS, &map("a", &json!({}))).await;

    configure(
        &client,
        "mutating",
        "m",
        vec![hooks.hook("deny", "deny", &Value::Null)],
    )
    .await;

    must(&client, 409, "DELETE", &format!("{MAPS}/a"), &Value::Null).await;
    let request = hooks.last();

    assert_eq!(
        (&request["operation"], &request["object"]),
        (&json!("DELETE"), &Value::Null)
    );

    must(&client, 200, "GET", &format!("{MAPS}/a"), &Value::Null).await;
}

#[tokio::test]
async fn a_webhook_refuses_before_a_taken_name_and_before_a_quota() {
    let client = client().await;
    let hooks = Hooks::start().await;
    must(&client, 201, "POST", MAPS, &map("a", &json!({}))).await;

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("deny", "deny", &Value::Null)],
    )
    .await;

    let is_refused_by_webhook = async |name: &str| {
        let answer = must(&client, 409, "POST", MAPS, &map(name, &json!({}))).await;

        answer["message"]
            .as_str()
            .expect("text")
            .starts_with("admission webhook")
    };

    assert!(is_refused_by_webhook("a").await);
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"configmaps": "1"});

    must(
        &client,
        201,
        "POST",
        quotas,
        &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}),
    )
    .await;

    must(
        &client,
        200,
        "PATCH",
        &format!("{quotas}/q/status"),
        &json!({"status": {"hard": hard, "used": hard}}),
    )
    .await;

    assert!(is_refused_by_webhook("b").await);
}

#[tokio::test]
async fn the_pod_of_a_broken_webhook_gets_what_it_needs_and_no_other_does() {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    api.bootstrap().await;
    let user = |name: &str| UserInfo::authenticated(name, &[groups::MASTERS]);
    let [admin, controller] = ["admin", users::CONTROLLER_MANAGER].map(|name| api.local(user(name), "test"));
    let path = |plural: &str| format!("/api/v1/namespaces/default/{plural}");

    let service =
        json!({"metadata": {"name": "hook"}, "spec": {"selector": {"app": "own"}, "ports": [{"port": 443}]}});

    must(&admin, 201, "POST", &path("services"), &service).await;

    must(
        &admin,
        201,
        "POST",
        &path("serviceaccounts"),
        &json!({"metadata": {"name": "default"}}),
    )
    .await;

    let mut uids = Vec::new();

    for name in ["own", "other"] {
        let pod = json!({"metadata": {"name": name, "labels": {"app": name}}, "spec": {
            "containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]}});

        let pod = must(&admin, 201, "POST", &path("pods"), &pod).await;
        uids.push(pod["metadata"]["uid"].as_str().expect("a uid").to_owned());
    }

    let hook = json!({"name": "all.hooks.example.net", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"name": "hook", "namespace": "default"}},
        "rules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*/*"]}]});

    configure(&admin, "validating", "all", vec![hook]).await;

    // The cluster reports its state. For others, the failure policy holds.
    let state = json!({"metadata": {"name": "state"}});
    let slice = json!({"metadata": {"name": "state"}, "addressType": "IPv4"});

    for (path, object) in [
        ("/api/v1/nodes", &state),
        ("/api/v1/namespaces/default/endpoints", &state),
        (
            "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
            &slice,
        ),
    ] {
        must(&admin, 500, "POST", path, object).await;
        must(&controller, 201, "POST", path, object).await;
    }

    for ((name, code), uid) in [("own", 201), ("other", 500)].into_iter().zip(uids) {
        let token = json!({"spec": {"boundObjectRef": {"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid}}});

        must(
            &admin,
            code,
            "POST",
            &path("serviceaccounts/default/token?dryRun=All"),
            &token,
        )
        .await;

        let claim = json!({"metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}});

        must(&admin, 500, "POST", &path("persistentvolumeclaims"), &claim).await;
        must(&controller, code, "POST", &path("persistentvolumeclaims"), &claim).await;

        let volume = json!({"metadata": {"name": name}, "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1"},
            "csi": {"driver": "d.example.com", "volumeHandle": "h"}, "claimRef": {"namespace": "default", "name": name}}});

        must(&controller, code, "POST", "/api/v1/persistentvolumes", &volume).await;
        let mut pod = user("pod");

        pod.extra
            .insert("authentication.kubernetes.io/pod-uid".to_owned(), vec![uid]);

        must(
            &api.local(pod, "test"),
            code,
            "POST",
            &path("secrets"),
            &json!({"metadata": {"name": name}}),
        )
        .await;
    }
}

/// Fields of a webhook for the creation of objects of one resource.
fn creating(group: &str, resource: &str) -> Value {
    json!({"rules": [{"apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": [resource]}]})
}

fn selecting(label: &str) -> Value {
    json!({"objectSelector": {"matchLabels": {"do": label}}, "timeoutSeconds": 30})
}

#[tokio::test]
async fn a_call_is_repeated_ten_times_if_the_answer_asks_for_it() {
    let client = client().await;
    let hooks = Hooks::start().await;

    configure(
        &client,
        "validating",
        "v",
        ["down", "busy"]
            .map(|path| hooks.hook(path, path, &selecting(path)))
            .to_vec(),
    )
    .await;

    for (path, calls) in [("down", 1), ("busy", 1 + 11)] {
        must(&client, 500, "POST", MAPS, &map("a", &json!({"do": path}))).await;
        assert_eq!(hooks.0.count(), calls);
    }
}

#[tokio::test]
async fn a_webhook_gets_the_credentials_of_its_plugin_and_no_other_server_does() {
    let hooks = Hooks::start().await;
    let folder = tempfile::tempdir().unwrap();
    let user = |name: String, token: &str| json!({"name": name, "user": {"token": token}});

    let users =
        json!({"users": [user("*".into(), "any"), user(format!("127.0.0.1:{}", hooks.0.port), "own")]});

    let plugin = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "WebhookAdmissionConfiguration", "kubeConfigFile": "users"});

    let file = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": [{"name": "ValidatingAdmissionWebhook", "configuration": plugin}]});

    for (name, content) in [("users", users), ("admission", file)] {
        std::fs::write(folder.path().join(name), content.to_string()).unwrap();
    }

    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    let file = apiserver::read_admission(&folder.path().join("admission")).unwrap();
    config.webhook_credentials = WebhookCredentials::read(&file).unwrap();
    let client = client_of(config).await;

    for (kind, expected) in [("mutating", "none"), ("validating", "Bearer own")] {
        configure(
            &client,
            kind,
            "w",
            vec![hooks.hook("who", "who", &selecting(kind))],
        )
        .await;

        let (code, headers, _) = send(&client, "POST", MAPS, &map(kind, &json!({"do": kind}))).await;

        assert_eq!(
            (code, headers["warning"].to_str().unwrap()),
            (201, &*format!("299 - \"{expected}\""))
        );
    }

    configure(
        &client,
        "validating",
        "a",
        vec![hooks.hook("away", "away", &selecting("away"))],
    )
    .await;

    let answer = must(&client, 500, "POST", MAPS, &map("a", &json!({"do": "away"}))).await;

    assert!(
        answer["message"].as_str().unwrap().contains("status code 307"),
        "{answer}"
    );
}

#[tokio::test]
async fn the_audit_log_has_patches_from_the_level_request_on_and_without_tokens() {
    let hooks = Hooks::start().await;
    let folder = tempfile::tempdir().unwrap();

    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], rules: [
        {level: Request, users: [admin], resources: [{resources: [secrets]}]},
        {level: Metadata, users: [admin], resources: [{resources: [configmaps]}]}]}";

    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    let log = folder.path().join("audit.log");
    config.audit = Some(Auditor::open(Some(policy), &log, AuditLimits::default()).unwrap());

    let api = ApiServer::new(
        config,
        Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .unwrap(),
    );

    api.bootstrap().await;
    let client = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    let all = ["secrets", "configmaps"];

    configure(
        &client,
        "mutating",
        "m",
        all.map(|plural| hooks.hook(plural, "add/token", &creating("", plural)))
            .to_vec(),
    )
    .await;

    for plural in all {
        must(
            &client,
            201,
            "POST",
            &format!("/api/v1/namespaces/default/{plural}"),
            &map("a", &json!({})),
        )
        .await;
    }

    api.flush_audit().await;
    let text = std::fs::read_to_string(log).unwrap();

    let events: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();

    let [secret, plain] = &events[..] else {
        panic!("{text}")
    };

    let noted = secret["annotations"]["patch.webhook.admission.k8s.io/round_0_index_0"]
        .as_str()
        .unwrap();

    let patch = json!([{"op": "add", "path": "/data", "value": {"token": "REDACTED"}}]);

    assert_eq!(
        serde_json::from_str::<Value>(noted).unwrap(),
        json!({"configuration": "m", "webhook": "secrets.hooks.example.net", "patch": patch, "patchType": "JSONPatch"})
    );

    let plain = plain["annotations"].to_string();

    assert!(
        plain.contains("mutation.webhook") && !plain.contains("patch.webhook"),
        "{plain}"
    );
}

#[tokio::test]
async fn a_webhook_adds_no_secret_that_the_account_does_not_list() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let account = json!({"metadata": {"name": "default", "annotations": {"kubernetes.io/enforce-mountable-secrets": "true"}}});

    must(
        &client,
        201,
        "POST",
        "/api/v1/namespaces/default/serviceaccounts",
        &account,
    )
    .await;

    configure(
        &client,
        "mutating",
        "m",
        vec![hooks.hook("pull", "add/pull", &creating("", "pods"))],
    )
    .await;

    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    let answer = must(&client, 403, "POST", "/api/v1/namespaces/default/pods", &pod).await;

    assert!(
        answer["message"]
            .as_str()
            .unwrap()
            .ends_with("does not reference that imagePullSecret"),
        "{answer}"
    );
}

#[tokio::test]
async fn a_webhook_sees_the_zone_in_a_binding() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let zone = json!({"topology.kubernetes.io/zone": "z"});
    must(&client, 201, "POST", "/api/v1/nodes", &map("n", &zone)).await;

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("deny", "deny", &creating("", "pods/binding"))],
    )
    .await;

    let binding = json!({"metadata": {"name": "p"}, "target": {"kind": "Node", "name": "n"}});

    must(
        &client,
        409,
        "POST",
        "/api/v1/namespaces/default/pods/p/binding",
        &binding,
    )
    .await;

    assert_eq!(hooks.last()["object"]["metadata"]["labels"], zone);
}

#[tokio::test]
async fn a_webhook_sees_the_version_of_its_rule_that_is_no_longer_served() {
    let client = client().await;
    let hooks = Hooks::start().await;
    let version = |name: &str, is_new: bool| json!({"name": name, "served": is_new, "storage": is_new, "schema": {"openAPIV3Schema": {"type": "object"}}});

    let definition = json!({"metadata": {"name": "jars.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
        "names": {"plural": "jars", "kind": "Jar"}, "versions": [version("v1", false), version("v2", true)]}});

    must(
        &client,
        201,
        "POST",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &definition,
    )
    .await;

    configure(
        &client,
        "validating",
        "v",
        vec![hooks.hook("deny", "deny", &creating("example.com", "jars"))],
    )
    .await;

    let jars = "/apis/example.com/v2/jars";

    while send(&client, "GET", jars, &Value::Null).await.0 != 200 {
        tokio::time::sleep(std::time::Duration::from_millis(2)).await;
    }

    let jar = json!({"apiVersion": "example.com/v2", "kind": "Jar", "metadata": {"name": "j"}});
    must(&client, 409, "POST", jars, &jar).await;
    assert_eq!(hooks.last()["object"]["apiVersion"], "example.com/v1");
}

/// The answer had a limit of 1 MiB, although a patch repeats a value of that size in base64.
#[tokio::test]
async fn a_webhook_can_replace_the_largest_value() {
    let hooks = Hooks::start().await;
    let client = client().await;
    let hook = hooks.hook("fill", "fill", &json!({"timeoutSeconds": 30}));
    let configuration = json!({"metadata": {"name": "fill"}, "webhooks": [hook]});

    must(
        &client,
        201,
        "POST",
        &format!("{CONFIGURATIONS}/mutatingwebhookconfigurations"),
        &configuration,
    )
    .await;

    let map =
        json!({"metadata": {"name": "large"}, "data": {"d": format!("SOURCE{}", "\"".repeat(1_000_000))}});

    let created = must(&client, 201, "POST", MAPS, &map).await;

    assert!(
        created["data"]["d"]
            .as_str()
            .is_some_and(|text| text.starts_with("metrics"))
    );
}
