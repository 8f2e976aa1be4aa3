//! Faults that upstream has published for its API server. `tests/tidy/advisories.tsv` names the advisory of each test.

use super::loopback::{Loopback, must, send};
use super::{MAPS, NONE, assert_says, object, server, until};
use access::{UserInfo, groups};
use apiserver::LoopbackClient;
use json_tree::{Value, json};

const PODS: &str = "/api/v1/namespaces/default/pods";
const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const GROUP: &str = "/apis/example.com/v1";

/// Defines a kind, and creates the object `private` of it.
async fn define(admin: &LoopbackClient, kind: &str, scope: &str, path: &str) {
    let plural = format!("{}s", kind.to_lowercase());
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let spec = json!({"group": "example.com", "scope": scope, "names": {"kind": kind, "plural": plural}, "versions": [version]});
    let definition = json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": spec});

    must(
        admin,
        201,
        "POST",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &definition,
    )
    .await;

    let private = json!({"apiVersion": "example.com/v1", "kind": kind, "metadata": {"name": "private"}});
    until(async || send(admin, "POST", &format!("{GROUP}/{path}"), &private).await.0 == 201).await;
}

#[tokio::test]
async fn a_path_reaches_no_other_scope_or_kind() {
    let (_, admin) = server().await;
    define(&admin, "Global", "Cluster", "globals").await;
    define(&admin, "Hidden", "Namespaced", "namespaces/default/hiddens").await;
    define(&admin, "Open", "Namespaced", "namespaces/kube-system/opens").await;

    for path in [
        "namespaces/default/globals",
        "namespaces/default/globals/private",
        "hiddens/private",
    ] {
        for method in ["GET", "DELETE"] {
            must(&admin, 404, method, &format!("{GROUP}/{path}"), NONE).await;
        }
    }

    for namespace in ["..", "%2e%2e", ".", "..%2fhiddens", "default%2f..%2fkube-system"] {
        let (_, answer) = send(
            &admin,
            "GET",
            &format!("{GROUP}/namespaces/{namespace}/opens"),
            NONE,
        )
        .await;

        assert!(!answer.to_string().contains("private"), "{namespace}: {answer}");
    }

    for name in ["..", "../other", "a%2fb"] {
        let roles = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";
        must(&admin, 422, "POST", roles, &json!({"metadata": {"name": name}})).await;
    }
}

#[tokio::test]
async fn endpoints_lead_to_no_local_address_and_tenants_cannot_write_them() {
    let (_, admin) = server().await;

    for (family, address) in [
        ("IPv4", "127.0.0.1"),
        ("IPv4", "169.254.1.1"),
        ("IPv6", "::1"),
        ("IPv6", "fe80::1"),
    ] {
        let slice = json!({"metadata": {"name": "s"}, "addressType": family, "endpoints": [{"addresses": [address]}]});
        let endpoints = json!({"metadata": {"name": "s"}, "subsets": [{"addresses": [{"ip": address}], "ports": [{"port": 80}]}]});

        for (path, body) in [
            (
                "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices",
                slice,
            ),
            ("/api/v1/namespaces/default/endpoints", endpoints),
        ] {
            assert_says(
                &must(&admin, 422, "POST", path, &body).await,
                "may not be in the l",
            );
        }
    }

    for role in ["system:aggregate-to-edit", "system:aggregate-to-admin"] {
        let path = format!("/apis/rbac.authorization.k8s.io/v1/clusterroles/{role}");
        let rules = must(&admin, 200, "GET", &path, NONE).await["rules"].to_string();
        assert!(rules.contains("create") && !rules.contains("endpoint"), "{rules}");
    }
}

#[tokio::test]
async fn every_container_is_limited_to_the_secrets_of_its_account() {
    let (_, admin) = server().await;
    let annotations = json!({"kubernetes.io/enforce-mountable-secrets": "true"});

    let account =
        json!({"metadata": {"name": "strict", "annotations": annotations}, "secrets": [{"name": "listed"}]});

    must(&admin, 201, "POST", ACCOUNTS, &account).await;
    let plain = json!({"metadata": {"name": "p"}, "spec": {"serviceAccountName": "strict", "containers": [{"name": "c", "image": "i"}]}});
    must(&admin, 201, "POST", PODS, &plain).await;

    for (secret, is_allowed) in [("other", false), ("listed", true)] {
        let key = json!([{"name": "A", "valueFrom": {"secretKeyRef": {"name": secret, "key": "k"}}}]);

        for (field, value) in [
            ("env", key),
            ("envFrom", json!([{"secretRef": {"name": secret}}])),
        ] {
            let containers = json!([{"name": "added", "image": "i", field: value}]);

            for list in ["containers", "initContainers"] {
                let mut pod = plain.clone();
                pod["metadata"]["name"] = json!("q");
                pod["spec"][list] = containers.clone();

                must(
                    &admin,
                    if is_allowed { 201 } else { 403 },
                    "POST",
                    &format!("{PODS}?dryRun=All"),
                    &pod,
                )
                .await;
            }

            let path = format!("{PODS}/p/ephemeralcontainers?dryRun=All");
            let patch = json!({"spec": {"ephemeralContainers": containers}});
            must(&admin, if is_allowed { 200 } else { 403 }, "PATCH", &path, &patch).await;
        }
    }
}

