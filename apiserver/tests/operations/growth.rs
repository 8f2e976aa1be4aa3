//! Small requests that would grow are refused with their limit, large ordinary ones work, and objects that an earlier release
//! stored too deeply do not get in the way.

use super::loopback::{must, send};
use super::{MAPS, NONE, assert_says, column, limited, map, server, until};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use http_body_util::{BodyExt as _, Full};
use json_tree::{Value, json};
use mvcc::{Key, Transaction, WriteOperation};
use raft_store::{Env, Store, StoreOptions};
use tower::ServiceExt as _;

const REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const BINDINGS: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
const REVISIONS: &str = "/apis/apps/v1/namespaces/default/controllerrevisions";
const THINGS: &str = "/apis/example.com/v1/things";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";

/// Sends a text with the media types of request and answer. Returns the code and the text of the answer.
async fn raw(
    client: &LoopbackClient,
    method: &str,
    path: &str,
    media: [&str; 2],
    body: String,
) -> (u16, String) {
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("content-type", media[0])
        .header("accept", media[1]);

    let Ok(reply) = client
        .clone()
        .oneshot(
            request
                .body(Full::new(bytes::Bytes::from(body)))
                .expect("a request"),
        )
        .await;

    let code = reply.status().as_u16();

    (
        code,
        String::from_utf8_lossy(&reply.into_body().collect().await.expect("a body").to_bytes()).into_owned(),
    )
}

async fn refused(client: &LoopbackClient, request: [&str; 3], body: String, code: u16, why: &str) {
    let [method, path, media] = request;
    let (got, answer) = raw(client, method, path, [media, JSON], body).await;
    assert!(got == code && answer.contains(why), "{got} {answer:.500}");
}

