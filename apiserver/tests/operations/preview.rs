//! The changes of the next release to the API server: each applies with the preview, and not without it.

use super::loopback::{Loopback, must, send};
use super::{MAPS, NONE, assert_says, column, map, server, until};
use apiserver::{ApiServer, LoopbackClient};
use axum::body::Body;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use std::io::Write as _;
use tower::ServiceExt as _;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
const PODS: &str = "/api/v1/namespaces/default/pods";
const WIDGETS: &str = "/apis/example.com/v1/widgets";

pub(super) async fn set_preview(api: &ApiServer, admin: &LoopbackClient, is_on: bool) {
    let settings = json!({
        "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "kontiki-settings"},
        "data": {"preview": if is_on { "1.37" } else { "" }},
    });

    let path = "/api/v1/namespaces/kube-system/configmaps/kontiki-settings?fieldManager=test";
    let (code, answer) = send(admin, "APPLY", path, &settings).await;
    assert!(code < 300, "{answer}");
    until(async || api.gates().is_preview == is_on).await;
}

/// A server that accepts pods in the namespace `default`.
async fn server_for_pods() -> (ApiServer, LoopbackClient) {
    let (api, admin) = server().await;
    let account = json!({"metadata": {"name": "default"}});
    create(&admin, "/api/v1/namespaces/default/serviceaccounts", &account).await;
    (api, admin)
}

async fn create(admin: &LoopbackClient, path: &str, object: &Value) -> Value {
    must(admin, 201, "POST", path, object).await
}

async fn get_with(admin: &LoopbackClient, path: &str, header: &str, value: &str) -> Response<Body> {
    let request = Request::get(path).header(header, value).body(Body::empty());
    admin
        .clone()
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails")
}

/// The warnings about a write that succeeds.
async fn warnings(admin: &LoopbackClient, method: &str, path: &str, object: &Value) -> Vec<String> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", "application/json")
        .body(Body::from(object.to_string()));

    let reply = admin
        .clone()
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails");
    assert!(reply.status().is_success(), "{}", reply.status());

    let values = reply.headers().get_all("warning").iter();
    values
        .map(|value| value.to_str().expect("a text").to_owned())
        .collect()
}

/// The definition of widgets, with one property and one rule.
fn definition(spec: &Value, rule: &str) -> Value {
    let schema =
        json!({"type": "object", "properties": {"spec": spec}, "x-kubernetes-validations": [{"rule": rule}]});

    json!({"metadata": {"name": "widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["w"]},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
    }})
}

async fn define(admin: &LoopbackClient, definition: &Value) {
    create(admin, DEFINITIONS, definition).await;
    until(async || send(admin, "GET", WIDGETS, NONE).await.0 == 200).await;
}

fn widget(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec})
}

fn list_of(items: &str, list_type: &str) -> Value {
    json!({"type": "array", "maxItems": 1000, "x-kubernetes-list-type": list_type, "items": {"type": items}})
}

fn pod(name: &str, pod_level: Value, container: Value) -> Value {
    let containers = json!([{"name": "c", "image": "i", "resources": container}]);
    json!({"metadata": {"name": name}, "spec": {"resources": pod_level, "containers": containers}})
}

#[tokio::test]
async fn the_cost_of_a_rule_knows_the_longest_name() {
    let (api, admin) = server().await;
    let rule = "self.spec.all(n, self.metadata.name.matches('^[a-z]+$'))";
    let widgets = definition(&list_of("integer", "atomic"), rule);

    let refusal = must(&admin, 422, "POST", DEFINITIONS, &widgets).await;
    assert_says(&refusal, "estimated rule cost exceeds budget");

    set_preview(&api, &admin, true).await;
    create(&admin, DEFINITIONS, &widgets).await;
}

#[tokio::test]
async fn only_the_preview_accepts_includes_and_a_stored_rule_keeps_it() {
    let (api, admin) = server().await;
    let rule = "self.spec.includes(2) && 'a'.includes('a') && !'ab'.includes('a')";
    let widgets = definition(&list_of("integer", "atomic"), rule);

    let refusal = must(&admin, 422, "POST", DEFINITIONS, &widgets).await;
    assert_says(&refusal, "undeclared reference to 'includes'");

    set_preview(&api, &admin, true).await;
    define(&admin, &widgets).await;
    set_preview(&api, &admin, false).await;

    create(&admin, WIDGETS, &widget("a", json!([1, 2]))).await;
    let refusal = must(&admin, 422, "POST", WIDGETS, &widget("b", json!([1, 3]))).await;
    assert_says(&refusal, "failed rule");

    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    must(
        &admin,
        200,
        "PATCH",
        &format!("{DEFINITIONS}/widgets.example.com"),
        &labels,
    )
    .await;
}

