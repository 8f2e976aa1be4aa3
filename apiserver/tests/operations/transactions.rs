//! A transaction writes all of its objects or none, each with its own checks.

use super::loopback::{must, send};
use super::{MAPS, NONE, TRANSACTIONS, assert_says, column, limited, map, object, revision, server};
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use tower::ServiceExt as _;

fn within(namespace: &str, mut object: Value) -> Value {
    object["metadata"]["namespace"] = json!(namespace);
    object
}

#[tokio::test]
async fn a_transaction_has_one_range_of_revisions_which_a_watcher_receives_in_one_piece() {
    let (_, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("old", "1")).await;
    let before = revision(&must(&admin, 201, "POST", MAPS, &map("same", "1")).await);
    let watch = http::Request::get(format!("/api/v1/configmaps?watch=true&resourceVersion={before}"));

    let mut events = admin
        .clone()
        .oneshot(watch.body(axum::body::Body::empty()).unwrap())
        .await
        .unwrap()
        .into_body();

    let items = json!({"items": [
        {"create": object("Namespace", "shop")}, {"apply": within("shop", map("new", "1"))},
        {"delete": map("old", "")}, {"update": map("same", "1")}, {"create": map("other", "1")},
    ]});

    let planned = must(&admin, 200, "POST", &format!("{TRANSACTIONS}?dryRun=All"), &items).await;
    must(&admin, 404, "GET", "/api/v1/namespaces/shop", NONE).await;
    let done = must(&admin, 200, "POST", TRANSACTIONS, &items).await;

    for report in [&planned, &done] {
        assert_eq!(
            column(&report["items"], "/result"),
            json!(["created", "created", "deleted", "unchanged", "created"])
        );
    }

    assert_eq!(
        done["lastRevision"].as_u64(),
        done["firstRevision"].as_u64().map(|first| first + 3),
        "{done}"
    );

    let stored = must(&admin, 200, "GET", "/api/v1/namespaces/shop/configmaps/new", NONE).await;

    assert_eq!(
        stored["metadata"]["resourceVersion"],
        done["items"][1]["resourceVersion"]
    );

    for (name, revision) in ["new", "old", "other"]
        .into_iter()
        .zip(done["firstRevision"].as_u64().unwrap() + 1..)
    {
        let event: Value =
            serde_json::from_slice(&events.frame().await.unwrap().unwrap().into_data().unwrap()).unwrap();

        assert_eq!(
            (
                &event["object"]["metadata"]["name"],
                super::revision(&event["object"])
            ),
            (&json!(name), revision)
        );
    }
}

#[tokio::test]
async fn one_refused_item_leaves_everything_unchanged() {
    let (api, admin) = server().await;
    must(&admin, 201, "POST", MAPS, &map("taken", "1")).await;

    let changed = |object: Value, pointer: &str, value: Value| {
        let mut object = object;
        let (parent, field) = pointer.rsplit_once('/').unwrap();
        object.pointer_mut(parent).unwrap()[field] = value;
        object
    };

    let stale = changed(map("taken", "2"), "/metadata/resourceVersion", json!("1"));

    for (item, code, text) in [
        (
            json!({"create": map("taken", "2")}),
            409,
            "configmaps/taken in default: configmaps \"taken\" already exists",
        ),
        (json!({"update": stale}), 409, "the object has been modified"),
        (
            json!({"delete": stale}),
            409,
            "in the precondition (1) does not match",
        ),
        (json!({"delete": map("absent", "")}), 404, "not found"),
        (json!({"apply": map("Upper", "1")}), 422, "metadata.name"),
        (
            json!({"apply": within("absent", map("lost", "1"))}),
            404,
            "namespaces \"absent\" not found",
        ),
        (
            json!({"apply": map("first", "2")}),
            400,
            "items[1] repeats configmaps/first",
        ),
        (json!({"apply": object("Widget", "one")}), 400, "does not store"),
        (json!({"apply": map("taken/status", "1")}), 400, "invalid name"),
        (
            json!({"patch": map("taken", "1")}),
            400,
            "unknown variant `patch`",
        ),
    ] {
        let items = json!({"items": [{"create": map("first", "1")}, item]});
        assert_says(&must(&admin, code, "POST", TRANSACTIONS, &items).await, text);
    }

    let user = limited(&api, &admin, &["create"]).await;
    let items = json!({"items": [{"create": map("first", "1")}, {"create": object("Secret", "key")}]});

    assert_says(
        &must(&user, 403, "POST", TRANSACTIONS, &items).await,
        "cannot create resource \"secrets\"",
    );

    let many: Vec<Value> = (0..4001)
        .map(|number| json!({"create": map(&format!("m{number}"), "")}))
        .collect();

    must(&admin, 413, "POST", TRANSACTIONS, &json!({"items": many})).await;

    assert_eq!(
        column(
            &must(&admin, 200, "GET", MAPS, NONE).await["items"],
            "/data/value"
        ),
        json!(["1"])
    );

    must(
        &user,
        200,
        "POST",
        TRANSACTIONS,
        &json!({"items": [{"create": map("first", "1")}]}),
    )
    .await;
}