#[tokio::test]
async fn a_webhook_sees_a_patched_node_as_it_was_and_as_it_will_be() {
    let (_, admin) = server().await;
    let node = json!({"metadata": {"name": "n", "labels": {"zone": "old"}}, "spec": {"unschedulable": true}});
    must(&admin, 201, "POST", "/api/v1/nodes", &node).await;

    let hooks = Loopback::start(|_, review| {
        let response = json!({"uid": review["request"]["uid"], "allowed": true});

        (
            200,
            json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
        )
    })
    .await;

    let hook = json!({
        "name": "nodes.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://127.0.0.1:{}/", hooks.port), "caBundle": hooks.bundle},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["nodes"]}],
    });

    let path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";

    must(
        &admin,
        201,
        "POST",
        path,
        &json!({"metadata": {"name": "nodes"}, "webhooks": [hook]}),
    )
    .await;

    let patch = json!({"metadata": {"labels": {"zone": "new"}}, "spec": {"unschedulable": null}});
    must(&admin, 200, "PATCH", "/api/v1/nodes/n", &patch).await;

    let asked = hooks.requests.lock().expect("no panic").pop().expect("a review");

    let seen = ["oldObject", "object"]
        .map(|side| &asked["request"][side])
        .map(|node| json!([node["metadata"]["labels"]["zone"], node["spec"]["unschedulable"]]));

    assert_eq!(seen, [json!(["old", true]), json!(["new", null])]);
}

#[tokio::test]
async fn a_mirror_pod_claims_no_device() {
    let (api, admin) = server().await;

    let uid =
        must(&admin, 201, "POST", "/api/v1/nodes", &object("Node", "n")).await["metadata"]["uid"].take();

    let node = api.local(UserInfo::authenticated("system:node:n", &[groups::NODES]), "test");
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": uid, "controller": true});

    let mut pod = json!({
        "metadata": {"name": "p", "annotations": {"kubernetes.io/config.mirror": "x"}, "ownerReferences": [owner]},
        "spec": {"nodeName": "n", "containers": [{"name": "c", "image": "i"}]},
    });

    must(&node, 201, "POST", &format!("{PODS}?dryRun=All"), &pod).await;
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": "foreign"}]);
    assert_says(&must(&node, 403, "POST", PODS, &pod).await, "resourceclaims");
}

#[tokio::test]
async fn what_a_client_chooses_becomes_no_label_of_a_metric() {
    let (api, admin) = server().await;
    let client = api.local(UserInfo::authenticated("chosen", &[groups::MASTERS]), "chosen");
    let below_maps = format!("{MAPS}/a/chosen");

    for path in [
        "/chosen",
        "/apis/chosen/v1/things",
        "/api/chosen/pods",
        "/api/v1/chosen",
        "/healthz/chosen",
        "/kontiki/v1/chosen",
        &below_maps,
    ] {
        send(&client, "GET", path, NONE).await;
    }

    send(&client, "CHOSEN", MAPS, NONE).await;

    send(
        &client,
        "POST",
        &format!("{MAPS}?dryRun=chosen&fieldValidation=chosen"),
        &json!({}),
    )
    .await;

    let Value::String(metrics) = must(&admin, 200, "GET", "/metrics", NONE).await else {
        panic!("text")
    };

    assert!(metrics.contains("apiserver_request_total{"));

    assert_eq!(
        metrics
            .lines()
            .find(|line| line.to_lowercase().contains("chosen")),
        None
    );
}

#[tokio::test]
async fn the_policy_of_the_security_page_refuses_external_addresses() {
    let (_, admin) = server().await;
    let page = include_str!("../../../docs/operate/security.md");

    let manifest = page
        .split("```yaml")
        .nth(1)
        .and_then(|rest| rest.split("```").next())
        .expect("a manifest");

    let items: Value = apiserver::documents(manifest)
        .expect("YAML")
        .into_iter()
        .map(|object| json!({"create": object}))
        .collect();

    must(&admin, 200, "POST", super::TRANSACTIONS, &json!({"items": items})).await;
    let path = "/api/v1/namespaces/default/services?dryRun=All";
    let mut service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 443}]}});
    must(&admin, 201, "POST", path, &service).await;
    service["spec"]["externalIPs"] = json!(["192.0.2.1"]);

    assert_says(
        &must(&admin, 422, "POST", path, &service).await,
        "externalIPs are not allowed",
    );
}
