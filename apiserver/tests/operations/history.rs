//! Reads of the past, the reports about them, and undelete.

use super::loopback::must;
use super::{MAPS, NONE, assert_says, column, limited, map, revision, server};
use apiserver::LoopbackClient;
use json_tree::{Value, json};

const ONE: &str = "/api/v1/namespaces/default/configmaps/one";
const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const UNDELETE: &str = "/kontiki/v1/undelete?namespace=default";

async fn get(client: &LoopbackClient, path: &str) -> Value {
    must(client, 200, "GET", path, NONE).await
}

async fn set(client: &LoopbackClient, manager: &str, value: &str) -> Value {
    must(
        client,
        200,
        "PATCH",
        &format!("{ONE}?fieldManager={manager}"),
        &json!({"data": {"value": value}}),
    )
    .await
}

#[tokio::test]
async fn objects_and_lists_are_read_at_a_revision_or_a_time() {
    let (_, admin) = server().await;
    let first = must(&admin, 201, "POST", MAPS, &map("one", "1")).await;
    let second = set(&admin, "editor", "2").await;
    let both = revision(&must(&admin, 201, "POST", MAPS, &map("two", "3")).await);
    must(&admin, 200, "DELETE", ONE, NONE).await;

    assert_eq!(
        get(&admin, &format!("{ONE}?at=rev:{}", revision(&first))).await,
        first
    );

    must(
        &admin,
        404,
        "GET",
        &format!("{ONE}?at=rev:{}", revision(&first) - 1),
        NONE,
    )
    .await;

    let versions = get(&admin, &format!("{ONE}?history=versions")).await["versions"].take();

    assert_eq!(
        column(&versions, "/change"),
        json!(["deleted", "updated", "created"])
    );

    assert_eq!(
        get(&admin, &format!("{ONE}?at=rev:{}", versions[1]["revision"])).await,
        second
    );

    let time = versions[0]["time"].as_str().unwrap();

    for (query, values) in [
        (format!("at=rev:{both}"), json!(["2", "3"])),
        (
            format!("at=rev:{both}&fieldSelector=metadata.name=one"),
            json!(["2"]),
        ),
        (format!("at={time}"), json!(["3"])),
    ] {
        assert_eq!(
            column(
                &get(&admin, &format!("{MAPS}?{query}")).await["items"],
                "/data/value"
            ),
            values,
            "{query}"
        );
    }

    for (method, query, code, text) in [
        ("GET", "at=2001-01-01T00:00:00Z", 410, "reaches back to"),
        ("GET", "at=rev:999999", 400, "does not exist yet"),
        ("GET", "at=yesterday", 400, "must be a time"),
        ("GET", "at=latest&watch=true", 400, "only for a get or a list"),
        ("DELETE", "at=latest", 400, "only for a get or a list"),
        ("GET", "history=versions", 400, "needs the name"),
    ] {
        assert_says(
            &must(&admin, code, method, &format!("{MAPS}?{query}"), NONE).await,
            text,
        );
    }
}

#[tokio::test]
async fn the_writers_of_a_field_are_named_and_so_are_two_that_fight() {
    let (api, admin) = server().await;
    let user = limited(&api, &admin, &["patch"]).await;
    let first = revision(&must(&admin, 201, "POST", MAPS, &map("one", "0")).await);
    set(&admin, "scaler", "1").await;
    set(&user, "deployer", "2").await;

    assert_eq!(
        get(&admin, &format!("{ONE}?history=versions")).await["conflicts"],
        json!([])
    );

    for _ in 0..3 {
        set(&admin, "scaler", "1").await;
        set(&user, "deployer", "2").await;
    }

    let report = get(&admin, &format!("{ONE}?history=blame")).await;

    let line = report["fields"]
        .as_array()
        .unwrap()
        .iter()
        .find(|line| line["path"] == "data.value")
        .unwrap();

    assert_eq!(
        [&line["value"], &line["user"], &line["client"]],
        ["2", "patch", "deployer"]
    );

    assert_eq!(
        report["conflicts"],
        json!([{"path": "data.value", "writers": {"deployer (patch)": 4, "scaler (admin)": 4}}])
    );

    let diff = get(&admin, &format!("{ONE}?history=diff&from=rev:{first}")).await;

    assert_eq!(
        diff["fields"],
        json!([{"path": "data.value", "from": "0", "to": "2"}])
    );
}

