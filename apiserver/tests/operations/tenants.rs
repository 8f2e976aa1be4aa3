//! Which part of the past a user may read: that of the own namespace since the permission, and as a node none.

mod claims;
mod flood;

use super::loopback::{must, send};
use super::{NONE, assert_says, column, map, object, revision, server};
use access::{UserInfo, groups};
use apiserver::{ApiServer, LoopbackClient};
use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http_body_util::BodyExt as _;
use json_tree::{Value, json};
use tower::ServiceExt as _;

const SHOP: &str = "/api/v1/namespaces/shop";
const MAPS: &str = "/api/v1/namespaces/shop/configmaps";
const ONE: &str = "/api/v1/namespaces/shop/configmaps/one";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const UNDELETE_ONE: &str = "/kontiki/v1/undelete?namespace=shop&resource=configmaps&name=one";
const UNDELETE_SHOP: &str = "/kontiki/v1/undelete?resource=namespaces&name=shop";

/// Binds a user to a ClusterRole, in the namespace or the cluster that `bindings` belong to.
async fn bound(
    api: &ApiServer,
    admin: &LoopbackClient,
    bindings: &str,
    user: &str,
    role: &str,
) -> LoopbackClient {
    let binding = json!({
        "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role},
    });

    must(admin, 201, "POST", &format!("{RBAC}/{bindings}"), &binding).await;
    api.local(UserInfo::authenticated(user, &[]), "test")
}

/// Creates the namespace for a tenant.
async fn move_in(api: &ApiServer, admin: &LoopbackClient, tenant: &str) -> LoopbackClient {
    must(
        admin,
        201,
        "POST",
        "/api/v1/namespaces",
        &object("Namespace", "shop"),
    )
    .await;

    bound(
        api,
        admin,
        "namespaces/shop/rolebindings",
        tenant,
        "cluster-admin",
    )
    .await
}

/// Deletes the namespace, and does the work of its controller.
async fn move_out(admin: &LoopbackClient) {
    let mut namespace = must(admin, 200, "DELETE", SHOP, NONE).await;
    must(admin, 200, "DELETE", MAPS, NONE).await;

    must(
        admin,
        200,
        "DELETE",
        &format!("{RBAC}/namespaces/shop/rolebindings"),
        NONE,
    )
    .await;

    namespace["spec"]["finalizers"] = json!([]);
    must(admin, 200, "PUT", &format!("{SHOP}/finalize"), &namespace).await;
    must(admin, 404, "GET", SHOP, NONE).await;
}

async fn write(client: &LoopbackClient, value: &str) -> u64 {
    let (code, written) = send(
        client,
        "APPLY",
        &format!("{ONE}?fieldManager={value}&force=true"),
        &map("one", value),
    )
    .await;

    assert!(code < 300, "{written}");
    revision(&written)
}

async fn open(client: &LoopbackClient, path: &str) -> Body {
    let request = http::Request::get(path).body(Body::empty()).expect("a request");

    client
        .clone()
        .oneshot(request)
        .await
        .expect("never fails")
        .into_body()
}

/// The next event of a watch; null at its end.
async fn next(body: &mut Body) -> Value {
    let Some(frame) = body.frame().await else {
        return Value::Null;
    };

    serde_json::from_slice(&frame.expect("a frame").into_data().expect("data")).expect("an event")
}