fn nested(levels: usize) -> String {
    format!("{}{{}}{}", r#"{"f:a":"#.repeat(levels), "}".repeat(levels))
}

fn deep_managers(levels: usize) -> String {
    format!(
        r#"[{{"manager":"m","operation":"Apply","apiVersion":"v1","fieldsType":"FieldsV1","fieldsV1":{}}}]"#,
        nested(levels)
    )
}

fn definition(spec: Value) -> Value {
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});

    json!({"metadata": {"name": "things.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }})
}

#[tokio::test]
async fn aliases_and_repeated_keys_are_limited() {
    let (_, admin) = server().await;
    let long = format!("a: &a {}\nb: [{}]", "x".repeat(50_000), "*a,".repeat(50_000));

    refused(
        &admin,
        ["POST", REVIEWS, YAML],
        long,
        400,
        "its aliases add more than 3145728 bytes",
    )
    .await;

    let level = |number: usize| {
        format!(
            "a{}: &a{0} {}*a{number} {}\n",
            number + 1,
            "{a: ".repeat(100),
            "}".repeat(100)
        )
    };

    let deep = format!("a0: &a0 x\n{}", (0..40).map(level).collect::<String>());

    refused(
        &admin,
        ["POST", REVIEWS, YAML],
        deep,
        400,
        "exceeded max depth of 127",
    )
    .await;

    let many = format!(r#"{{"a":[{}0]}}"#, r#"{"":0},"#.repeat(100_000));

    refused(
        &admin,
        ["POST", REVIEWS, JSON],
        many,
        400,
        "more than 1000000 values",
    )
    .await;

    let repeated = format!(
        r#"{{"data":{{"{0}":{{{1}"a":1}}}}}}"#,
        "x".repeat(50_000),
        r#""a":1,"#.repeat(50_000)
    );

    let (_, found) = schema::decode::json(repeated.as_bytes()).expect("JSON");

    assert!(
        matches!(&found[..], [path] if path.len() <= 1024 && path.ends_with("xxx.a")),
        "{found:.200?}"
    );
}

#[tokio::test]
async fn a_name_fits_into_the_path_of_a_request() {
    let (_, admin) = server().await;

    let binding = |bytes| {
        json!({"metadata": {"name": "x".repeat(bytes)}, "roleRef": {"kind": "ClusterRole", "name": "view"}})
            .to_string()
    };

    refused(
        &admin,
        ["POST", BINDINGS, JSON],
        binding(4097),
        422,
        "may not be more than 4096 bytes",
    )
    .await;

    assert_eq!(
        raw(&admin, "POST", BINDINGS, [JSON; 2], binding(4096)).await.0,
        201
    );

    let path = format!("{BINDINGS}/{}", "x".repeat(4096));

    assert_eq!(
        raw(&admin, "DELETE", &path, [JSON; 2], String::new()).await.0,
        200
    );
}

#[tokio::test]
async fn patches_and_errors_are_limited() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("one", "a")).await;
    let one = format!("{MAPS}/one");
    let request = ["PATCH", one.as_str(), "application/json-patch+json"];

    let repeat = |first: Value, step: &[Value], count| {
        let steps = step.iter().cycle().take(count).cloned();

        std::iter::once(json!({"op": "add", "path": "/x", "value": first}))
            .chain(steps)
            .collect::<Value>()
            .to_string()
    };

    let copies = repeat(
        json!(["x".repeat(1000)]),
        &[json!({"op": "copy", "from": "/x", "path": "/x/-"})],
        30,
    );

    refused(
        &admin,
        request,
        copies,
        422,
        "the copy operations of the patch add more than 3145728 bytes",
    )
    .await;

    let wrap = [
        json!({"op": "add", "path": "/y", "value": []}),
        json!({"op": "move", "from": "/x", "path": "/y/-"}),
        json!({"op": "move", "from": "/y", "path": "/x"}),
    ];

    refused(
        &admin,
        request,
        repeat(json!([]), &wrap, 9000),
        422,
        "more than 127 levels",
    )
    .await;

    let pod = |count| json!({"metadata": {"name": "a"}, "spec": {"containers": vec![json!({}); count], "serviceAccountName": "a"}});
    let templates = "/api/v1/namespaces/default/podtemplates";
    let template = |count| json!({"metadata": {"name": "a"}, "template": pod(count)});
    let invalid = must(&admin, 422, "POST", templates, &template(8000)).await;
    assert_eq!(invalid["details"]["causes"].as_array().map(Vec::len), Some(1000));

    assert_says(
        &must(&admin, 400, "POST", templates, &template(100_000)).await,
        "the fields that are not set would add",
    );
}

#[tokio::test]
async fn what_a_definition_compiles_and_adds_is_limited() {
    let (_, admin) = server().await;
    let rule = format!("[1]{}.size() > 0", ".map(a, {a: a})".repeat(28));
    let doubling = definition(json!({"type": "object", "x-kubernetes-validations": [{"rule": rule}]}));

    assert_says(
        &must(&admin, 422, "POST", DEFINITIONS, &doubling).await,
        "the types of the expression are too large",
    );

    let pattern = |number| {
        (
            format!("p{number}"),
            json!({"type": "string", "pattern": format!("{}{number}", "a{999}".repeat(100))}),
        )
    };

    let patterns =
        definition(json!({"type": "object", "properties": (0..100).map(pattern).collect::<Value>()}));

    assert_says(
        &must(&admin, 422, "POST", DEFINITIONS, &patterns).await,
        "together need more than 64 MiB",
    );

    let list = |text: Value| {
        definition(json!({"type": "array", "items": {"type": "object", "properties": {"a": text}}}))
    };

    must(&admin, 201, "POST", DEFINITIONS, &list(json!({"type": "string"}))).await;
    let thing = |name| json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": vec![json!({}); 1000]});
    until(async || send(&admin, "POST", THINGS, &thing("before")).await.0 == 201).await;
    let with_default = list(json!({"type": "string", "default": "x".repeat(100_000)}));

    must(
        &admin,
        200,
        "PATCH",
        &format!("{DEFINITIONS}/things.example.com"),
        &with_default,
    )
    .await;

    assert_says(
        &must(&admin, 413, "POST", THINGS, &thing("after")).await,
        "the defaults of the definition would add",
    );

    let stored = must(&admin, 200, "GET", THINGS, NONE).await;

    assert_eq!(
        stored["items"][0]["spec"],
        thing("before")["spec"],
        "it is served without the defaults"
    );

    must(&admin, 200, "DELETE", &format!("{THINGS}/before"), NONE).await;
}

#[tokio::test]
async fn large_ordinary_objects_are_accepted() {
    let (_, admin) = server().await;

    must(
        &admin,
        201,
        "POST",
        MAPS,
        &map("text", &"a line of text\n".repeat((1 << 20) / 15)),
    )
    .await;

    let keys: Value = (0..50_000)
        .map(|number| (format!("key{number}"), json!("value")))
        .collect();

    must(
        &admin,
        201,
        "POST",
        MAPS,
        &json!({"metadata": {"name": "keys"}, "data": keys}),
    )
    .await;

    let anchors = format!(
        "metadata: {{name: anchors, labels: &l {{a: b}}, annotations: {{<<: *l}}}}\ndata: {{a: &a {}, b: *a}}",
        "x".repeat(500_000)
    );

    assert_eq!(raw(&admin, "POST", MAPS, [YAML, JSON], anchors).await.0, 201);

    // As many schemas as fit into upstream's 1.5 MiB when they have no descriptions.
    let fields: Value = (0..50)
        .map(|number| (format!("fieldName{number}"), json!({"type": "string"})))
        .collect();

    let groups: Value = (0..900)
        .map(|number| {
            (
                format!("g{number}"),
                json!({"type": "object", "properties": fields}),
            )
        })
        .collect();

    let large = definition(json!({"type": "object", "properties": groups}));
    assert!(large.to_string().len() > 1_400_000);
    must(&admin, 201, "POST", &format!("{DEFINITIONS}?dryRun=All"), &large).await;
}

#[tokio::test]
async fn the_deepest_object_that_is_accepted_can_be_read_in_every_form() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("one", "a")).await;
    let one = format!("{MAPS}/one");
    let patch = |levels| format!(r#"{{"metadata":{{"managedFields":{}}}}}"#, deep_managers(levels));
    let request = ["PATCH", one.as_str(), "application/merge-patch+json"];
    refused(&admin, request, patch(200), 400, "exceeded max depth").await;
    refused(&admin, request, patch(119), 413, "more than 123 levels").await;
    refused(&admin, request, patch(118), 200, &nested(118)).await;
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1";

    for (query, accept) in [
        ("?pretty=true", JSON),
        ("?includeObject=Object", table),
        ("?watch&timeoutSeconds=1", table),
    ] {
        let (code, answer) = raw(
            &admin,
            "GET",
            &format!("{MAPS}{query}"),
            [JSON, accept],
            String::new(),
        )
        .await;

        assert!(
            code == 200 && serde_json::from_str::<Value>(&answer).is_ok(),
            "{query}: {code} {answer:.200}"
        );
    }
}