#[tokio::test]
async fn a_set_differs_from_a_list_with_duplicates_and_sums_leave_their_operands() {
    let (api, admin) = server().await;

    let rule = "self.spec != [1, 1] && self.spec == [2, 1] && (self.spec + [2, 3] + [3]).size() == 3 \
        && [quantity('1e30')].all(q, q.add(quantity('1e30')).isGreaterThan(q))";

    define(&admin, &definition(&list_of("integer", "set"), rule)).await;
    must(&admin, 422, "POST", WIDGETS, &widget("a", json!([1, 2]))).await;

    set_preview(&api, &admin, true).await;
    create(&admin, WIDGETS, &widget("a", json!([1, 2]))).await;
}

#[tokio::test]
async fn a_new_set_of_objects_gets_a_warning() {
    let (api, admin) = server().await;
    let dry = format!("{DEFINITIONS}?dryRun=All");
    let scalars = definition(&list_of("integer", "set"), "true");

    let mut set = list_of("object", "set");
    set["items"]["x-kubernetes-map-type"] = json!("atomic");
    let objects = definition(&set, "true");
    assert!(warnings(&admin, "POST", &dry, &objects).await.is_empty());

    set_preview(&api, &admin, true).await;
    assert!(warnings(&admin, "POST", &dry, &scalars).await.is_empty());
    let texts = warnings(&admin, "POST", &dry, &objects).await;
    assert!(
        texts.len() == 1 && texts[0].contains(r#"set for items of type \"object\""#),
        "{texts:?}"
    );

    define(&admin, &objects).await;
    let path = format!("{DEFINITIONS}/widgets.example.com");
    let stored = must(&admin, 200, "GET", &path, NONE).await;
    assert!(warnings(&admin, "PUT", &path, &stored).await.is_empty());
}

#[tokio::test]
async fn the_table_of_definitions_has_scope_and_versions() {
    let (api, admin) = server().await;
    define(&admin, &definition(&list_of("integer", "set"), "true")).await;

    let table = async || {
        let reply = get_with(
            &admin,
            DEFINITIONS,
            "accept",
            "application/json;as=Table;g=meta.k8s.io;v=v1",
        )
        .await;
        let bytes = reply.into_body().collect().await.unwrap().to_bytes();
        serde_json::from_slice::<Value>(&bytes).unwrap()
    };

    let before = table().await;
    let created = &before["rows"][0]["cells"][1];
    assert_eq!(
        column(&before["columnDefinitions"], "/name"),
        json!(["Name", "Created At"])
    );

    set_preview(&api, &admin, true).await;
    let after = table().await;
    let names = json!([
        "Name",
        "Scope",
        "Versions",
        "Created At",
        "Group",
        "Kind",
        "ShortNames",
        "Established"
    ]);
    let cells = json!([
        "widgets.example.com",
        "Cluster",
        "v1(storage)",
        created,
        "example.com",
        "Widget",
        "w",
        true
    ]);
    assert_eq!(column(&after["columnDefinitions"], "/name"), names);
    assert_eq!(after["rows"][0]["cells"], cells);

    set_preview(&api, &admin, false).await;
    assert_eq!(table().await["rows"][0]["cells"], before["rows"][0]["cells"]);
}

#[tokio::test]
async fn a_definition_that_is_being_deleted_gets_no_new_object() {
    let (_api, admin) = server().await;
    let mut widgets = definition(&list_of("integer", "set"), "true");
    widgets["metadata"]["finalizers"] = json!(["example.com/hold"]);
    define(&admin, &widgets).await;

    must(
        &admin,
        200,
        "DELETE",
        &format!("{DEFINITIONS}/widgets.example.com"),
        NONE,
    )
    .await;

    for (method, path) in [
        ("POST", WIDGETS.to_owned()),
        ("APPLY", format!("{WIDGETS}/a?fieldManager=test")),
    ] {
        let refusal = must(&admin, 403, method, &path, &widget("a", json!([]))).await;
        assert_says(&refusal, "custom resource definition is terminating");
    }
}

#[tokio::test]
async fn an_object_that_outlives_its_namespace_can_be_updated() {
    let (_api, admin) = server().await;
    let namespace = "/api/v1/namespaces/gone";
    create(
        &admin,
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "gone"}}),
    )
    .await;
    create(&admin, &format!("{namespace}/configmaps"), &map("a", "1")).await;

    let mut deleted = must(&admin, 200, "DELETE", namespace, NONE).await;
    deleted["spec"] = json!({});
    must(&admin, 200, "PUT", &format!("{namespace}/finalize"), &deleted).await;
    must(&admin, 404, "GET", namespace, NONE).await;

    must(
        &admin,
        200,
        "PUT",
        &format!("{namespace}/configmaps/a"),
        &map("a", "2"),
    )
    .await;
}

