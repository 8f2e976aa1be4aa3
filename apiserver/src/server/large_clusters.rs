//! Tests of what only shows with many objects or changes.

use super::read_costs::{CONFIG_MAPS, JSON, MeasuredServer};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use mvcc::{Key, Revision, Transaction, WriteOperation};
use std::sync::Arc;
use std::time::Duration;

/// Stores copies of an object of the core group, under numbers as names.
async fn store_copies(server: &MeasuredServer, plural: &str, object: &Value, count: usize) {
    let state = &server.0.inner;
    let kind = state.catalog().find("", "v1", plural).unwrap().clone();

    let object = state
        .codec
        .object(&kind, Key::new(plural, "default", ""), object)
        .unwrap();

    let put = |number: usize| {
        WriteOperation::Put(mvcc::StoredObject {
            key: Key::new(plural, "default", &*number.to_string()),
            ..object.clone()
        })
    };

    state
        .store
        .propose(Transaction {
            operations: (0..count).map(put).collect(),
            ..Transaction::default()
        })
        .await
        .unwrap();
}

/// The only bookmark came after a minute, and a busy cluster replaces its history within seconds.
#[tokio::test]
async fn an_idle_watch_gets_a_bookmark_before_its_position_leaves_the_history() {
    let server = MeasuredServer::start().await;
    let after = server.0.inner.store.revision();

    let path =
        format!("{CONFIG_MAPS}?watch=true&allowWatchBookmarks=true&labelSelector=a&resourceVersion={after}");

    let mut watch = server.send("GET", &path, JSON, Value::Null).await;

    let mut next =
        async || json_tree::parse(&watch.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();

    drop(
        server
            .send(
                "POST",
                CONFIG_MAPS,
                JSON,
                json!({"metadata": {"name": "a", "labels": {"a": "b"}}}),
            )
            .await,
    );

    assert_eq!(next().await["type"], "ADDED");
    let before = server.0.inner.store.revision();

    store_copies(
        &server,
        "podtemplates",
        &json!({"metadata": {}, "filler": "x".repeat(100_000)}),
        90,
    )
    .await;

    tokio::time::pause();

    let bookmark = tokio::time::timeout(Duration::from_secs(1), next())
        .await
        .expect("a bookmark");

    let revision = bookmark["object"]["metadata"]["resourceVersion"]
        .as_str()
        .unwrap()
        .parse()
        .unwrap();

    assert!(Revision(revision) >= Revision(before.0 + 90), "{bookmark}");
}

/// The task that follows the FlowSchemas kept the view of its last change, and with it every object of that time.
#[tokio::test]
async fn no_task_keeps_the_objects_with_which_the_server_started() {
    let first = MeasuredServer::start().await;
    let store = first.0.inner.store.clone();
    store_copies(&first, "podtemplates", &json!({"metadata": {}}), 1).await;
    let old = Arc::downgrade(store.view().find("podtemplates", "default", "0").unwrap());
    let second = MeasuredServer::on(store.clone()).await;
    store_copies(&second, "podtemplates", &json!({"metadata": {}, "new": true}), 1).await;
    store.compact(store.revision()).await.unwrap();
    until(|| old.strong_count() == 0).await;
}

/// One batch was deleted every 15 seconds, so the events of a cluster with more than 17 a second grew without end.
#[tokio::test]
async fn expired_events_are_deleted_in_one_go() {
    let first = MeasuredServer::start().await;
    let store = first.0.inner.store.clone();

    store_copies(
        &first,
        "events",
        &json!({"metadata": {"creationTimestamp": "2001-01-01T00:00:00Z"}}),
        4000,
    )
    .await;

    let _second = MeasuredServer::on(store.clone()).await;
    until(|| store.view().count("events", None) == 0).await;
}

async fn until(holds: impl Fn() -> bool) {
    for _ in 0..6000 {
        if holds() {
            return;
        }

        tokio::time::sleep(Duration::from_millis(20)).await;
    }

    panic!("the condition never held");
}
