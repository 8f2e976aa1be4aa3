//! The reports of the history about wide objects stay small, and say what they leave out.

use super::loopback::must;
use super::wire::NetworkedServer;
use super::{MAPS, NONE, assert_says, map, revision, server};
use json_tree::{Value, json};

fn count(report: &Value) -> usize {
    report["fields"].as_array().expect("fields").len()
        + report["moreFields"].as_u64().expect("a number") as usize
}

/// Each item of a list was searched from the beginning, so one request took a thread of the history for minutes.
#[tokio::test]
async fn a_long_list_is_read_once() {
    let (_, admin) = server().await;
    let finalizers: Vec<String> = (0..35_000).map(|number| format!("a.b/{number}")).collect();
    let long = json!({"metadata": {"name": "long", "finalizers": finalizers, "managedFields": [{}]}});
    let created = revision(&must(&admin, 201, "POST", MAPS, &long).await);

    for (query, value) in [
        ("blame".to_owned(), "value"),
        (format!("diff&from=rev:{}", created - 1), "to"),
    ] {
        let report = must(&admin, 200, "GET", &format!("{MAPS}/long?history={query}"), NONE).await;

        assert!(
            count(&report) > 35_000 && report["moreFields"].as_u64() > Some(0),
            "{query}"
        );

        let line = &report["fields"][20_000];

        assert_eq!(
            line["path"].as_str().unwrap(),
            format!("metadata.finalizers[={}]", line[value])
        );
    }
}

/// The search for conflicts kept the path and the value of every field of every version.
#[tokio::test]
async fn the_versions_of_a_wide_object_are_counted_and_recent_conflicts_are_found() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("wide", "")).await;

    let put = async |manager: &str, data: Value| {
        let wide = json!({"metadata": {"name": "wide", "managedFields": [{}]}, "data": data});

        must(
            &admin,
            200,
            "PUT",
            &format!("{MAPS}/wide?fieldManager={manager}"),
            &wide,
        )
        .await;
    };

    for round in 0..4 {
        put(
            "bulk",
            Value::Object(
                (0..20_000)
                    .map(|key| (format!("{round}.{key}"), json!("")))
                    .collect(),
            ),
        )
        .await;
    }

    for manager in ["a", "b", "a", "b"] {
        put(manager, json!({"value": manager})).await;
    }

    let report = must(&admin, 200, "GET", &format!("{MAPS}/wide?history=versions"), NONE).await;

    assert_eq!(
        (count(&report["versions"][4]), &report["isCut"]),
        (40_000, &json!(false))
    );

    assert_eq!(report["conflicts"][0]["path"], "data.value");
}

/// Each field repeated the keys above it.
#[tokio::test]
async fn a_long_key_is_abridged() {
    let (_, admin) = server().await;
    let map_of = |values: Value| json!({"type": "object", "additionalProperties": values});

    let definition = json!({"metadata": {"name": "things.example.net"}, "spec": {
        "group": "example.net", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"x": map_of(map_of(json!({"type": "integer"})))}}}}],
    }});

    must(
        &admin,
        201,
        "POST",
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        &definition,
    )
    .await;

    let mut thing = json!({"apiVersion": "example.net/v1", "kind": "Thing", "metadata": {"name": "a"}});

    thing["x"]["k".repeat(500_000).as_str()] =
        Value::Object((0..2000).map(|key| (key.to_string(), json!(key))).collect());

    super::until(async || {
        super::send(&admin, "POST", "/apis/example.net/v1/things", &thing)
            .await
            .0
            == 201
    })
    .await;

    let report = must(
        &admin,
        200,
        "GET",
        "/apis/example.net/v1/things/a?history=blame",
        NONE,
    )
    .await;

    let longest = report["fields"]
        .as_array()
        .unwrap()
        .iter()
        .map(|line| line["path"].as_str().unwrap().len())
        .max();

    assert!(
        count(&report) > 2000 && longest <= Some(1024),
        "{} {longest:?}",
        count(&report)
    );
}

#[tokio::test]
async fn a_read_of_the_past_that_exceeds_the_memory_is_refused_with_advice() {
    let wire = NetworkedServer::start(4 << 20).await;

    must(
        &wire.admin,
        201,
        "POST",
        "/api/v1/namespaces",
        &json!({"metadata": {"name": "shop"}}),
    )
    .await;

    let mut last = 0;

    for name in ["a", "b", "c"] {
        let large = map(name, &"x".repeat(900_000));

        last = revision(
            &must(
                &wire.admin,
                201,
                "POST",
                "/api/v1/namespaces/shop/configmaps",
                &large,
            )
            .await,
        );
    }

    must(
        &wire.admin,
        200,
        "DELETE",
        "/api/v1/namespaces/shop/configmaps",
        NONE,
    )
    .await;

    must(&wire.admin, 200, "DELETE", "/api/v1/namespaces/shop", NONE).await;

    must(
        &wire.admin,
        200,
        "PUT",
        "/api/v1/namespaces/shop/finalize",
        &json!({"metadata": {"name": "shop"}}),
    )
    .await;

    let undelete = format!("/kontiki/v1/undelete?resource=namespaces&name=shop&at=rev:{last}");

    assert_says(
        &must(&wire.admin, 413, "POST", &undelete, NONE).await,
        "more than 2 MiB",
    );
}
