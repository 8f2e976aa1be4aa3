//! The memory limit refuses growth and nothing else, and needs no action once there is room again.

use super::loopback::{must, send};
use super::{MAPS, NONE, assert_says, column, map, object, server, until};
use access::UserInfo;
use apiserver::{LoopbackClient, SETTINGS_NAME};
use json_tree::{Value, json};

const EVENTS: &str = "/api/v1/namespaces/default/events";

async fn set(admin: &LoopbackClient, code: u16, data: Value) -> Value {
    let path = format!("/api/v1/namespaces/kube-system/configmaps/{SETTINGS_NAME}?fieldManager=test");

    let settings =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": SETTINGS_NAME}, "data": data});

    must(admin, code, "APPLY", &path, &settings).await
}

async fn limited_to(admin: &LoopbackClient, bytes: u64) {
    until(async || must(admin, 200, "GET", "/kontiki/v1/store", NONE).await["limitBytes"] == bytes).await;
}

#[tokio::test]
async fn at_the_limit_events_go_first_and_only_growth_is_refused() {
    let (_, admin) = server().await;

    assert_says(
        &set(&admin, 422, json!({"memory-limit": "lots"})).await,
        "memory-limit",
    );

    assert_says(
        &set(&admin, 422, json!({"memory-limt": "1Mi"})).await,
        "memory-limt",
    );

    set(&admin, 201, json!({"memory-limit": "1Mi"})).await;
    limited_to(&admin, 1 << 20).await;

    let event =
        json!({"metadata": {"name": "old"}, "involvedObject": {"namespace": "default"}, "message": "x"});

    must(&admin, 201, "POST", EVENTS, &event).await;

    let mut count = 0;

    for size in [50_000, 1000, 0] {
        let (code, refusal) = loop {
            match send(
                &admin,
                "POST",
                MAPS,
                &map(&format!("m{count}"), &"x".repeat(size)),
            )
            .await
            {
                (201, _) => count += 1,
                other => break other,
            }
        };

        assert_eq!(
            (code, &refusal["reason"]),
            (507, &json!("InsufficientStorage")),
            "{refusal}"
        );

        assert_says(&refusal, "kontiki top objects");

        if size == 1000 {
            until(async || must(&admin, 200, "GET", EVENTS, NONE).await["items"] == json!([])).await;
        }
    }

    let usage = must(&admin, 200, "GET", "/kontiki/v1/usage", NONE).await;

    assert_eq!(
        column(
            &json!([usage["resources"][0], usage["namespaces"][0], usage["writers"][0]]),
            "/name"
        ),
        json!(["configmaps", "default", "test"])
    );

    assert!(usage["bytes"].as_u64() <= Some(1 << 20), "{usage}");

    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";

    must(
        &admin,
        201,
        "POST",
        leases,
        &json!({"metadata": {"name": "lock"}, "spec": {"holderIdentity": "x".repeat(5000)}}),
    )
    .await;

    let first = format!("{MAPS}/m0");
    let value = |size| json!({"data": {"value": "y".repeat(size)}});
    must(&admin, 507, "PATCH", &first, &value(60_000)).await;
    must(&admin, 200, "PATCH", &first, &value(49_000)).await;
    must(&admin, 200, "DELETE", &first, NONE).await;
    must(&admin, 201, "POST", MAPS, &map("fits", &"x".repeat(30_000))).await;

    must(&admin, 507, "POST", MAPS, &map("large", &"x".repeat(500_000))).await;
    set(&admin, 200, json!({"memory-limit": "2Mi"})).await;
    limited_to(&admin, 2 << 20).await;
    must(&admin, 201, "POST", MAPS, &map("large", &"x".repeat(500_000))).await;
}

/// Creates objects until one is refused, and returns their number and the refusal.
async fn fill(client: &LoopbackClient, path: &str, mut object: Value) -> (usize, Value) {
    object["metadata"] = json!({"generateName": "a-"});

    for count in 0..1000 {
        match send(client, "POST", path, &object).await {
            (201, _) => {}
            (507, refusal) => return (count, refusal),
            other => panic!("{other:?}"),
        }
    }

    panic!("{path} has no limit");
}

#[tokio::test]
async fn a_namespace_leaves_the_last_part_to_those_that_hold_less() {
    let (api, admin) = server().await;
    set(&admin, 201, json!({"memory-limit": "8Mi"})).await;
    limited_to(&admin, 8 << 20).await;

    must(
        &admin,
        201,
        "POST",
        "/api/v1/namespaces",
        &object("Namespace", "shop"),
    )
    .await;

    let binding = json!({
        "metadata": {"name": "eve"}, "subjects": [{"kind": "User", "name": "eve"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
    });

    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings";
    must(&admin, 201, "POST", bindings, &binding).await;
    let eve = api.local(UserInfo::authenticated("eve", &[]), "test");
    let held = json!({"metadata": {"name": "held", "finalizers": ["a.example/b"]}});
    until(async || send(&eve, "POST", MAPS, &held).await.0 == 201).await;

    for size in [500_000, 20_000, 0] {
        let (_, refusal) = fill(&eve, MAPS, map("", &"x".repeat(size))).await;

        assert_says(
            &refusal,
            if size == 0 {
                "kept for namespaces that hold less"
            } else {
                "kontiki top objects"
            },
        );
    }

    let used = must(&admin, 200, "GET", "/kontiki/v1/usage", NONE).await["bytes"]
        .as_u64()
        .expect("a size");

    assert_eq!(used * 100 / (8 << 20), 95, "a single tenant gets nearly all");

    // The writes that need no room are no way around it.
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = |size| json!({"spec": {"holderIdentity": "x".repeat(size)}});

    assert_eq!(
        (
            fill(&eve, leases, lease(50_000)).await.0,
            fill(&eve, leases, lease(1)).await.0
        ),
        (0, 256)
    );

    let held = format!("{MAPS}/held");
    must(&eve, 200, "DELETE", &held, NONE).await;

    must(
        &eve,
        507,
        "PATCH",
        &held,
        &json!({"data": {"value": "x".repeat(50_000)}}),
    )
    .await;

    must(
        &eve,
        200,
        "PATCH",
        &held,
        &json!({"metadata": {"finalizers": null}}),
    )
    .await;

    let (count, _) = fill(
        &admin,
        "/api/v1/namespaces/shop/configmaps",
        map("", &"x".repeat(2000)),
    )
    .await;

    assert!(count > 50, "{count}");

    must(
        &admin,
        201,
        "POST",
        "/api/v1/namespaces/kube-public/configmaps",
        &map("a", "b"),
    )
    .await;
}
