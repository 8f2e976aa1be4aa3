//! Definitions and their objects, as a client sees them while the server runs.

use crate::{ApiServer, ApiServerConfig};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::json;
use raft_store::{Env, Store, StoreOptions};
use schema::Tree;
use std::time::Duration;
use tower::ServiceExt as _;

const DEFINITIONS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const WIDGETS: &str = "/apis/example.com/v1/namespaces/default/widgets";

struct Server(ApiServer);

impl Server {
    async fn start() -> Self {
        let store = Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a memory store opens");

        let server = ApiServer::new(ApiServerConfig::new(ServiceAccountSigner::generate()), store);
        server.bootstrap().await;
        Self(server)
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: Tree) -> (u16, Tree) {
        let body = if body.is_null() {
            Body::empty()
        } else {
            Body::from(body.to_string())
        };

        let mut request = Request::builder().method(method).uri(path);

        for (name, value) in headers {
            request = request.header(*name, *value);
        }

        let client = self
            .0
            .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

        let reply = client
            .oneshot(request.body(body).expect("a request"))
            .await
            .expect("never fails");

        let code = reply.status().as_u16();

        let bytes = reply
            .into_body()
            .collect()
            .await
            .expect("a whole body")
            .to_bytes();

        (
            code,
            serde_json::from_slice(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes).into()),
        )
    }

    async fn ask(&self, method: &str, path: &str, body: Tree) -> (u16, Tree) {
        self.send(method, path, &[("content-type", "application/json")], body)
            .await
    }

    async fn patch(&self, path: &str, body: Tree) -> (u16, Tree) {
        self.send(
            "PATCH",
            path,
            &[("content-type", "application/merge-patch+json")],
            body,
        )
        .await
    }

    /// Waits until a definition has a condition.
    async fn condition(&self, name: &str, ty: &str, status: &str) -> Tree {
        loop {
            let (_, definition) = self
                .ask("GET", &format!("{DEFINITIONS}/{name}"), Tree::Null)
                .await;

            let conditions = definition["status"]["conditions"]
                .as_array()
                .cloned()
                .unwrap_or_default();

            if conditions
                .iter()
                .any(|one| one["type"] == ty && one["status"] == status)
            {
                return definition;
            }

            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }

    async fn define(&self, definition: Tree) {
        let name = definition["metadata"]["name"]
            .as_str()
            .expect("a name")
            .to_owned();

        let (code, created) = self.ask("POST", DEFINITIONS, definition).await;
        assert_eq!(code, 201, "{created}");
        self.condition(&name, "Established", "True").await;
    }
}

fn widgets() -> Tree {
    json!({"metadata": {"name": "widgets.example.com"}, "spec": {
        "group": "example.com", "scope": "Namespaced",
        "names": {"plural": "widgets", "kind": "Widget", "shortNames": ["wd"], "categories": ["all"]},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "subresources": {"status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size"}},
            "selectableFields": [{"jsonPath": ".spec.colour"}],
            "additionalPrinterColumns": [{"name": "Size", "type": "integer", "jsonPath": ".spec.size"}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {
                "spec": {"type": "object", "required": ["size"], "properties": {
                    "size": {"type": "integer", "minimum": 1}, "colour": {"type": "string", "default": "red"}}},
                "status": {"type": "object", "properties": {"size": {"type": "integer"}}}}}}}]}})
}