#[tokio::test]
async fn the_items_share_quotas_and_addresses() {
    let (_, admin) = server().await;
    let quotas = "/api/v1/namespaces/default/resourcequotas";
    let hard = json!({"configmaps": "2"});

    must(
        &admin,
        201,
        "POST",
        quotas,
        &json!({"metadata": {"name": "q"}, "spec": {"hard": hard}}),
    )
    .await;

    let status = json!({"status": {"hard": hard, "used": {"configmaps": "0"}}});
    must(&admin, 200, "PATCH", &format!("{quotas}/q/status"), &status).await;
    let maps = |names: &[&str]| json!({"items": names.iter().map(|name| json!({"create": map(name, "")})).collect::<Value>()});

    assert_says(
        &must(&admin, 403, "POST", TRANSACTIONS, &maps(&["a", "b", "c"])).await,
        "exceeded quota",
    );

    must(&admin, 200, "POST", TRANSACTIONS, &maps(&["a", "b"])).await;

    assert_eq!(
        must(&admin, 200, "GET", &format!("{quotas}/q"), NONE).await["status"]["used"],
        hard
    );

    let service = |name| {
        let mut service = object("Service", name);
        service["spec"] = json!({"type": "NodePort", "ports": [{"port": 80, "nodePort": 30080}]});
        json!({"create": service})
    };

    let refused = must(
        &admin,
        422,
        "POST",
        TRANSACTIONS,
        &json!({"items": [service("one"), service("two")]}),
    )
    .await;

    assert_says(&refused, "already allocated");

    must(
        &admin,
        200,
        "POST",
        TRANSACTIONS,
        &json!({"items": [service("two")]}),
    )
    .await;
}

/// Writers move amounts between accounts, and no list sees half of a transfer.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn concurrent_transactions_are_serializable() {
    const ACCOUNTS: usize = 4;
    let (_, admin) = server().await;

    for account in 0..ACCOUNTS {
        must(
            &admin,
            201,
            "POST",
            MAPS,
            &map(&format!("account-{account}"), "100"),
        )
        .await;
    }

    let amount = |account: &Value| account["data"]["value"].as_str().unwrap().parse::<i64>().unwrap();

    let writer = |first: usize| {
        let admin = admin.clone();

        tokio::spawn(async move {
            let mut moved = 0;

            while moved < 10 {
                let accounts = must(&admin, 200, "GET", MAPS, NONE).await["items"].take();

                assert_eq!(
                    accounts.as_array().unwrap().iter().map(amount).sum::<i64>(),
                    400,
                    "{accounts}"
                );

                let side = |(at, change): (usize, i64)| {
                    let mut account = accounts[at % ACCOUNTS].clone();
                    account["apiVersion"] = json!("v1");
                    account["kind"] = json!("ConfigMap");
                    account["data"]["value"] = json!((amount(&account) + change).to_string());
                    json!({"update": account})
                };

                let items = [(first, -1 - first as i64), (first + 1, 1 + first as i64)].map(side);
                let (code, answer) = send(&admin, "POST", TRANSACTIONS, &json!({"items": items})).await;
                assert!(matches!(code, 200 | 409), "{answer}");
                moved += usize::from(code == 200);
            }
        })
    };

    futures::future::try_join_all((0..ACCOUNTS).map(writer))
        .await
        .unwrap();

    let accounts = must(&admin, 200, "GET", MAPS, NONE).await;

    assert_eq!(
        column(&accounts["items"], "/data/value"),
        json!(["130", "90", "90", "90"])
    );
}

#[tokio::test]
async fn pods_are_bound_together_by_a_user_who_may_bind_them() {
    const PODS: &str = "/api/v1/namespaces/default/pods";
    let (api, admin) = server().await;

    must(
        &admin,
        201,
        "POST",
        "/api/v1/namespaces/default/serviceaccounts",
        &object("ServiceAccount", "default"),
    )
    .await;

    for name in ["a", "b"] {
        let pod = json!({"metadata": {"name": name}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        must(&admin, 201, "POST", PODS, &pod).await;
    }

    let bind = |names: [&str; 2]| {
        let binding = |name| json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": name}, "target": {"name": "n"}});
        json!({"items": names.map(|name| json!({"bind": binding(name)}))})
    };

    let nodes = async || {
        column(
            &must(&admin, 200, "GET", PODS, NONE).await["items"],
            "/spec/nodeName",
        )
    };

    let other = limited(&api, &admin, &["get"]).await;

    assert_says(
        &must(&other, 403, "POST", TRANSACTIONS, &bind(["a", "b"])).await,
        "pods/binding",
    );

    must(&admin, 404, "POST", TRANSACTIONS, &bind(["a", "absent"])).await;
    let wrong = json!({"items": [{"bind": object("Pod", "a")}]});

    assert_says(
        &must(&admin, 400, "POST", TRANSACTIONS, &wrong).await,
        "is a Pod, but must be a Binding",
    );

    assert_eq!(nodes().await, json!([null, null]));
    must(&admin, 200, "POST", TRANSACTIONS, &bind(["a", "b"])).await;
    assert_eq!(nodes().await, json!(["n", "n"]));
}
