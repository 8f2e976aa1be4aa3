//! APIServices and the servers behind them: who answers for a group version, what the other server learns about the user,
//! and what discovery shows.

use crate::loopback::{Loopback, client, client_of, must, send};
use access::pki::{CertificateAuthority, KeyGeneration, KeyLineage, TrustedRoots};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use axum::body::Body;
use http::Request;
use http::header::{ACCEPT, AUTHORIZATION};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tower::ServiceExt as _;

const SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const SEA: &str = "/apis/sea.example.net/v1";

/// An API server with one resource. `/whoami` returns the headers that name the user.
fn answer(parts: &http::request::Parts, body: &Value) -> (u16, Value) {
    if parts.uri.path() == "/openapi/v2" {
        let schema = |name: &str| json!({"schema": {"$ref": format!("#/definitions/{name}")}});
        let paths = json!({format!("{SEA}/tides"): schema("Tide"), "/apis/land.example.net/v1/hills": schema("Hill")});

        return (
            200,
            json!({"swagger": "2.0", "paths": paths, "definitions": {"Tide": {"type": "object"}}}),
        );
    }

    let shown = |name: &str| -> Vec<&str> {
        parts
            .headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect()
    };

    match parts.uri.path().strip_prefix(SEA) {
        Some("") => {
            let tides = json!({"name": "tides", "singularName": "tide", "namespaced": false, "kind": "Tide", "verbs": ["get"]});

            (
                200,
                json!({"kind": "APIResourceList", "groupVersion": "sea.example.net/v1", "resources": [tides]}),
            )
        }
        Some("/whoami") => {
            let has_credentials = parts.headers.contains_key(AUTHORIZATION);
            let groups = shown("x-remote-group");

            (
                200,
                json!({"user": shown("x-remote-user"), "groups": groups, "credentials": has_credentials}),
            )
        }
        Some("/audited") => (200, json!(shown("audit-id"))),
        Some("/moved") => (302, Value::Null),
        Some("/protocols") => (200, json!(shown("sec-websocket-protocol"))),
        Some("/tides") => (
            201,
            json!({"method": parts.method.as_str(), "query": parts.uri.query(), "body": body}),
        ),
        _ => (404, json!({"kind": "Status", "code": 404})),
    }
}

async fn register(client: &LoopbackClient, sea: &Loopback) {
    let service =
        json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});

    must(
        client,
        201,
        "POST",
        "/api/v1/namespaces/default/services",
        &service,
    )
    .await;

    let registration = json!({"metadata": {"name": "v1.sea.example.net"}, "spec": {
        "group": "sea.example.net", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 10,
        "service": {"namespace": "default", "name": "hook", "port": sea.port}, "caBundle": sea.bundle}});

    must(client, 201, "POST", SERVICES, &registration).await;
}