/// The ways to the ConfigMap `one` at a revision on which the client gets to see a text.
async fn ways_to(client: &LoopbackClient, at: u64, text: &str) -> Vec<&'static str> {
    let token = URL_SAFE_NO_PAD.encode(json!({"v": "meta.k8s.io/v1", "rv": at, "start": "a"}).to_string());
    let list = format!("{MAPS}?fieldSelector=metadata.name=one");
    let exact = format!("{list}&resourceVersion={at}&resourceVersionMatch=Exact");
    let mut found = Vec::new();

    for (way, method, path) in [
        ("get", "GET", format!("{ONE}?at=rev:{at}")),
        ("list", "GET", format!("{list}&at=rev:{at}")),
        ("versions", "GET", format!("{ONE}?history=versions")),
        (
            "diff",
            "GET",
            format!("{ONE}?history=diff&from=rev:{at}&to=rev:{}", at - 1),
        ),
        ("changes", "GET", "/kontiki/v1/changes".to_owned()),
        ("exact", "GET", exact.clone()),
        ("page", "GET", format!("{list}&resourceVersion={at}&limit=5")),
        ("continue", "GET", format!("{list}&continue={token}")),
        ("deletecollection", "DELETE", format!("{exact}&dryRun=All")),
    ] {
        found.extend(
            send(client, method, &path, NONE)
                .await
                .1
                .to_string()
                .contains(text)
                .then_some(way),
        );
    }

    let mut watch = open(client, &format!("{list}&watch=true&resourceVersion={}", at - 1)).await;

    found.extend(
        next(&mut watch)
            .await
            .to_string()
            .contains(text)
            .then_some("watch"),
    );

    found
}

const HISTORY: [&str; 5] = ["get", "list", "versions", "diff", "changes"];
const NO_WAY: [&str; 0] = [];

fn all_ways() -> Vec<&'static str> {
    [
        HISTORY,
        ["exact", "page", "continue", "deletecollection", "watch"],
    ]
    .concat()
}

#[tokio::test]
async fn a_tenant_cannot_read_what_an_earlier_namespace_held() {
    let (api, admin) = server().await;
    let first = move_in(&api, &admin, "first").await;
    let at = write(&first, "private").await;
    assert_eq!(ways_to(&first, at, "private").await, all_ways());
    move_out(&admin).await;
    let second = move_in(&api, &admin, "second").await;

    assert_eq!(ways_to(&second, at, "private").await, NO_WAY);
    must(&second, 404, "POST", UNDELETE_ONE, NONE).await;
    must(&second, 404, "POST", &format!("{UNDELETE_ONE}&at=rev:{at}"), NONE).await;
    must(&second, 404, "GET", &format!("{SHOP}?at=rev:{at}"), NONE).await;

    must(
        &second,
        410,
        "GET",
        &format!("{MAPS}?resourceVersion={at}&limit=1"),
        NONE,
    )
    .await;

    let label = json!({"metadata": {"labels": {"tenant": "second"}}});
    must(&admin, 200, "PATCH", SHOP, &label).await;
    let versions = must(&second, 200, "GET", &format!("{SHOP}?history=versions"), NONE).await;
    assert_eq!(column(&versions["versions"], "/change"), json!(["updated"]));
    let auditor = bound(&api, &admin, "clusterrolebindings", "auditor", "cluster-admin").await;
    assert_eq!(ways_to(&auditor, at, "private").await, all_ways());

    let own = write(&second, "mine").await;
    assert_eq!(ways_to(&second, at, "private").await, NO_WAY);
    must(&second, 200, "DELETE", ONE, NONE).await;
    assert_eq!(ways_to(&second, own, "mine").await, all_ways());
    must(&second, 200, "POST", UNDELETE_ONE, NONE).await;
}