#[tokio::test]
async fn an_update_that_creates_cannot_choose_the_times_of_an_object() {
    let (_api, admin) = server().await;
    let time = "2020-01-01T00:00:00Z";

    for (method, name) in [("PUT", "put"), ("APPLY", "applied")] {
        let metadata = json!({"name": name, "creationTimestamp": time, "deletionTimestamp": time});
        let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata});
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/default/leases/{name}?fieldManager=test");

        let created = must(&admin, 201, method, &path, &lease).await;
        assert_ne!(created["metadata"]["creationTimestamp"], time);
        assert!(created["metadata"]["deletionTimestamp"].is_null());
    }
}

#[tokio::test]
async fn webhooks_do_not_see_reviews() {
    let (api, admin) = server().await;
    let broken = Loopback::start(|_, _| (500, Value::Null)).await;
    let groups = ["authentication.k8s.io", "authorization.k8s.io"];

    let configuration = json!({"metadata": {"name": "all"}, "webhooks": [{
        "name": "all.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"url": format!("https://127.0.0.1:{}/", broken.port), "caBundle": broken.bundle},
        "rules": [{"apiGroups": groups, "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]}],
    }]});

    for phase in ["mutating", "validating"] {
        create(
            &admin,
            &format!("{ADMISSION}/{phase}webhookconfigurations"),
            &configuration,
        )
        .await;
    }

    let access = json!({"spec": {"user": "una", "nonResourceAttributes": {"path": "/", "verb": "get"}}});

    let reviews = [
        (
            "/apis/authentication.k8s.io/v1/tokenreviews",
            json!({"spec": {"token": "t"}}),
        ),
        ("/apis/authorization.k8s.io/v1/subjectaccessreviews", access),
    ];

    for (path, review) in &reviews {
        assert_says(
            &must(&admin, 500, "POST", path, review).await,
            "failed calling webhook",
        );
    }

    set_preview(&api, &admin, true).await;

    for (path, review) in &reviews {
        create(&admin, path, review).await;
    }
}

#[tokio::test]
async fn pod_level_resources_get_their_defaults_after_admission_and_survive_updates() {
    let (api, admin) = server_for_pods().await;

    // The container gets its resources from admission.
    let limits =
        json!([{"type": "Container", "default": {"cpu": "300m"}, "defaultRequest": {"cpu": "100m"}}]);
    let range = json!({"metadata": {"name": "defaults"}, "spec": {"limits": limits}});
    create(&admin, "/api/v1/namespaces/default/limitranges", &range).await;

    let limited = json!({"limits": {"cpu": "1"}});
    let omitted = json!({"spec": {"resources": null}});
    let early = create(&admin, PODS, &pod("early", limited.clone(), json!({}))).await;
    assert_eq!(early["spec"]["resources"]["requests"], json!({"cpu": "1"}));
    must(&admin, 422, "PATCH", &format!("{PODS}/early"), &omitted).await;

    set_preview(&api, &admin, true).await;
    let late = create(&admin, PODS, &pod("late", limited, json!({}))).await;
    assert_eq!(late["spec"]["resources"]["requests"], json!({"cpu": "100m"}));

    for path in [format!("{PODS}/late"), format!("{PODS}/late/resize")] {
        assert_eq!(
            must(&admin, 200, "PATCH", &path, &omitted).await["spec"],
            late["spec"]
        );
    }

    for (request, limit) in [("200m", "300m"), ("500m", "500m")] {
        let requested = pod(request, json!({"requests": {"cpu": request}}), json!({}));
        let created = create(&admin, PODS, &requested).await;
        assert_eq!(created["spec"]["resources"]["limits"], json!({"cpu": limit}));
    }

    let unlimited = create(
        &admin,
        PODS,
        &pod("free", json!({"requests": {"memory": "1Gi"}}), json!({})),
    )
    .await;
    assert!(unlimited["spec"]["resources"]["limits"]["memory"].is_null());
}

#[tokio::test]
async fn the_containers_decide_the_class_of_a_pod_with_empty_resources() {
    let (api, admin) = server_for_pods().await;
    let resources = |cpu: &str| json!({"limits": {"cpu": cpu, "memory": "1Gi"}, "requests": {"cpu": cpu}});

    let before = create(&admin, PODS, &pod("before", json!({}), resources("1"))).await;
    assert_eq!(before["status"]["qosClass"], "BestEffort");

    set_preview(&api, &admin, true).await;
    let mut after = create(&admin, PODS, &pod("after", json!({}), resources("1"))).await;
    assert_eq!(after["status"]["qosClass"], "Guaranteed");

    after["spec"]["containers"][0]["resources"] = resources("2");
    must(&admin, 200, "PUT", &format!("{PODS}/after/resize"), &after).await;
}

#[tokio::test]
async fn a_status_keeps_the_claims_that_it_omits() {
    let (api, admin) = server_for_pods().await;
    let mut claiming = pod("a", Value::Null, json!({}));
    claiming["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimTemplateName": "t"}]);
    create(&admin, PODS, &claiming).await;

    let claims = json!([{"name": "gpu", "resourceClaimName": "a-gpu"}]);

    let write = async |claims: &Value| {
        let patch = json!({"status": {"resourceClaimStatuses": claims}});
        let written = must(&admin, 200, "PATCH", &format!("{PODS}/a/status"), &patch).await;
        written["status"]["resourceClaimStatuses"].clone()
    };

    assert_eq!(write(&claims).await, claims);
    assert!(write(NONE).await.is_null());

    set_preview(&api, &admin, true).await;
    assert_eq!(write(&claims).await, claims);
    assert_eq!(write(NONE).await, claims);
    assert!(write(&json!([])).await.is_null());
}

