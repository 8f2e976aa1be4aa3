//! Conversion webhooks on loopback over TLS: which versions clients see, how often the webhook is asked, and what a broken
//! one cannot stop.

use crate::loopback::{Loopback, client, must, send};
use apiserver::LoopbackClient;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tower::ServiceExt as _;

const DEFINITION: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/letters.example.com";
const V1: &str = "/apis/example.com/v1/namespaces/default/letters";
const V2: &str = "/apis/example.com/v2/namespaces/default/letters";

/// Converts `spec.text` "a b" of v1 to `spec.words` ["a", "b"] of v2, and back. The path `/fail` refuses. Like a webhook of
/// controller-runtime, it also refuses an object that already has the version.
fn convert(parts: &http::request::Parts, review: &Value) -> (u16, Value) {
    let request = &review["request"];
    let wanted = request["desiredAPIVersion"].as_str().expect("a version");

    let objects = request["objects"]
        .as_array()
        .expect("objects")
        .iter()
        .map(|object| {
            let mut object = object.clone();

            // Server-side apply also converts objects of which only some fields are left.
            if let Some(spec) = object["spec"].as_object_mut() {
                convert_spec(spec);
            }

            object["apiVersion"] = json!(wanted);
            object
        });

    let is_needless = request["objects"]
        .as_array()
        .into_iter()
        .flatten()
        .any(|one| one["apiVersion"] == wanted);

    let result = match parts.uri.path() {
        _ if is_needless => json!({"status": "Failure", "message": "the versions are the same"}),
        "/fail" => json!({"status": "Failure", "message": "out of ink"}),
        _ => json!({"status": "Success"}),
    };

    let objects: Vec<Value> = objects.collect();
    let response = json!({"uid": request["uid"], "convertedObjects": objects, "result": result});

    (
        200,
        json!({"kind": review["kind"], "apiVersion": review["apiVersion"], "response": response}),
    )
}

fn convert_spec(spec: &mut json_tree::Map) {
    if let Some(words) = spec.remove("words") {
        let words: Vec<&str> = words
            .as_array()
            .expect("words")
            .iter()
            .filter_map(Value::as_str)
            .collect();

        spec.insert("text".to_owned(), json!(words.join(" ")));
    } else if let Some(text) = spec.remove("text") {
        let words: Vec<&str> = text.as_str().expect("a text").split(' ').collect();
        spec.insert("words".to_owned(), json!(words));
    }
}