#[tokio::test]
async fn a_changed_file_is_compared_by_lines_unless_it_is_secret() {
    let (_, admin) = server().await;
    let file = |last: &str| format!("{}{last}\n", "listen 80;\n".repeat(200));

    for (path, field, lines) in [
        (MAPS, "data", json!(["-fast", "+safe"])),
        (SECRETS, "stringData", json!([])),
    ] {
        let mut object = json!({"metadata": {"name": "one"}});
        object[field] = json!({"file": file("fast")});
        let first = revision(&must(&admin, 201, "POST", path, &object).await);

        object[field] = json!({"file": file("safe")});
        must(&admin, 200, "PATCH", &format!("{path}/one"), &object).await;

        let diff = get(&admin, &format!("{path}/one?history=diff&from=rev:{first}")).await;
        let versions = get(&admin, &format!("{path}/one?history=versions")).await;
        assert_eq!(diff["fields"], versions["versions"][0]["fields"]);

        let all = diff["fields"][0]["diff"]["lines"].as_array();
        let texts = all.into_iter().flatten().filter_map(Value::as_str);
        let changed: Vec<&str> = texts.filter(|line| line.starts_with(['-', '+'])).collect();
        assert_eq!(json!(changed), lines, "{path}");
    }
}

#[tokio::test]
async fn the_past_needs_the_permissions_of_the_present_and_reports_hide_secrets() {
    let (api, admin) = server().await;
    let user = limited(&api, &admin, &["get", "list"]).await;

    let applied =
        json!({"kubectl.kubernetes.io/last-applied-configuration": r#"{"data": {"word": "Zmlyc3Q="}}"#});

    let secret = json!({"metadata": {"name": "key", "annotations": applied}, "data": {"word": "Zmlyc3Q="}});
    let first = revision(&must(&admin, 201, "POST", SECRETS, &secret).await);

    must(
        &admin,
        200,
        "PATCH",
        &format!("{SECRETS}/key"),
        &json!({"data": {"word": "c2Vjb25k"}}),
    )
    .await;

    must(&admin, 201, "POST", MAPS, &map("one", "1")).await;

    for query in [
        format!("history=diff&from=rev:{first}"),
        "history=versions".into(),
        "history=blame".into(),
    ] {
        must(&user, 403, "GET", &format!("{SECRETS}/key?{query}"), NONE).await;
        let report = get(&admin, &format!("{SECRETS}/key?{query}")).await.to_string();

        assert!(
            report.contains("data.word") && !report.contains("Zmlyc3Q") && !report.contains("c2Vjb25k"),
            "{report}"
        );
    }

    must(&user, 403, "GET", &format!("{SECRETS}?at=rev:{first}"), NONE).await;

    assert_eq!(
        column(&get(&user, "/kontiki/v1/changes").await["changes"], "/name"),
        json!(["one"])
    );

    for report in ["store", "usage", "clients", "status"] {
        must(&user, 403, "GET", &format!("/kontiki/v1/{report}"), NONE).await;
    }

    must(&admin, 200, "DELETE", &format!("{SECRETS}/key"), NONE).await;
    must(&admin, 200, "DELETE", ONE, NONE).await;

    for target in ["resource=secrets&name=key", "resource=configmaps&name=one"] {
        must(&user, 403, "POST", &format!("{UNDELETE}&{target}"), NONE).await;
    }
}

#[tokio::test]
async fn undelete_brings_back_the_state_before_the_deletion_began() {
    let (_, admin) = server().await;
    let mut held = map("one", "1");
    held["metadata"]["finalizers"] = json!(["example.com/hold"]);
    let first = must(&admin, 201, "POST", MAPS, &held).await;
    let undelete = format!("{UNDELETE}&resource=configmaps&name=one");
    must(&admin, 409, "POST", &undelete, NONE).await;
    must(&admin, 200, "DELETE", ONE, NONE).await;
    set(&admin, "cleaner", "emptied").await;

    must(
        &admin,
        200,
        "PATCH",
        ONE,
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    must(&admin, 200, "POST", &format!("{undelete}&dryRun=All"), NONE).await;
    must(&admin, 404, "GET", ONE, NONE).await;
    must(&admin, 200, "POST", &undelete, NONE).await;
    let again = get(&admin, ONE).await;

    assert_eq!(
        (&again["data"], &again["metadata"]["finalizers"]),
        (&first["data"], &held["metadata"]["finalizers"])
    );

    assert_ne!(again["metadata"]["uid"], first["metadata"]["uid"]);

    must(
        &admin,
        404,
        "POST",
        &format!("{UNDELETE}&resource=configmaps&name=never"),
        NONE,
    )
    .await;
}

fn revert(to: u64) -> String {
    format!("/kontiki/v1/revert?resource=configmaps&namespace=default&name=one&to=rev:{to}")
}

#[tokio::test]
async fn a_revert_is_an_update_by_its_user_that_holds_to_its_preview() {
    let (api, admin) = server().await;
    let user = limited(&api, &admin, &["get", "update"]).await;
    let reader = limited(&api, &admin, &["get"]).await;
    let writer = limited(&api, &admin, &["update"]).await;
    let first = revision(&must(&admin, 201, "POST", MAPS, &map("one", "1")).await);
    let later = json!({"metadata": {"finalizers": ["example.com/hold"]}, "data": {"added": "x"}});
    must(&admin, 200, "PATCH", ONE, &later).await;
    let second = set(&admin, "editor", "2").await;

    for client in [&reader, &writer] {
        must(client, 403, "POST", &revert(first), NONE).await;
    }

    let preview = must(&user, 200, "POST", &format!("{}&dryRun=All", revert(first)), NONE).await;
    assert_eq!(column(&preview["fields"], "/to"), json!([null, "1"]));
    assert_eq!(get(&admin, ONE).await, second);

    set(&admin, "editor", "3").await;
    let previewed = format!("{}&from=rev:{}", revert(first), preview["from"]["revision"]);

    assert_says(
        &must(&user, 409, "POST", &previewed, NONE).await,
        "since the preview",
    );

    set(&admin, "editor", "2").await;
    must(&user, 200, "POST", &previewed, NONE).await;
    let now = get(&admin, ONE).await;
    assert_eq!(now["data"], json!({"value": "1"}));
    assert_eq!(now["metadata"]["finalizers"], later["metadata"]["finalizers"]);
    let last = get(&admin, &format!("{ONE}?history=versions")).await["versions"][0].take();
    assert_eq!([&last["user"], &last["request"]], ["get-update", "revert"]);

    assert_eq!(
        must(&user, 200, "POST", &revert(first), NONE).await["items"][0]["result"],
        "unchanged"
    );

    assert_says(
        &must(&user, 409, "POST", &revert(first - 1), NONE).await,
        "did not exist",
    );

    must(&admin, 200, "PATCH", ONE, &json!({"immutable": true})).await;
    must(&user, 422, "POST", &revert(first), NONE).await;
    must(&admin, 200, "DELETE", ONE, NONE).await;

    assert_says(
        &must(&user, 409, "POST", &revert(first), NONE).await,
        "being deleted",
    );
}

#[tokio::test]
async fn a_revert_does_not_give_up_a_retained_volume() {
    let (_, admin) = server().await;
    let volumes = "/api/v1/persistentvolumes";
    let one = "/api/v1/persistentvolumes/one";

    let volume = json!({"metadata": {"name": "one"}, "spec": {
        "capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/tmp/one"},
        "persistentVolumeReclaimPolicy": "Delete",
    }});

    let first = revision(&must(&admin, 201, "POST", volumes, &volume).await);
    let later = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain", "storageClassName": "kept"}});
    must(&admin, 200, "PATCH", one, &later).await;
    let path = revert(first).replace("configmaps&namespace=default", "persistentvolumes");
    let report = must(&admin, 200, "POST", &path, NONE).await;

    assert_eq!(
        column(&report["fields"], "/path"),
        json!(["spec.storageClassName"])
    );

    assert!(
        report["warnings"]
            .to_string()
            .contains("the policy Retain is kept"),
        "{report}"
    );

    assert_eq!(
        get(&admin, one).await["spec"]["persistentVolumeReclaimPolicy"],
        "Retain"
    );
}

#[tokio::test]
async fn a_revert_hides_the_values_of_a_secret() {
    let (_, admin) = server().await;
    let secret = json!({"metadata": {"name": "one"}, "data": {"word": "Zmlyc3Q="}});
    let first = revision(&must(&admin, 201, "POST", SECRETS, &secret).await);

    must(
        &admin,
        200,
        "PATCH",
        &format!("{SECRETS}/one"),
        &json!({"data": {"word": "c2Vjb25k"}}),
    )
    .await;

    let report = must(
        &admin,
        200,
        "POST",
        &revert(first).replace("configmaps", "secrets"),
        NONE,
    )
    .await;

    assert_eq!(
        report["fields"],
        json!([{"path": "data.word", "from": "(hidden)", "to": "(hidden)"}])
    );

    assert_eq!(
        get(&admin, &format!("{SECRETS}/one")).await["data"],
        secret["data"]
    );
}

#[tokio::test]
async fn a_time_before_the_history_gets_one_answer() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("one", "1")).await;

    for (method, start) in [
        ("GET", format!("{ONE}?at=")),
        ("GET", format!("{ONE}?history=diff&from=")),
        ("GET", "/kontiki/v1/changes?strict=true&from=".to_owned()),
        ("POST", format!("{UNDELETE}&resource=configmaps&name=two&at=")),
        ("POST", revert(0).replace("rev:0", "")),
    ] {
        let status = must(&admin, 410, method, &format!("{start}2001-01-01T00:00:00Z"), NONE).await;
        assert_says(&status, "the history of this server reaches back to");
    }

    get(&admin, "/kontiki/v1/changes?from=2001-01-01T00:00:00Z").await;
}

