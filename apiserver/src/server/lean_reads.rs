//! Tests that lean lists and watches have the content of the usual ones, apart from `managedFields`.

use super::read_costs::{CONFIG_MAPS, JSON, MeasuredServer};
use access::{UserInfo, groups};
use api_objects::lean::HEADER;
use axum::body::Body;
use http::Request;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use tower::ServiceExt as _;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const PARTIAL: &str = "application/json;as=PartialObjectMetadata;v=v1;g=meta.k8s.io";
const PARTIAL_LIST: &str = "application/json;as=PartialObjectMetadataList;v=v1;g=meta.k8s.io";

async fn lean(server: &MeasuredServer, path: &str, accept: &str) -> Body {
    let request = Request::get(path)
        .header("accept", accept)
        .header(HEADER, "true")
        .body(Body::empty());

    let client = server
        .0
        .local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");

    let reply = client
        .oneshot(request.expect("a request"))
        .await
        .expect("never fails");

    assert!(reply.headers().contains_key(HEADER), "{path}: {}", reply.status());
    reply.into_body()
}

async fn text(body: Body) -> String {
    String::from_utf8(body.collect().await.expect("a whole body").to_bytes().into()).expect("UTF-8")
}

async fn event(body: &mut Body) -> Value {
    let frame = body.frame().await.expect("a frame").expect("frames do not fail");
    json_tree::parse(&frame.into_data().expect("data")).expect("an event")
}

/// Encrypted objects keep their managed fields.
fn make_lean(object: &mut Value, path: &str) {
    if path != SECRETS {
        assert!(api_objects::tree::remove(object, "metadata.managedFields").is_some());
    }
}

/// More events than an outlet has places for, and enough bytes for a list in chunks.
#[tokio::test]
async fn lean_responses_lack_only_the_managed_fields() {
    let server = MeasuredServer::start().await;

    for (path, count, bytes) in [
        (CONFIG_MAPS, 0, 0),
        (SECRETS, 2, 4),
        (CONFIG_MAPS, 2, 4),
        (CONFIG_MAPS, 12, 100_000),
    ] {
        let watch = format!(
            "{path}?watch=true&resourceVersion={}",
            server.0.inner.store.revision()
        );

        let mut watches = Vec::new();

        for accept in [JSON, PARTIAL] {
            watches.push((
                lean(&server, &watch, accept).await,
                server.send("GET", &watch, accept, Value::Null).await,
            ));
        }

        for _ in 0..count {
            let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": "a", "uid": "a"}]);

            let metadata =
                json!({"generateName": "a-", "finalizers": ["a.example/b"], "ownerReferences": owners});

            drop(
                server
                    .send(
                        "POST",
                        path,
                        JSON,
                        json!({"metadata": metadata, "data": {"k": "v".repeat(bytes)}}),
                    )
                    .await,
            );
        }

        for (lean, usual) in &mut watches {
            for _ in 0..count {
                let mut expected = event(usual).await;
                make_lean(&mut expected["object"], path);
                assert_eq!(event(lean).await, expected);
            }
        }

        for accept in [JSON, PARTIAL_LIST] {
            let usual = text(server.send("GET", path, accept, Value::Null).await).await;
            let mut expected = json_tree::parse(usual.as_bytes()).expect("a list");

            expected["items"]
                .as_array_mut()
                .into_iter()
                .flatten()
                .for_each(|item| make_lean(item, path));

            let lean = text(lean(&server, path, accept).await).await;

            assert_eq!(
                json_tree::parse(lean.as_bytes()).expect("a list")["items"],
                expected["items"]
            );

            let lines = lean.lines().skip(1).filter(|line| line.starts_with('{'));

            let items =
                lines.map(|line| json_tree::parse(line.trim_end_matches(',').as_bytes()).expect("an item"));

            assert_eq!(
                items.into_iter().collect::<Vec<_>>(),
                expected["items"].as_array().cloned().unwrap_or_default()
            );
        }
    }
}

#[tokio::test]
async fn a_watch_that_its_reader_runs_ends_at_its_time_and_selects_by_name() {
    let server = MeasuredServer::start().await;
    let path = "/api/v1/configmaps?watch=true&timeoutSeconds=60&fieldSelector=metadata.name%3Db";
    let mut body = lean(&server, path, JSON).await;
    assert!(futures::poll!(body.frame()).is_pending());

    for name in ["a", "b", "c"] {
        drop(
            server
                .send("POST", CONFIG_MAPS, JSON, json!({"metadata": {"name": name}}))
                .await,
        );
    }

    assert_eq!(event(&mut body).await["object"]["metadata"]["name"], "b");
    tokio::time::pause();
    assert_eq!(text(body).await, "");
}