#[tokio::test]
async fn the_history_of_a_user_begins_with_the_permission() {
    const BINDINGS: &str = "namespaces/shop/rolebindings";

    let (api, admin) = server().await;
    move_in(&api, &admin, "first").await;
    let role = format!("{RBAC}/clusterroles/reader");
    let rules = |resource: &str| json!([{"apiGroups": [""], "resources": [resource], "verbs": ["*"]}]);

    for (name, resource) in [("reader", "configmaps"), ("widened", "pods")] {
        let role = json!({"metadata": {"name": name}, "rules": rules(resource)});
        must(&admin, 201, "POST", &format!("{RBAC}/clusterroles"), &role).await;
    }

    let earlier = bound(&api, &admin, BINDINGS, "earlier", "reader").await;
    let widened = bound(&api, &admin, BINDINGS, "widened", "widened").await;
    let at = write(&admin, "private").await;
    let last = write(&admin, "deleted").await;
    must(&admin, 200, "DELETE", ONE, NONE).await;

    let later = bound(&api, &admin, BINDINGS, "later", "reader").await;
    let everywhere = bound(&api, &admin, "clusterrolebindings", "everywhere", "reader").await;
    let added = api.local(UserInfo::authenticated("added", &[]), "test");
    let subjects =
        json!({"subjects": [{"kind": "User", "name": "earlier"}, {"kind": "User", "name": "added"}]});
    must(
        &admin,
        200,
        "PATCH",
        &format!("{RBAC}/{BINDINGS}/earlier"),
        &subjects,
    )
    .await;
    let wider = json!({"rules": rules("configmaps")});
    must(
        &admin,
        200,
        "PATCH",
        &format!("{RBAC}/clusterroles/widened"),
        &wider,
    )
    .await;
    must(
        &admin,
        200,
        "PATCH",
        &role,
        &json!({"metadata": {"labels": {"a": "b"}}}),
    )
    .await;

    // Later changes of the binding and the role take nothing away.
    assert_eq!(ways_to(&earlier, at, "private").await, all_ways());
    let newcomers = [&later, &everywhere, &added, &widened];

    for user in newcomers {
        assert_eq!(ways_to(user, at, "private").await, NO_WAY);
        must(user, 404, "POST", UNDELETE_ONE, NONE).await;
        must(user, 404, "POST", &format!("{UNDELETE_ONE}&at=rev:{last}"), NONE).await;
    }

    let own = write(&admin, "shared").await;
    let revert = format!("/kontiki/v1/revert?namespace=shop&resource=configmaps&name=one&to=rev:{at}");

    for user in newcomers {
        assert_eq!(ways_to(user, own, "shared").await, all_ways());
        assert_says(
            &must(user, 410, "POST", &revert, NONE).await,
            "begins with your permission",
        );

        let versions = must(user, 200, "GET", &format!("{ONE}?history=versions"), NONE).await;
        assert_eq!(column(&versions["versions"], "/change"), json!(["created"]));
        assert!(versions["since"]["revision"].as_u64() > Some(last), "{versions}");
    }

    // Nothing has changed between this revision and the binding.
    let newest = bound(&api, &admin, BINDINGS, "newest", "reader").await;
    let mut watch = open(&newest, &format!("{MAPS}?watch=true&resourceVersion={own}")).await;
    write(&admin, "next").await;
    assert_eq!(next(&mut watch).await["type"], "MODIFIED");
}

#[tokio::test]
async fn a_watch_may_begin_before_the_first_namespace_but_ends_with_it() {
    let (api, admin) = server().await;
    let before = revision(&must(&admin, 200, "GET", MAPS, NONE).await);
    let first = move_in(&api, &admin, "first").await;
    let mut watch = open(&first, &format!("{MAPS}?watch=true&resourceVersion={before}")).await;
    write(&first, "mine").await;
    assert_eq!(next(&mut watch).await["type"], "ADDED");
    move_out(&admin).await;
    write(&move_in(&api, &admin, "second").await, "private").await;
    assert_eq!(next(&mut watch).await["type"], "DELETED");
    assert_eq!(next(&mut watch).await, Value::Null);
}