#[tokio::test]
async fn a_definition_is_served_at_once_and_deleted_with_its_objects() {
    let server = Server::start().await;
    let pages = [WIDGETS, "/apis/example.com", "/apis/example.com/v1"];

    for path in pages {
        assert_eq!(server.ask("GET", path, Tree::Null).await.0, 404, "{path} before");
    }

    server.define(widgets()).await;
    let widget = |name: &str| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": 3}});
    let (code, created) = server.ask("POST", WIDGETS, widget("a")).await;

    assert_eq!(
        (code, &created["spec"]),
        (201, &json!({"colour": "red", "size": 3})),
        "{created}"
    );

    for (path, word) in [
        (WIDGETS, "\"colour\":\"red\""),
        ("/apis/example.com", "example.com/v1"),
        ("/apis/example.com/v1", "\"kind\":\"Widget\""),
        ("/apis", "\"name\":\"example.com\""),
        ("/openapi/v3", "apis/example.com/v1"),
        ("/openapi/v3/apis/example.com/v1", "com.example.v1.Widget"),
        ("/openapi/v2", "com.example.v1.Widget"),
        (
            "/metrics",
            "apiserver_storage_objects{resource=\\\"widgets.example.com\\\"} 1",
        ),
    ] {
        let (code, reply) = server.ask("GET", path, Tree::Null).await;
        assert_eq!(code, 200, "{path}");
        assert!(reply.to_string().contains(word), "{path}: {word}");
    }

    let held = server
        .patch(
            &format!("{WIDGETS}/a"),
            json!({"metadata": {"finalizers": ["example.com/hold"]}}),
        )
        .await;

    assert_eq!(held.0, 200, "{}", held.1);
    let definition = format!("{DEFINITIONS}/widgets.example.com");
    let (code, deleted) = server.ask("DELETE", &definition, Tree::Null).await;

    assert_eq!(
        (code, &deleted["metadata"]["finalizers"][0]),
        (200, &json!("customresourcecleanup.apiextensions.k8s.io"))
    );

    let (code, refused) = server.ask("POST", WIDGETS, widget("b")).await;
    assert_eq!(code, 403, "{refused}");

    while server.ask("GET", &format!("{WIDGETS}/a"), Tree::Null).await.1["metadata"]["deletionTimestamp"]
        .is_null()
    {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    server
        .patch(&format!("{WIDGETS}/a"), json!({"metadata": {"finalizers": null}}))
        .await;

    while server.ask("GET", &definition, Tree::Null).await.0 == 200 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    for path in pages {
        assert_eq!(server.ask("GET", path, Tree::Null).await.0, 404, "{path} after");
    }
}

#[tokio::test]
async fn objects_are_validated_selected_scaled_and_shown_in_tables() {
    let server = Server::start().await;
    server.define(widgets()).await;
    let body = |name: &str, spec: Tree| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": spec, "status": {"size": 9}});

    let (code, refused) = server
        .ask("POST", WIDGETS, body("x", json!({"colour": "blue"})))
        .await;

    assert_eq!(
        (code, refused["message"].as_str()),
        (
            422,
            Some("Widget.example.com \"x\" is invalid: spec.size: Required value")
        )
    );

    let (_, created) = server
        .ask("POST", WIDGETS, body("a", json!({"size": 2, "odd": 1})))
        .await;

    assert_eq!(
        (&created["spec"], &created["status"]),
        (&json!({"colour": "red", "size": 2}), &Tree::Null)
    );

    server
        .ask("POST", WIDGETS, body("b", json!({"size": 3, "colour": "blue"})))
        .await;

    let (_, selected) = server
        .ask(
            "GET",
            &format!("{WIDGETS}?fieldSelector=spec.colour%3Dblue"),
            Tree::Null,
        )
        .await;

    assert_eq!(
        (&selected["kind"], &selected["items"][0]["metadata"]["name"]),
        (&json!("WidgetList"), &json!("b"))
    );

    assert_eq!(selected["items"].as_array().map(Vec::len), Some(1));

    let (code, refused) = server
        .ask(
            "GET",
            &format!("{WIDGETS}?fieldSelector=spec.size%3D3"),
            Tree::Null,
        )
        .await;

    assert_eq!(
        (code, refused["message"].as_str()),
        (400, Some("field label not supported: spec.size"))
    );

    let scale = format!("{WIDGETS}/a/scale");
    let negative = json!({"metadata": {"name": "a", "namespace": "default"}, "spec": {"replicas": -1}});
    let (code, refused) = server.ask("PUT", &scale, negative).await;

    assert_eq!(
        (code, &refused["details"]["kind"]),
        (422, &json!("Widget")),
        "{refused}"
    );

    let (code, scaled) = server.patch(&scale, json!({"spec": {"replicas": 5}})).await;
    assert_eq!((code, &scaled["spec"]["replicas"]), (200, &json!(5)), "{scaled}");

    let (_, status) = server
        .patch(
            &format!("{WIDGETS}/a/status"),
            json!({"status": {"size": 5}, "spec": {"size": 9}}),
        )
        .await;

    assert_eq!(
        (&status["spec"]["size"], &status["status"]["size"]),
        (&json!(5), &json!(5))
    );

    let table = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let (_, table) = server.send("GET", WIDGETS, &table, Tree::Null).await;
    assert_eq!(table["rows"][0]["cells"], json!(["a", 5]));

    let (code, _) = server
        .send(
            "GET",
            WIDGETS,
            &[("accept", "application/vnd.kubernetes.protobuf")],
            Tree::Null,
        )
        .await;

    assert_eq!(code, 406);
}

#[tokio::test]
async fn a_name_that_becomes_free_is_given_to_the_next_definition() {
    let server = Server::start().await;

    let definition = |plural: &str, kind: &str, singular: &str| {
        json!({"metadata": {"name": format!("{plural}.example.com")}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": plural, "kind": kind, "singular": singular},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]}})
    };

    server.define(definition("pears", "Pear", "pear")).await;

    assert_eq!(
        server
            .ask("POST", DEFINITIONS, definition("plums", "Plum", "pear"))
            .await
            .0,
        201
    );

    server
        .condition("plums.example.com", "NamesAccepted", "False")
        .await;

    let pears = format!("{DEFINITIONS}/pears.example.com");

    assert_eq!(
        server
            .patch(&pears, json!({"spec": {"names": {"singular": "birne"}}}))
            .await
            .0,
        200
    );

    server.condition("plums.example.com", "Established", "True").await;
    let status = json!({"status": {"storedVersions": ["v1", "v2"]}});
    let (code, changed) = server.patch(&format!("{pears}/status"), status).await;

    assert_eq!(
        (code, &changed["status"]["storedVersions"]),
        (200, &json!(["v1", "v2"])),
        "{changed}"
    );
}

#[tokio::test]
async fn versions_and_changes_of_a_schema_apply_to_stored_objects() {
    let server = Server::start().await;

    let version = |name: &str, storage: bool, properties: Tree| {
        json!({"name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": {
            "type": "object", "properties": {"spec": {"type": "object", "properties": properties}}}}})
    };

    let old = json!({"w": {"type": "integer"}, "paint": {"type": "string", "default": "grey"}});

    let versions = json!([
        version("v1alpha1", true, old),
        version("v1", false, json!({"w": {"type": "integer"}}))
    ]);

    server
        .define(json!({"metadata": {"name": "gates.example.com"}, "spec": {"group": "example.com", "scope": "Cluster",
            "names": {"plural": "gates", "kind": "Gate"}, "versions": versions}}))
        .await;

    let gates = |version: &str| format!("/apis/example.com/{version}/gates");
    let gate = json!({"apiVersion": "example.com/v1", "kind": "Gate", "metadata": {"name": "north"}, "spec": {"w": 2}});
    assert_eq!(server.ask("POST", &gates("v1"), gate).await.0, 201);

    let read = async |version: &str| {
        server
            .ask("GET", &format!("{}/north", gates(version)), Tree::Null)
            .await
            .1
    };

    assert_eq!(read("v1alpha1").await["spec"], json!({"paint": "grey", "w": 2}));
    assert_eq!(read("v1").await["spec"], json!({"w": 2}));
    assert_eq!(read("v1").await["apiVersion"], "example.com/v1");

    // A manager keeps its fields when another one applies in another version.
    for (version, manager) in [("v1alpha1", "mason"), ("v1", "smith")] {
        let path = format!("{}/north?fieldManager={manager}&force=true", gates(version));
        let body = json!({"apiVersion": format!("example.com/{version}"), "kind": "Gate", "metadata": {"name": "north"}, "spec": {"w": 2}});

        let (code, applied) = server
            .send(
                "PATCH",
                &path,
                &[("content-type", "application/apply-patch+yaml")],
                body,
            )
            .await;

        assert_eq!(code, 200, "{applied}");
    }

    let managers = read("v1").await["metadata"]["managedFields"].clone();

    for name in ["mason", "smith"] {
        let manager = managers
            .as_array()
            .into_iter()
            .flatten()
            .find(|manager| manager["manager"] == name);

        assert_eq!(
            manager.map(|it| &it["fieldsV1"]),
            Some(&json!({"f:spec": {"f:w": {}}})),
            "{managers}"
        );
    }

    let definition = format!("{DEFINITIONS}/gates.example.com");

    let newer = json!([version(
        "v1alpha1",
        true,
        json!({"w": {"type": "integer"}, "lock": {"type": "boolean", "default": true}})
    )]);

    let (code, changed) = server
        .patch(&definition, json!({"spec": {"versions": newer}}))
        .await;

    assert_eq!(code, 200, "{changed}");
    assert_eq!(read("v1alpha1").await["spec"], json!({"lock": true, "w": 2}));
    assert_eq!(server.ask("GET", &gates("v1"), Tree::Null).await.0, 404);
}

#[tokio::test]
async fn validation_rules_apply_to_writes_and_spare_what_an_update_keeps() {
    let server = Server::start().await;
    let mut definition = widgets();
    let version = &mut definition["spec"]["versions"][0];

    version["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] =
        json!([{"rule": "self.size < 5 && self.length > 1"}]);

    let (code, refused) = server.ask("POST", DEFINITIONS, definition.clone()).await;
    let message = refused["message"].as_str().unwrap_or_default();

    assert_eq!(
        (
            code,
            message.contains("compilation failed: ERROR: <input>:1:22: undefined field 'length'")
        ),
        (422, true),
        "{message}"
    );

    let rules = |size: i64| json!([{"rule": format!("self.size < {size}"), "message": "too large"}]);
    let schema = &mut definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
    schema["properties"]["spec"]["x-kubernetes-validations"] = rules(5);

    schema["properties"]["status"]["x-kubernetes-validations"] =
        json!([{"rule": "self.size >= oldSelf.size", "message": "shrinks"}]);

    server.define(definition.clone()).await;
    let widget = |size: i64| json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": size}});
    let (code, refused) = server.ask("POST", WIDGETS, widget(5)).await;
    let text = "Widget.example.com \"a\" is invalid: spec: Invalid value: too large";
    assert_eq!((code, refused["message"].as_str()), (422, Some(text)));
    assert_eq!(server.ask("POST", WIDGETS, widget(4)).await.0, 201);

    let name = format!("{WIDGETS}/a");
    let status = format!("{WIDGETS}/a/status");
    assert_eq!(server.patch(&status, json!({"status": {"size": 4}})).await.0, 200);
    let (code, refused) = server.patch(&status, json!({"status": {"size": 3}})).await;
    let text = "Widget.example.com \"a\" is invalid: status: Invalid value: shrinks";
    assert_eq!((code, refused["message"].as_str()), (422, Some(text)));

    // A rule that becomes stricter does not stop changes elsewhere.
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] =
        rules(3);

    let versions = json!({"spec": {"versions": definition["spec"]["versions"]}});

    assert_eq!(
        server
            .patch(&format!("{DEFINITIONS}/widgets.example.com"), versions)
            .await
            .0,
        200
    );

    let (code, labelled) = server
        .patch(&name, json!({"metadata": {"labels": {"a": "b"}}}))
        .await;

    assert_eq!(
        (code, &labelled["metadata"]["labels"]["a"]),
        (200, &json!("b")),
        "{labelled}"
    );

    assert_eq!(server.patch(&name, json!({"spec": {"size": 3}})).await.0, 422);
    assert_eq!(server.patch(&name, json!({"spec": {"size": 2}})).await.0, 200);
}

#[tokio::test]
async fn an_update_without_a_change_stores_an_object_in_a_new_storage_version() {
    let server = Server::start().await;
    server.define(widgets()).await;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 3}});
    let created = server.ask("POST", WIDGETS, widget).await.1["metadata"].take();
    let touch = async || server.patch(&format!("{WIDGETS}/a"), json!({})).await.1["metadata"].take();
    assert_eq!(touch().await, created);

    let old = widgets()["spec"]["versions"][0].take();
    let mut versions = json!([old, old]);
    versions[0]["storage"] = json!(false);
    versions[1]["name"] = json!("v2");

    server
        .patch(
            &format!("{DEFINITIONS}/widgets.example.com"),
            json!({"spec": {"versions": versions}}),
        )
        .await;

    let migrated = touch().await;
    assert_ne!(migrated["resourceVersion"], created["resourceVersion"]);
    assert_eq!(migrated["generation"], 1);
    assert_eq!(touch().await, migrated);
}