#[tokio::test]
async fn the_user_in_a_status_can_have_every_id_of_linux() {
    let (api, admin) = server_for_pods().await;
    create(&admin, PODS, &pod("a", Value::Null, json!({}))).await;

    let code = async |uid: u64| {
        let statuses = json!([{"name": "c", "user": {"linux": {"uid": uid, "gid": 0}}}]);
        let patch = json!({"status": {"containerStatuses": statuses}});
        send(&admin, "PATCH", &format!("{PODS}/a/status"), &patch).await.0
    };

    assert_eq!(code(1 << 31).await, 422);

    set_preview(&api, &admin, true).await;
    assert_eq!(code(u32::MAX.into()).await, 200);
    assert_eq!(code(1 << 32).await, 422);
}

#[tokio::test]
async fn an_image_volume_of_a_new_template_needs_a_reference() {
    let (api, admin) = server().await;
    let templates = "/api/v1/namespaces/default/podtemplates";

    let template = |name: &str| {
        let spec =
            json!({"containers": [{"name": "c", "image": "i"}], "volumes": [{"name": "v", "image": {}}]});
        json!({"metadata": {"name": name}, "template": {"spec": spec}})
    };

    create(&admin, templates, &template("old")).await;

    set_preview(&api, &admin, true).await;
    let refusal = must(&admin, 422, "POST", templates, &template("new")).await;
    assert_says(
        &refusal,
        "template.spec.volumes[0].image.reference: Required value",
    );

    let change = json!({"template": {"spec": {"hostname": "h"}}});
    must(&admin, 200, "PATCH", &format!("{templates}/old"), &change).await;
}