#[tokio::test]
async fn status_writes_are_left_out_on_request_and_do_not_count_against_the_limit() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", "/api/v1/nodes", &super::object("Node", "a")).await;

    for cpu in ["1", "2", "3"] {
        must(
            &admin,
            200,
            "PATCH",
            "/api/v1/nodes/a/status",
            &json!({"status": {"capacity": {"cpu": cpu}}}),
        )
        .await;
    }

    let versions = "/api/v1/nodes/a?history=versions&limit=1";

    assert_eq!(
        get(&admin, versions).await["versions"][0]["request"],
        "patch status"
    );

    let report = get(&admin, &format!("{versions}&automatic=false")).await;

    assert_eq!(
        json!([report["versions"][0]["request"], report["hidden"]]),
        json!(["create", 3])
    );

    let changes = get(&admin, "/kontiki/v1/changes?automatic=false").await;
    assert_eq!(column(&changes["changes"], "/name"), json!(["a"]));
}

#[tokio::test]
async fn the_endpoints_of_the_page_show_only_what_the_user_may_read() {
    let (api, admin) = server().await;
    let user = limited(&api, &admin, &["list"]).await;
    must(&admin, 201, "POST", SECRETS, &super::object("Secret", "needle")).await;
    must(&admin, 201, "POST", MAPS, &map("a-needle", "1")).await;

    for number in 0..25 {
        let other = map(&format!("needle-{number}"), "1");

        must(
            &admin,
            201,
            "POST",
            &MAPS.replace("default", "kube-system"),
            &other,
        )
        .await;
    }

    let own = get(&user, "/kontiki/v1/search?text=NEEDLE").await;

    assert_eq!(
        json!([column(&own["items"], "/name"), own["incomplete"]]),
        json!([["a-needle"], []])
    );

    let all = get(&admin, "/kontiki/v1/search?text=needle").await;

    assert_eq!(
        json!([all["items"].as_array().unwrap().len(), all["incomplete"]]),
        json!([21, ["configmaps"]])
    );

    must(&user, 400, "GET", "/kontiki/v1/search", NONE).await;

    for endpoint in ["scheduling", "claim-usage", "restore-points", "trends"] {
        must(
            &user,
            403,
            "GET",
            &format!("/kontiki/v1/{endpoint}?namespace=default&pod=a"),
            NONE,
        )
        .await;
    }
}