/// The types of the events of a watch that has to end by itself.
async fn event_types(watch: Body) -> Vec<Tree> {
    let bytes = watch.collect().await.expect("a whole body").to_bytes();
    let events = serde_json::Deserializer::from_slice(&bytes).into_iter::<Tree>();
    events.map(|event| event.expect("JSON")["type"].take()).collect()
}

#[tokio::test]
async fn a_watch_ends_when_its_definition_changes_or_is_deleted() {
    let server = Server::start().await;
    server.define(widgets()).await;
    let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 3}});
    assert_eq!(server.ask("POST", WIDGETS, widget).await.0, 201);

    let watch = async || {
        let revision = server.ask("GET", WIDGETS, Tree::Null).await.1["metadata"]["resourceVersion"].take();

        let path = format!(
            "{WIDGETS}?watch=1&resourceVersion={}",
            revision.as_str().expect("a revision")
        );

        let client = server
            .0
            .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

        let request = Request::get(path).body(Body::empty()).expect("a request");
        client.oneshot(request).await.expect("never fails").into_body()
    };

    let definition = format!("{DEFINITIONS}/widgets.example.com");
    let object = format!("{WIDGETS}/a");

    let first = watch().await;
    let mut versions = widgets()["spec"]["versions"].take();

    versions[0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["lid"] =
        json!({"type": "string"});

    assert_eq!(
        server
            .patch(&definition, json!({"spec": {"versions": versions}}))
            .await
            .0,
        200
    );

    assert_eq!(
        server.patch(&object, json!({"spec": {"lid": "glass"}})).await.0,
        200
    );

    assert!(
        event_types(first).await.is_empty(),
        "nothing is shown with the old schema"
    );

    let second = watch().await;

    assert_eq!(
        server
            .patch(&definition, json!({"metadata": {"labels": {"a": "b"}}}))
            .await
            .0,
        200
    );

    assert_eq!(server.patch(&object, json!({"spec": {"size": 4}})).await.0, 200);
    assert_eq!(server.ask("DELETE", &definition, Tree::Null).await.0, 200);
    assert_eq!(event_types(second).await, ["MODIFIED", "DELETED"]);
}