async fn define(client: &LoopbackClient, hook: &Loopback) {
    let version = |name: &str, storage: bool, spec: Value, selectable: &str| {
        json!({"name": name, "served": true, "storage": storage,
            "selectableFields": [{"jsonPath": selectable}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": {"type": "object", "properties": spec}}}}})
    };

    let text = json!({"text": {"type": "string"}, "size": {"type": "integer"}});
    let words = json!({"words": {"type": "array", "items": {"type": "string"}}, "size": {"type": "integer"}});

    let definition = json!({"metadata": {"name": "letters.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"plural": "letters", "kind": "Letter"},
        "versions": [version("v1", true, text, ".spec.text"), version("v2", false, words, ".spec.size")],
        "conversion": conversion(hook, "words")}});

    let definitions = DEFINITION.rsplit_once('/').expect("a path").0;
    must(client, 201, "POST", definitions, &definition).await;
    until(client, V2, 200).await;
}

fn conversion(hook: &Loopback, path: &str) -> Value {
    let url = format!("https://127.0.0.1:{}/{path}", hook.port);

    json!({"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"],
        "clientConfig": {"url": url, "caBundle": hook.bundle}}})
}

/// Waits until a GET has a status code.
async fn until(client: &LoopbackClient, path: &str, code: u16) -> Value {
    loop {
        let (got, answer) = send(client, "GET", path, &Value::Null).await;

        if got == code {
            return answer;
        }

        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

fn letter(version: &str, name: &str, spec: &Value) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Letter", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn objects_are_read_and_written_in_every_version() {
    let client = client().await;
    let hook = Loopback::start(convert).await;
    define(&client, &hook).await;
    let words = |words: &[&str]| json!({"words": words});

    let made = must(
        &client,
        201,
        "POST",
        V2,
        &letter("v2", "a", &words(&["good", "day"])),
    )
    .await;

    assert_eq!(made["spec"], words(&["good", "day"]));
    let a1 = format!("{V1}/a");
    let a2 = format!("{V2}/a");

    assert_eq!(
        must(&client, 200, "GET", &a1, &Value::Null).await["spec"],
        json!({"text": "good day"})
    );

    must(
        &client,
        201,
        "POST",
        V1,
        &letter("v1", "b", &json!({"text": "so long"})),
    )
    .await;

    let list = must(&client, 200, "GET", V2, &Value::Null).await;

    let specs: Vec<&Value> = list["items"]
        .as_array()
        .expect("items")
        .iter()
        .map(|item| &item["spec"])
        .collect();

    assert_eq!(specs, [&words(&["good", "day"]), &words(&["so", "long"])]);

    let patched = must(
        &client,
        200,
        "PATCH",
        &a2,
        &json!({"spec": {"words": ["very", "good"]}}),
    )
    .await;

    assert_eq!(patched["metadata"]["generation"], 2);
    let mut wanted = must(&client, 200, "GET", &a2, &Value::Null).await;
    wanted["spec"]["words"] = json!(["bad"]);
    must(&client, 200, "PUT", &a2, &wanted).await;

    assert_eq!(
        must(&client, 200, "GET", &a1, &Value::Null).await["spec"],
        json!({"text": "bad"})
    );

    // Each manager keeps its fields, whichever version it uses.
    let config = |version, spec: Value| letter(version, "c", &spec);
    let apply = |path: &str, manager: &str| format!("{path}/c?fieldManager={manager}");

    must(
        &client,
        201,
        "APPLY",
        &apply(V1, "one"),
        &config("v1", json!({"text": "a b"})),
    )
    .await;

    let two = must(
        &client,
        200,
        "APPLY",
        &apply(V2, "two"),
        &config("v2", json!({"size": 2})),
    )
    .await;

    assert_eq!(two["spec"], json!({"words": ["a", "b"], "size": 2}));

    let refused = must(
        &client,
        409,
        "APPLY",
        &apply(V1, "two"),
        &config("v1", json!({"text": "c"})),
    )
    .await;

    assert!(
        refused["message"]
            .as_str()
            .is_some_and(|text| text.contains("conflict with \"one\"")),
        "{refused}"
    );

    let one = must(&client, 200, "APPLY", &apply(V2, "one"), &config("v2", json!({}))).await;

    assert_eq!(
        one["spec"],
        json!({"size": 2}),
        "the fields that a manager no longer applies are removed"
    );

    must(&client, 200, "DELETE", &a2, &Value::Null).await;

    assert_eq!(
        hook.connections.load(Ordering::Relaxed),
        1,
        "connections are reused"
    );
}

#[tokio::test]
async fn lists_are_converted_in_batches_and_only_once() {
    let client = client().await;
    let hook = Loopback::start(convert).await;
    define(&client, &hook).await;

    for index in 0..20 {
        let spec = json!({"text": format!("{index} x"), "size": index});

        must(
            &client,
            201,
            "POST",
            V1,
            &letter("v1", &format!("n{index}"), &spec),
        )
        .await;
    }

    assert_eq!(hook.count(), 0, "the storage version needs no webhook");

    for _ in 0..2 {
        let list = must(&client, 200, "GET", V2, &Value::Null).await;
        assert_eq!(list["items"].as_array().expect("items").len(), 20);
        assert_eq!(hook.count(), 1);
    }

    // Each version has its own selectable fields.
    let selected = must(
        &client,
        200,
        "GET",
        &format!("{V2}?fieldSelector=spec.size%3D7"),
        &Value::Null,
    )
    .await;

    assert_eq!(
        selected["items"][0]["spec"],
        json!({"words": ["7", "x"], "size": 7})
    );

    let selected = must(
        &client,
        200,
        "GET",
        &format!("{V1}?fieldSelector=spec.text%3D7%20x"),
        &Value::Null,
    )
    .await;

    assert_eq!(selected["items"][0]["metadata"]["name"], "n7");

    must(
        &client,
        400,
        "GET",
        &format!("{V2}?fieldSelector=spec.text%3Da"),
        &Value::Null,
    )
    .await;

    assert_eq!(hook.count(), 1);
}

#[tokio::test]
async fn watches_show_their_version() {
    let client = client().await;
    let hook = Loopback::start(convert).await;
    define(&client, &hook).await;

    must(
        &client,
        201,
        "POST",
        V1,
        &letter("v1", "a", &json!({"text": "a b"})),
    )
    .await;

    let watch = format!(
        "{V2}?watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    );

    let request = Request::get(watch).body(Body::empty()).expect("a request");

    let mut events = client
        .clone()
        .oneshot(request)
        .await
        .expect("never fails")
        .into_body();

    let mut next = async || -> Value {
        let frame = events
            .frame()
            .await
            .expect("an event")
            .expect("no error")
            .into_data()
            .expect("data");

        serde_json::from_slice(&frame).expect("JSON")
    };

    assert_eq!(next().await["object"]["spec"], json!({"words": ["a", "b"]}));
    assert_eq!(next().await["type"], "BOOKMARK");

    must(
        &client,
        200,
        "PATCH",
        &format!("{V1}/a"),
        &json!({"spec": {"text": "c"}}),
    )
    .await;

    let event = next().await;

    assert_eq!(
        (&event["type"], &event["object"]["spec"]),
        (&json!("MODIFIED"), &json!({"words": ["c"]}))
    );

    must(&client, 200, "DELETE", &format!("{V1}/a"), &Value::Null).await;
    let event = next().await;

    assert_eq!(
        (&event["type"], &event["object"]["spec"]),
        (&json!("DELETED"), &json!({"words": ["c"]}))
    );
}

#[tokio::test]
async fn a_broken_webhook_blocks_neither_the_storage_version_nor_the_deletion_of_the_definition() {
    let client = client().await;
    let hook = Loopback::start(convert).await;
    define(&client, &hook).await;

    must(
        &client,
        201,
        "POST",
        V2,
        &letter("v2", "a", &json!({"words": ["a"]})),
    )
    .await;

    must(
        &client,
        200,
        "PATCH",
        DEFINITION,
        &json!({"spec": {"conversion": conversion(&hook, "fail")}}),
    )
    .await;

    let a2 = format!("{V2}/a");
    let refused = until(&client, &a2, 500).await;
    let text = "conversion webhook for example.com/v1, Kind=Letter failed: out of ink";
    assert_eq!(refused["message"], text);

    // Informers list again after a while; a page, as kubectl reads it, shows the error at once.
    let later = must(&client, 429, "GET", V2, &Value::Null).await;

    assert_eq!(
        (&later["message"], &later["details"]["retryAfterSeconds"]),
        (&json!(text), &json!(1))
    );

    must(
        &client,
        429,
        "GET",
        &format!("{V2}?limit=5&labelSelector=!a"),
        &Value::Null,
    )
    .await;

    assert_eq!(
        must(&client, 500, "GET", &format!("{V2}?limit=5"), &Value::Null).await["message"],
        text
    );

    assert_eq!(
        must(&client, 200, "GET", &format!("{V1}/a"), &Value::Null).await["spec"]["text"],
        "a"
    );

    // v2 becomes the storage version, so that the object is in the other one.
    let versions = must(&client, 200, "GET", DEFINITION, &Value::Null).await["spec"]["versions"].clone();
    let mut versions = versions.as_array().expect("versions").clone();

    for version in &mut versions {
        version["storage"] = json!(version["name"] == "v2");
    }

    must(
        &client,
        200,
        "PATCH",
        DEFINITION,
        &json!({"spec": {"versions": versions}}),
    )
    .await;

    until(&client, &format!("{V2}?limit=1"), 500).await;
    must(&client, 200, "DELETE", DEFINITION, &Value::Null).await;
    until(&client, DEFINITION, 404).await;
}

#[tokio::test]
async fn a_policy_gets_its_parameters_in_its_version_and_converts_each_once() {
    let client = client().await;
    let hook = Loopback::start(convert).await;
    define(&client, &hook).await;

    must(
        &client,
        201,
        "POST",
        V1,
        &letter("v1", "names", &json!({"text": "a b"})),
    )
    .await;

    let base = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});

    let spec = json!({"paramKind": {"apiVersion": "example.com/v2", "kind": "Letter"}, "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.metadata.name in params.spec.words"}]});

    must(
        &client,
        201,
        "POST",
        &format!("{base}ies"),
        &json!({"metadata": {"name": "p"}, "spec": spec}),
    )
    .await;

    let spec = json!({"policyName": "p", "validationActions": ["Deny"], "paramRef": {"name": "names", "parameterNotFoundAction": "Deny"}});

    must(
        &client,
        201,
        "POST",
        &format!("{base}ybindings"),
        &json!({"metadata": {"name": "p"}, "spec": spec}),
    )
    .await;

    let create = async |name: &str| {
        send(
            &client,
            "POST",
            "/api/v1/namespaces/default/configmaps",
            &json!({"metadata": {"name": name}}),
        )
        .await
        .0
    };

    assert_eq!(create("a").await, 201);
    let calls = hook.count();
    assert_eq!((create("c").await, hook.count()), (422, calls));

    must(
        &client,
        200,
        "PATCH",
        &format!("{V1}/names"),
        &json!({"spec": {"text": "c"}}),
    )
    .await;

    assert_eq!((create("c").await, create("b").await), (201, 422));
}