/// Waits until the answer to a GET fulfils a condition.
async fn until(client: &LoopbackClient, path: &str, holds: impl Fn(u16, &Value) -> bool) -> Value {
    loop {
        let (code, answer) = send(client, "GET", path, &Value::Null).await;

        if holds(code, &answer) {
            return answer;
        }

        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The first version of a group in aggregated discovery.
async fn discovered(client: &LoopbackClient, group: &str) -> Value {
    let media = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

    let request = Request::get("/apis")
        .header(ACCEPT, media)
        .body(Body::empty())
        .expect("a request");

    let reply = client.clone().oneshot(request).await.expect("never fails");

    let bytes = reply
        .into_body()
        .collect()
        .await
        .expect("a whole body")
        .to_bytes();

    let document: Value = serde_json::from_slice(&bytes).expect("JSON");
    let mut groups = document["items"].as_array().into_iter().flatten();
    let found = groups.find(|item| item["metadata"]["name"] == group);

    found
        .map(|found| found["versions"][0].clone())
        .unwrap_or_default()
}

fn available(service: &Value) -> &Value {
    &service["status"]["conditions"][0]
}

#[tokio::test]
async fn requests_are_forwarded_with_the_identity_of_the_user() {
    let client = client().await;
    let sea = Loopback::start(answer).await;
    register(&client, &sea).await;
    let path = format!("{SERVICES}/v1.sea.example.net");

    let service = until(&client, &path, |_, service| {
        available(service)["status"] == "True"
    })
    .await;

    assert_eq!(available(&service)["reason"], "Passed");
    let resources = until(&client, SEA, |code, _| code == 200).await;
    assert_eq!(resources["resources"][0]["name"], "tides");
    let ids = must(&client, 200, "GET", &format!("{SEA}/audited"), &Value::Null).await;
    assert!(ids[0].as_str().is_some_and(|id| !id.is_empty()), "{ids}");
    let found = discovered(&client, "sea.example.net").await;

    assert_eq!(
        found["freshness"], "Current",
        "clients find the resources of an available server"
    );

    assert_eq!(found["resources"][0]["resource"], "tides");
    let tides = format!("{SEA}/tides");
    let document = until(&client, "/openapi/v2", |_, all| all["paths"][&tides].is_object()).await;
    assert_eq!(document["paths"][&tides]["schema"]["$ref"], "#/definitions/Tide");
    assert_eq!(document["definitions"]["Tide"], json!({"type": "object"}));

    assert!(
        document["paths"]["/apis/land.example.net/v1/hills"].is_null(),
        "another server may serve this group"
    );

    assert!(
        document["paths"]["/api/v1/pods"].is_object(),
        "the resources of the cluster remain"
    );

    let user = must(&client, 200, "GET", &format!("{SEA}/whoami"), &Value::Null).await;

    assert_eq!(
        user,
        json!({"user": ["admin"], "groups": ["system:masters", "system:authenticated"], "credentials": false})
    );

    let body = json!({"kind": "Tide", "odd": 1});
    let echo = must(&client, 201, "POST", &format!("{SEA}/tides?dryRun=All"), &body).await;

    assert_eq!(
        echo,
        json!({"method": "POST", "query": "dryRun=All", "body": body})
    );

    let connections = sea.connections.load(Ordering::Relaxed);
    let requests = sea.count();

    for _ in 0..10 {
        must(&client, 200, "GET", &format!("{SEA}/whoami"), &Value::Null).await;
    }

    assert!(
        sea.count() >= requests + 10,
        "every request reaches the other server"
    );

    assert!(
        sea.connections.load(Ordering::Relaxed) <= connections + 1,
        "connections are reused"
    );

    must(&client, 200, "DELETE", &path, &Value::Null).await;
    until(&client, SEA, |code, _| code == 404).await;
}

#[tokio::test]
async fn the_other_server_accepts_this_one_whichever_authority_of_a_rotation_it_trusts() {
    let now = jiff::Timestamp::now();

    let mut lineage = KeyLineage::new(KeyGeneration::of(
        CertificateAuthority::create("old", now).unwrap().issued(),
    ));

    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .unwrap();

    let api = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
    api.trust(&lineage, &lineage);
    api.bootstrap().await;
    let client = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    let roots = TrustedRoots::new(&lineage.roots());
    let sea = Loopback::start_for(answer, Some(roots.clone())).await;
    register(&client, &sea).await;
    until(&client, SEA, |code, _| code == 200).await;
    lineage.introduce(lineage.signing.successor("new", now).unwrap());

    // The other server first misses the new authority, and then trusts only that.
    for step in [KeyLineage::switch, KeyLineage::finish] {
        step(&mut lineage);

        if lineage.trusted().count() == 1 {
            roots.replace(&lineage.roots());
        }

        let before = sea.connections.load(Ordering::Relaxed);
        api.trust(&lineage, &lineage);

        until(&client, SEA, |_, _| {
            sea.connections.load(Ordering::Relaxed) > before
        })
        .await;

        must(&client, 200, "GET", &format!("{SEA}/whoami"), &Value::Null).await;
    }
}

/// The API server measures nodes itself, until another server is registered for the group.
#[tokio::test]
async fn metrics_server_replaces_the_metrics_of_the_cluster() {
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.resource_metrics = true;
    let client = client_of(config).await;
    let metrics = "/apis/metrics.k8s.io/v1beta1";
    let nodes = format!("{metrics}/nodes");

    assert_eq!(
        must(&client, 200, "GET", &nodes, &Value::Null).await["kind"],
        "NodeMetricsList"
    );

    let other = Loopback::start(|_, _| (200, json!({"resources": [], "from": "metrics-server"}))).await;

    let service =
        json!({"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "localhost"}});

    must(
        &client,
        201,
        "POST",
        "/api/v1/namespaces/default/services",
        &service,
    )
    .await;

    let registration = json!({"metadata": {"name": "v1beta1.metrics.k8s.io"}, "spec": {
        "group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100,
        "service": {"namespace": "default", "name": "hook", "port": other.port}, "insecureSkipTLSVerify": true}});

    must(&client, 201, "POST", SERVICES, &registration).await;

    until(&client, &nodes, |code, answer| {
        code == 200 && answer["from"] == "metrics-server"
    })
    .await;

    until(&client, metrics, |_, answer| answer["from"] == "metrics-server").await;

    must(
        &client,
        200,
        "DELETE",
        &format!("{SERVICES}/v1beta1.metrics.k8s.io"),
        &Value::Null,
    )
    .await;

    until(&client, &nodes, |_, answer| answer["kind"] == "NodeMetricsList").await;
}

#[tokio::test]
async fn a_server_that_does_not_answer_is_reported_and_not_asked() {
    let client = client().await;

    let registration = json!({"metadata": {"name": "v1.ghost.example.net"}, "spec": {
        "group": "ghost.example.net", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 10,
        "service": {"namespace": "default", "name": "ghost"}}});

    must(&client, 201, "POST", SERVICES, &registration).await;
    let path = format!("{SERVICES}/v1.ghost.example.net");

    let service = until(&client, &path, |_, service| {
        available(service)["status"] == "False"
    })
    .await;

    assert_eq!(
        available(&service)["message"],
        "service/ghost in \"default\" is not present"
    );

    let refused = must(
        &client,
        503,
        "GET",
        "/apis/ghost.example.net/v1/things",
        &Value::Null,
    )
    .await;

    assert_eq!(refused, "service unavailable\n");
    let group = must(&client, 200, "GET", "/apis/ghost.example.net", &Value::Null).await;
    assert_eq!(group["preferredVersion"]["version"], "v1");
}

/// The alerts KubeAggregatedAPIDown and KubeAggregatedAPIErrors of kube-prometheus read these metrics.
#[tokio::test]
async fn an_outage_shows_in_the_metrics() {
    let client = client().await;
    let sea = Loopback::start(answer).await;

    let until_line = async |line: &str| {
        let has_line = |page: &str| page.lines().any(|one| one == line);
        until(&client, "/metrics", |_, page| page.as_str().is_some_and(has_line)).await;
    };

    register(&client, &sea).await;
    until_line(r#"aggregator_unavailable_apiservice{name="v1.batch"} 0"#).await;
    until_line(r#"aggregator_unavailable_apiservice{name="v1.sea.example.net"} 0"#).await;

    must(
        &client,
        200,
        "DELETE",
        "/api/v1/namespaces/default/services/hook",
        &Value::Null,
    )
    .await;

    until_line(r#"aggregator_unavailable_apiservice{name="v1.sea.example.net"} 1"#).await;

    until_line(
        r#"aggregator_unavailable_apiservice_total{name="v1.sea.example.net",reason="ServiceNotFound"} 1"#,
    )
    .await;
}

#[tokio::test]
async fn the_group_versions_of_the_cluster_are_registered() {
    let client = client().await;
    let batch = until(&client, &format!("{SERVICES}/v1.batch"), |code, _| code == 200).await;

    assert_eq!(
        batch["spec"],
        json!({"group": "batch", "version": "v1", "groupPriorityMinimum": 17400, "versionPriority": 15})
    );

    assert_eq!(available(&batch)["reason"], "Local");
    until(&client, &format!("{SERVICES}/v1."), |code, _| code == 200).await;

    let lists = |answer: &Value, name: &str| {
        answer["groups"]
            .as_array()
            .is_some_and(|groups| groups.iter().any(|group| group["name"] == name))
    };

    // A built-in group is no longer listed, but served.
    must(
        &client,
        200,
        "DELETE",
        &format!("{SERVICES}/v1.node.k8s.io"),
        &Value::Null,
    )
    .await;

    until(&client, "/apis", |_, groups| !lists(groups, "node.k8s.io")).await;

    must(
        &client,
        200,
        "GET",
        "/apis/node.k8s.io/v1/runtimeclasses",
        &Value::Null,
    )
    .await;

    // The APIService of a definition always exists as long as the definition.
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

    let definition = json!({"metadata": {"name": "boats.port.example.net"}, "spec": {
        "group": "port.example.net", "scope": "Cluster", "names": {"plural": "boats", "kind": "Boat"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}});

    must(&client, 201, "POST", definitions, &definition).await;
    let path = format!("{SERVICES}/v1.port.example.net");
    let first = until(&client, &path, |code, _| code == 200).await;
    must(&client, 200, "DELETE", &path, &Value::Null).await;

    until(&client, &path, |code, again| {
        code == 200 && again["metadata"]["uid"] != first["metadata"]["uid"]
    })
    .await;

    must(
        &client,
        200,
        "DELETE",
        &format!("{definitions}/boats.port.example.net"),
        &Value::Null,
    )
    .await;

    until(&client, &path, |code, _| code == 404).await;
}

#[tokio::test]
async fn the_other_server_gets_no_token_and_cannot_redirect() {
    let client = client().await;
    let sea = Loopback::start(answer).await;
    register(&client, &sea).await;
    until(&client, SEA, |code, _| code == 200).await;
    must(&client, 502, "GET", &format!("{SEA}/moved"), &Value::Null).await;

    let request = Request::get(format!("{SEA}/protocols")).header(
        "sec-websocket-protocol",
        "base64url.bearer.authorization.k8s.io.dDBw, chat",
    );

    let reply = client
        .oneshot(request.body(Body::empty()).expect("a request"))
        .await
        .expect("never fails");

    assert_eq!(
        reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes(),
        r#"["chat"]"#
    );
}