#[tokio::test]
async fn a_watch_ends_with_the_last_role_that_allows_it() {
    let (api, admin) = server().await;
    let user = move_in(&api, &admin, "kim").await;
    bound(&api, &admin, "clusterrolebindings", "kim", "cluster-admin").await;
    let at = write(&admin, "first").await;
    let from = format!("watch=true&resourceVersion={at}");
    let mut everywhere = open(&user, &format!("/api/v1/configmaps?{from}")).await;
    let mut own = open(&user, &format!("{MAPS}?{from}")).await;
    let mut namespace = open(&user, &format!("/api/v1/namespaces?{from}")).await;

    must(
        &admin,
        200,
        "DELETE",
        &format!("{RBAC}/clusterrolebindings/kim"),
        NONE,
    )
    .await;
    write(&admin, "second").await;
    assert_eq!(next(&mut everywhere).await, Value::Null);
    assert_eq!(next(&mut own).await["type"], "MODIFIED");

    must(
        &admin,
        200,
        "DELETE",
        &format!("{RBAC}/namespaces/shop/rolebindings/kim"),
        NONE,
    )
    .await;
    write(&admin, "private").await;
    assert_eq!(next(&mut own).await, Value::Null);

    // As for `kubectl delete namespace`.
    move_out(&admin).await;
    assert_eq!(next(&mut namespace).await["type"], "MODIFIED");
}

#[tokio::test]
async fn an_undeleted_namespace_has_its_own_past_and_no_other() {
    let (api, admin) = server().await;
    let first = move_in(&api, &admin, "first").await;
    let old = write(&first, "early").await;
    let own = write(&first, "late").await;
    move_out(&admin).await;
    let foreign = write(&move_in(&api, &admin, "second").await, "private").await;
    move_out(&admin).await;

    // The second undelete continues the namespace that the first one has created.
    for query in [format!("&at=rev:{own}"), String::new()] {
        must(&admin, 200, "POST", &format!("{UNDELETE_SHOP}{query}"), NONE).await;
        assert_eq!(ways_to(&first, old, "early").await, HISTORY);
        assert_eq!(ways_to(&first, foreign, "private").await, NO_WAY);
        let versions = must(&first, 200, "GET", &format!("{ONE}?history=versions"), NONE).await;
        assert_eq!(versions["versions"][0]["request"], "undelete");
        move_out(&admin).await;
    }

    assert_eq!(
        ways_to(&move_in(&api, &admin, "third").await, old, "early").await,
        NO_WAY
    );
}

#[tokio::test]
async fn the_right_to_create_namespaces_does_not_open_their_past() {
    let (api, admin) = server().await;
    let rules = json!([{"apiGroups": [""], "resources": ["namespaces"], "verbs": ["get", "create"]}]);
    let role = json!({"metadata": {"name": "founder"}, "rules": rules});
    must(&admin, 201, "POST", &format!("{RBAC}/clusterroles"), &role).await;
    let founder = bound(&api, &admin, "clusterrolebindings", "founder", "founder").await;

    let empty = revision(
        &must(
            &admin,
            201,
            "POST",
            "/api/v1/namespaces",
            &object("Namespace", "shop"),
        )
        .await,
    );

    let at = write(&admin, "private").await;
    move_out(&admin).await;

    must(&founder, 403, "POST", UNDELETE_SHOP, NONE).await;

    let report = must(
        &founder,
        200,
        "POST",
        &format!("{UNDELETE_SHOP}&at=rev:{empty}"),
        NONE,
    )
    .await;

    assert!(
        report["warnings"].to_string().contains("without its history"),
        "{report}"
    );

    bound(
        &api,
        &admin,
        "namespaces/shop/rolebindings",
        "founder",
        "cluster-admin",
    )
    .await;

    assert_eq!(ways_to(&founder, at, "private").await, NO_WAY);
}