#[tokio::test]
async fn managers_of_a_version_that_is_no_longer_served_keep_their_fields() {
    let server = Server::start().await;
    let mut definition = widgets();
    let version = definition["spec"]["versions"][0].take();
    let mut versions = json!([version, version]);
    versions[1]["storage"] = json!(false);
    versions[1]["name"] = json!("v1beta1");
    definition["spec"]["versions"] = versions.clone();
    server.define(definition).await;

    let apply = async |manager: &str, version: &str, spec: Tree| {
        let path = format!("/apis/example.com/{version}/namespaces/default/widgets/a?fieldManager={manager}");
        let body = json!({"apiVersion": format!("example.com/{version}"), "kind": "Widget", "metadata": {"name": "a"}, "spec": spec});

        server
            .send(
                "PATCH",
                &path,
                &[("content-type", "application/apply-patch+yaml")],
                body,
            )
            .await
    };

    assert_eq!(
        apply("git", "v1beta1", json!({"size": 1, "colour": "blue"}))
            .await
            .0,
        201
    );

    versions[1]["served"] = json!(false);
    let retired = json!({"spec": {"versions": versions}});

    assert_eq!(
        server
            .patch(&format!("{DEFINITIONS}/widgets.example.com"), retired)
            .await
            .0,
        200
    );

    assert_eq!(
        server
            .patch(
                &format!("{WIDGETS}/a"),
                json!({"metadata": {"labels": {"a": "b"}}})
            )
            .await
            .0,
        200
    );

    assert_eq!(apply("team", "v1", json!({"size": 2})).await.0, 409);

    assert_eq!(
        apply("git", "v1", json!({"size": 1})).await.1["spec"],
        json!({"colour": "red", "size": 1})
    );
}