/// The store of a new server, its administrator, and a user whose binding `list` lets it list ConfigMaps.
async fn with_guest() -> (Store, LoopbackClient, LoopbackClient) {
    let store = Store::open(StoreOptions::in_memory(), Env::system())
        .await
        .expect("a memory store opens");

    let api = ApiServer::new(
        ApiServerConfig::new(ServiceAccountSigner::generate()),
        store.clone(),
    );

    api.bootstrap().await;
    let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    let guest = limited(&api, &admin, &["list"]).await;
    (store, admin, guest)
}

/// Replaces a text in the stored bytes of an object, as no request can.
async fn store_with(store: &Store, resource: &str, name: &str, old: &str, new: &str) {
    let entry = store
        .view()
        .get(&Key::new(resource, "default", name))
        .expect("the object exists");

    let mut object = entry.object.clone();
    let text = String::from_utf8_lossy(&object.bytes.read()).into_owned();

    if text.find(old).expect("the text is there") < object.metadata.end as usize {
        object.metadata.end += u32::try_from(new.len() - old.len()).expect("a short text");
    }

    object.bytes = text.replacen(old, new, 1).into();

    let put = Transaction {
        preconditions: Vec::new(),
        operations: vec![WriteOperation::Put(object)],
        fence: None,
        origin: None,
    };

    store.propose(put).await.expect("the store takes any bytes");
}