#[tokio::test]
async fn a_node_reads_only_the_present_of_what_its_pods_need() {
    let (api, admin) = server().await;
    move_in(&api, &admin, "tenant").await;
    let old = write(&admin, "private").await;
    let present = write(&admin, "needed").await;

    must(
        &admin,
        201,
        "POST",
        &format!("{SHOP}/serviceaccounts"),
        &object("ServiceAccount", "default"),
    )
    .await;

    let container = json!({"name": "c", "image": "i", "envFrom": [{"configMapRef": {"name": "one"}}]});
    let pod = json!({"metadata": {"name": "p"}, "spec": {"nodeName": "n", "containers": [container]}});
    must(&admin, 201, "POST", &format!("{SHOP}/pods"), &pod).await;
    let node = api.local(UserInfo::authenticated("system:node:n", &[groups::NODES]), "test");

    must(&node, 200, "GET", ONE, NONE).await;
    assert_eq!(ways_to(&node, old, "private").await, NO_WAY);

    for path in [
        format!("{ONE}?history=blame"),
        format!("/api/v1/pods?fieldSelector=spec.nodeName=n&at=rev:{old}"),
    ] {
        assert_says(
            &must(&node, 403, "GET", &path, NONE).await,
            "a node cannot read earlier versions",
        );
    }

    let after = |at: u64| format!("watch=true&resourceVersion={at}&fieldSelector");
    let mut pods = open(&node, &format!("/api/v1/pods?{}=spec.nodeName=n", after(old))).await;
    assert_eq!(next(&mut pods).await["type"], "ADDED");

    let mut watch = open(&node, &format!("{MAPS}?{}=metadata.name=one", after(present))).await;
    write(&admin, "rotated").await;
    assert_eq!(next(&mut watch).await["object"]["data"]["value"], "rotated");

    must(
        &admin,
        200,
        "DELETE",
        &format!("{SHOP}/pods/p?gracePeriodSeconds=0"),
        NONE,
    )
    .await;

    write(&admin, "private").await;
    assert_eq!(next(&mut watch).await, Value::Null);
}

#[tokio::test]
async fn an_undelete_is_repeated_with_an_earlier_moment_but_not_into_the_namespace_of_another() {
    let (api, admin) = server().await;
    let tenant = move_in(&api, &admin, "first").await;
    let earlier = format!("{UNDELETE_SHOP}&at=rev:{}", write(&tenant, "uninstalled").await);
    must(&tenant, 200, "DELETE", ONE, NONE).await;
    must(&admin, 409, "POST", &earlier, NONE).await;
    move_out(&admin).await;
    must(&admin, 200, "POST", UNDELETE_SHOP, NONE).await;
    must(&admin, 404, "GET", ONE, NONE).await;
    must(&admin, 200, "POST", &earlier, NONE).await;
    must(&admin, 200, "GET", ONE, NONE).await;
    must(&admin, 409, "POST", &earlier, NONE).await;

    move_out(&admin).await;
    move_in(&api, &admin, "second").await;
    must(&admin, 409, "POST", &earlier, NONE).await;
}

#[tokio::test]
async fn pushed_images_come_back_only_with_their_own_namespace() {
    use api_objects::images::{PushedImageRecord, prefix};
    let (api, admin) = server().await;

    let uid = async || {
        must(&admin, 200, "GET", SHOP, NONE).await["metadata"]["uid"]
            .as_str()
            .expect("a uid")
            .to_owned()
    };

    move_in(&api, &admin, "first").await;
    let first = uid().await;
    let maps = "/api/v1/namespaces/kube-system/configmaps";
    let name = prefix("shop") + "a";

    let record = json!(PushedImageRecord {
        namespace_uid: first.clone(),
        ..PushedImageRecord::default()
    })
    .to_string();

    must(
        &admin,
        201,
        "POST",
        maps,
        &json!({"metadata": {"name": name}, "data": {"record": record}}),
    )
    .await;

    for is_own in [true, false] {
        move_out(&admin).await;

        if !is_own {
            move_in(&api, &admin, "second").await;
            move_out(&admin).await;
        }

        must(&admin, 200, "POST", UNDELETE_SHOP, NONE).await;

        let record = PushedImageRecord::of(&must(&admin, 200, "GET", &format!("{maps}/{name}"), NONE).await)
            .expect("a record");

        assert_eq!(record.belongs_to(&uid().await), is_own);

        assert!(
            record.belongs_to(&first),
            "a restore can bring the first uid back"
        );
    }
}