/// The metrics kept each version of each definition that had ever been used.
#[tokio::test]
async fn the_metrics_continue_across_a_change_and_keep_no_earlier_definition() {
    let server = Server::start().await;
    server.define(widgets()).await;
    let definition = format!("{DEFINITIONS}/widgets.example.com");

    let first = std::sync::Arc::downgrade(
        server
            .0
            .inner
            .catalog()
            .stored_as("widgets.example.com")
            .expect("served"),
    );

    let metrics = async || {
        server
            .ask("GET", "/metrics", Tree::Null)
            .await
            .1
            .as_str()
            .expect("text")
            .to_owned()
    };

    let create = async |name: &str| {
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": name}, "spec": {"size": 3}});
        assert_eq!(server.ask("POST", WIDGETS, widget).await.0, 201);
    };

    create("a").await;
    let mut versions = widgets()["spec"]["versions"].take();
    versions[0]["schema"]["openAPIV3Schema"]["description"] = json!("changed");

    assert_eq!(
        server
            .patch(&definition, json!({"spec": {"versions": versions}}))
            .await
            .0,
        200
    );

    create("b").await;
    assert_eq!(first.strong_count(), 0);

    let is_total =
        |line: &&str| line.starts_with("apiserver_request_total{code=\"201\"") && line.contains("widgets");

    assert!(
        metrics()
            .await
            .lines()
            .find(is_total)
            .is_some_and(|line| line.ends_with(" 2"))
    );

    assert_eq!(server.ask("DELETE", &definition, Tree::Null).await.0, 200);

    while server.ask("GET", "/apis/example.com", Tree::Null).await.0 != 404 {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    assert_eq!(
        metrics().await.lines().find(|line| line.contains("widgets")),
        None
    );
}