#[tokio::test]
async fn the_baseline_of_1_37_allows_two_more_kernel_parameters() {
    let (api, admin) = server_for_pods().await;

    let enforce = async |version: &str| {
        let labels = json!({
            "pod-security.kubernetes.io/enforce": "baseline", "pod-security.kubernetes.io/enforce-version": version,
        });

        must(
            &admin,
            200,
            "PATCH",
            "/api/v1/namespaces/default",
            &json!({"metadata": {"labels": labels}}),
        )
        .await;
    };

    let mut tuned = pod("a", Value::Null, json!({}));

    tuned["spec"]["securityContext"] = json!({"sysctls": [
        {"name": "net.ipv4.tcp_slow_start_after_idle", "value": "0"}, {"name": "net.ipv4.tcp_notsent_lowat", "value": "1"},
    ]});

    enforce("latest").await;
    assert_says(
        &must(&admin, 403, "POST", PODS, &tuned).await,
        "forbidden sysctls",
    );

    set_preview(&api, &admin, true).await;
    enforce("v1.36").await;
    assert_says(
        &must(&admin, 403, "POST", PODS, &tuned).await,
        "forbidden sysctls",
    );

    enforce("latest").await;
    create(&admin, PODS, &tuned).await;
}

#[tokio::test]
async fn slices_are_selected_by_their_pool() {
    let (api, admin) = server().await;
    let slices = "/apis/resource.k8s.io/v1/resourceslices";

    for (name, node, pool) in [
        ("a", "east", "gpus"),
        ("b", "east", "cards"),
        ("c", "west", "gpus"),
    ] {
        let spec = json!({"driver": "example.com", "nodeName": node, "pool": {"name": pool, "resourceSliceCount": 1}});
        create(&admin, slices, &json!({"metadata": {"name": name}, "spec": spec})).await;
    }

    must(
        &admin,
        400,
        "GET",
        &format!("{slices}?fieldSelector=spec.pool.name%3Dgpus"),
        NONE,
    )
    .await;
    set_preview(&api, &admin, true).await;

    for (selector, names) in [
        ("spec.pool.name%3Dgpus", json!(["a", "c"])),
        ("spec.pool.name!%3Dgpus", json!(["b"])),
        ("spec.pool.name%3Dgpus,spec.nodeName%3Dwest", json!(["c"])),
    ] {
        let list = must(
            &admin,
            200,
            "GET",
            &format!("{slices}?fieldSelector={selector}"),
            NONE,
        )
        .await;
        assert_eq!(column(&list["items"], "/metadata/name"), names, "{selector}");
    }
}

#[tokio::test]
async fn a_watch_that_replaces_a_list_is_compressed_without_delaying_events() {
    let (api, admin) = server().await;
    let large = create(&admin, MAPS, &map("large", &"x".repeat(100_000))).await;
    let watch = format!("{MAPS}?watch=true&allowWatchBookmarks=true");
    let streamed = format!("{watch}&sendInitialEvents=true&resourceVersionMatch=NotOlderThan");
    let resumed = format!("{watch}&resourceVersion={}", super::revision(&large));

    let is_compressed = async |path: &str, accepted: &str| {
        let reply = get_with(&admin, path, "accept-encoding", accepted).await;
        reply.headers().contains_key("content-encoding")
    };

    assert!(!is_compressed(&streamed, "gzip").await);
    set_preview(&api, &admin, true).await;
    assert!(!is_compressed(&streamed, "identity").await);
    assert!(!is_compressed(&resumed, "gzip").await);

    let reply = get_with(&admin, &streamed, "accept-encoding", "gzip").await;
    assert_eq!(reply.headers()["content-encoding"], "gzip");
    let mut body = reply.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    let mut sent_bytes = 0;

    let mut read_until = async |text: &str| {
        while !String::from_utf8_lossy(decoder.get_ref()).contains(text) {
            let piece = body.frame().await.unwrap().unwrap().into_data().unwrap();
            sent_bytes += piece.len();
            decoder.write_all(&piece).unwrap();
            decoder.flush().unwrap();
        }
    };

    read_until("k8s.io/initial-events-end").await;
    create(&admin, MAPS, &map("small", "1")).await;
    read_until("\"small\"").await;
    assert!(sent_bytes < 10_000, "{sent_bytes}");

    // The end of the stream has the checksum of all events.
    api.stop();
    decoder
        .write_all(&body.collect().await.unwrap().to_bytes())
        .unwrap();
    assert!(decoder.finish().unwrap().len() > 100_000);
}