#[tokio::test]
async fn objects_that_an_earlier_release_stored_too_deeply_are_listed_named_and_deleted() {
    let (store, admin, guest) = with_guest().await;
    let managers = format!(r#""managedFields":{},"other":"#, deep_managers(200));

    store_with(
        &store,
        "rolebindings.rbac.authorization.k8s.io",
        "list",
        r#""managedFields":"#,
        &managers,
    )
    .await;

    for name in ["deep", "plain"] {
        let metadata = json!({"name": name, "finalizers": ["example.com/keep"]});

        must(
            &admin,
            201,
            "POST",
            REVISIONS,
            &json!({"metadata": metadata, "revision": 1, "data": {"a": "here"}}),
        )
        .await;
    }

    store_with(
        &store,
        "controllerrevisions.apps",
        "deep",
        r#""here""#,
        &nested(900),
    )
    .await;

    let report = must(&admin, 200, "GET", "/kontiki/v1/unreadable", NONE).await;

    assert_eq!(
        (&report["count"], column(&report["items"], "/name")),
        (&json!(2), json!(["deep", "list"]))
    );

    let marks = "/metadata/annotations/kontiki.local~1truncated";
    let listed = must(&admin, 200, "GET", REVISIONS, NONE).await;

    assert_eq!(
        column(&listed["items"], marks),
        json!(["maps and lists below level 123 are left out", null])
    );

    for accept in [
        YAML,
        "application/json;as=Table;g=meta.k8s.io;v=v1",
        "application/vnd.kubernetes.protobuf",
    ] {
        let (code, answer) = raw(&admin, "GET", REVISIONS, [JSON, accept], String::new()).await;

        assert!(
            code == 200 && answer.contains("plain") && answer.contains("deep"),
            "{accept}: {code} {answer:.200}"
        );
    }

    let deep = format!("{REVISIONS}/deep");

    assert!(
        raw(&admin, "GET", &deep, [JSON; 2], String::new())
            .await
            .1
            .contains(&nested(900)),
        "the owner can save it whole"
    );

    let labelled = must(
        &admin,
        422,
        "PATCH",
        &deep,
        &json!({"metadata": {"labels": {"a": "b"}}}),
    )
    .await;

    assert_says(&labelled, "this update would drop the deeper ones");
    must(&admin, 200, "DELETE", &deep, NONE).await;

    must(
        &admin,
        200,
        "PATCH",
        &deep,
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    must(&admin, 404, "GET", &deep, NONE).await;

    must(&guest, 200, "GET", MAPS, NONE).await;
    must(&admin, 200, "DELETE", &format!("{BINDINGS}/list"), NONE).await;
    must(&guest, 403, "GET", MAPS, NONE).await;

    assert_eq!(
        must(&admin, 200, "GET", "/kontiki/v1/unreadable", NONE).await["count"],
        0
    );
}

#[tokio::test]
async fn a_binding_that_cannot_be_decoded_grants_nothing_and_can_be_deleted() {
    let (store, admin, guest) = with_guest().await;

    store_with(
        &store,
        "rolebindings.rbac.authorization.k8s.io",
        "list",
        r#""roleRef":{"#,
        r#""roleRef":{?"#,
    )
    .await;

    must(&guest, 403, "GET", MAPS, NONE).await;
    must(&admin, 200, "DELETE", &format!("{BINDINGS}/list"), NONE).await;
    assert_eq!(must(&admin, 200, "GET", BINDINGS, NONE).await["items"], json!([]));
}
