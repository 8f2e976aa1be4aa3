//! The webhooks for authorization and for audit events.

use super::loopback::{Loopback, must, send};
use super::{MAPS, NONE, TRANSACTIONS, assert_says, map, until};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{
    ApiServer, ApiServerConfig, AuditThrottle, AuditTruncation, AuditWebhook, AuditWebhookMode, Auditor,
    AuthorizationWebhooks, LoopbackClient,
};
use axum::body::Body;
use json_tree::{Value, json};
use raft_store::{Env, Store, StoreOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tower::ServiceExt as _;

const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles";

fn kubeconfig(folder: &Path, hook: &Loopback) -> PathBuf {
    let cluster = json!({"server": format!("https://127.0.0.1:{}/", hook.port), "certificate-authority-data": hook.bundle});

    let file = json!({
        "current-context": "a", "contexts": [{"name": "a", "context": {"cluster": "a"}}],
        "clusters": [{"name": "a", "cluster": cluster}],
    });

    std::fs::write(folder.join("hook"), file.to_string()).expect("written");
    folder.join("hook")
}

async fn start(config: ApiServerConfig) -> (ApiServer, LoopbackClient) {
    let api = ApiServer::new(
        config,
        Store::open(StoreOptions::in_memory(), Env::system())
            .await
            .expect("a store"),
    );

    api.bootstrap().await;
    let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    (api, admin)
}

/// Allows `guest` everything in the namespace `default` except `escalate`, and `builder` also that. Denies `staff` the
/// namespace `kube-system`, and `banned` everything. Fails for the ConfigMap `broken`.
fn decide(_: &http::request::Parts, review: &Value) -> (u16, Value) {
    let user = review["spec"]["user"].as_str().unwrap_or_default();
    let asked = &review["spec"]["resourceAttributes"];

    let status = match (user, asked["namespace"].as_str().unwrap_or_default()) {
        _ if asked["name"] == "broken" => return (503, Value::Null),
        ("guest", "default") => json!({"allowed": asked["verb"] != "escalate"}),
        ("builder", "default") => json!({"allowed": true}),
        ("builder", "") => json!({"allowed": asked["verb"] == "impersonate"}),
        ("staff", "kube-system") | ("banned", _) => {
            json!({"allowed": false, "denied": true, "reason": "not here"})
        }
        _ => json!({"allowed": false}),
    };

    (200, json!({"kind": "SubjectAccessReview", "status": status}))
}

/// A server that asks the webhook before RBAC, which allows `staff`, `banned` and `skipped` everything.
async fn guarded(failure_policy: &str, is_cached: bool) -> (Loopback, impl Fn(&str) -> LoopbackClient) {
    let hook = Loopback::start(decide).await;
    let folder = tempfile::tempdir().expect("a folder");

    let webhook = json!({
        "timeout": "30s", "subjectAccessReviewVersion": "v1", "failurePolicy": failure_policy,
        "authorizedTTL": "1h", "unauthorizedTTL": "1h", "cacheAuthorizedRequests": is_cached,
        "connectionInfo": {"type": "KubeConfigFile", "kubeConfigFile": kubeconfig(folder.path(), &hook)},
        "matchConditionSubjectAccessReviewVersion": "v1", "matchConditions": [{"expression": "request.user != 'skipped'"}],
    });

    let file = json!({
        "apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthorizationConfiguration",
        "authorizers": [{"type": "Webhook", "name": "hook", "webhook": webhook}, {"type": "RBAC", "name": "rbac"}],
    });

    let read = access::authorizers(&file).expect("a valid file");

    let authorization_webhooks =
        Arc::new(AuthorizationWebhooks::new(read.webhooks).expect("a valid kubeconfig"));

    let (api, admin) = start(ApiServerConfig {
        authorizers: read.modes,
        authorization_webhooks,
        ..ApiServerConfig::new(ServiceAccountSigner::generate())
    })
    .await;

    let subjects = ["staff", "banned", "skipped"].map(|name| json!({"kind": "User", "name": name}));

    let binding = json!({
        "metadata": {"name": "all"}, "subjects": subjects,
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
    });

    must(
        &admin,
        201,
        "POST",
        "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings",
        &binding,
    )
    .await;

    let client = move |name: &str| api.local(UserInfo::authenticated(name, &[]), "test");
    until(async || send(&client("skipped"), "GET", MAPS, NONE).await.0 == 200).await;
    (hook, client)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_webhook_allows_and_denies_before_roles() {
    let (hook, client) = guarded("Deny", true).await;
    let guest = client("guest");
    let staff = client("staff");
    let system = "/api/v1/namespaces/kube-system/configmaps";
    must(&client("skipped"), 200, "GET", system, NONE).await;
    assert_eq!(hook.count(), 0, "the match condition excludes this user");

    for _ in 0..2 {
        must(&guest, 201, "POST", &format!("{MAPS}?dryRun=All"), &map("a", "1")).await;
        must(&guest, 403, "GET", system, NONE).await;
    }

    assert_eq!(hook.count(), 2, "both answers are cached");
    must(&staff, 200, "GET", MAPS, NONE).await;
    assert_says(&must(&staff, 403, "GET", system, NONE).await, "not here");

    assert_says(
        &must(&staff, 500, "GET", &format!("{MAPS}/broken"), NONE).await,
        "status 503",
    );

    let reviews = "/apis/authorization.k8s.io/v1";
    let review = json!({"spec": {"user": "banned", "nonResourceAttributes": {"verb": "get", "path": "/"}}});

    let answer = must(
        &staff,
        201,
        "POST",
        &format!("{reviews}/subjectaccessreviews"),
        &review,
    )
    .await;

    assert_eq!(
        answer["status"],
        json!({"allowed": false, "denied": true, "reason": "not here"})
    );

    let review = json!({"spec": {"namespace": "default"}});

    let answer = must(
        &staff,
        201,
        "POST",
        &format!("{reviews}/selfsubjectrulesreviews"),
        &review,
    )
    .await;

    assert_eq!(answer["status"]["incomplete"], true);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_check_of_a_request_asks_the_webhook() {
    let (hook, client) = guarded("NoOpinion", false).await;
    let guest = client("guest");
    let builder = client("builder");
    let staff = client("staff");
    must(&staff, 404, "GET", &format!("{MAPS}/broken"), NONE).await;
    must(&guest, 500, "GET", &format!("{MAPS}/broken"), NONE).await;
    let before = hook.count();

    for _ in 0..2 {
        must(&guest, 404, "GET", &format!("{MAPS}/none"), NONE).await;
    }

    assert_eq!(hook.count(), before + 2, "answers that allow are not cached");

    let role = json!({"metadata": {"name": "r"}, "rules": [{"apiGroups": [""], "resources": ["pods"], "verbs": ["get"]}]});
    must(&guest, 403, "POST", ROLES, &role).await;
    must(&builder, 201, "POST", ROLES, &role).await;

    for (user, expected) in [(&builder, 200), (&guest, 403)] {
        let request = http::Request::get("/api/v1/nodes")
            .header("impersonate-user", "staff")
            .body(Body::empty());

        assert_eq!(
            user.clone().oneshot(request.unwrap()).await.unwrap().status(),
            expected
        );
    }

    let mut hidden = map("hidden", "1");
    hidden["metadata"]["namespace"] = "kube-system".into();
    let transaction = json!({"items": [{"create": hidden}]});
    must(&staff, 403, "POST", TRANSACTIONS, &transaction).await;
    must(&client("banned"), 403, "GET", "/kontiki/v1/changes", NONE).await;
    must(&client("skipped"), 200, "POST", TRANSACTIONS, &transaction).await;

    let sees = async |user: &LoopbackClient| {
        must(user, 200, "GET", "/kontiki/v1/changes", NONE)
            .await
            .to_string()
            .contains("hidden")
    };

    until(async || sees(&client("skipped")).await).await;
    assert!(!sees(&staff).await, "the history shows what the webhook denies");
}

/// A server whose audit webhook gets the reads of ConfigMaps in batches of two, and has room for three of a party.
async fn audited(hook: &Loopback, backoff: Duration) -> (ApiServer, LoopbackClient) {
    let policy = "{apiVersion: audit.k8s.io/v1, kind: Policy, omitStages: [RequestReceived], \
        rules: [{level: Metadata, users: [admin, ann], resources: [{resources: [configmaps]}]}]}";

    audited_by(hook, policy, |settings| settings.backoff = backoff).await
}

/// The same with another policy and changed settings.
async fn audited_by(
    hook: &Loopback,
    policy: &str,
    change: impl FnOnce(&mut AuditWebhook),
) -> (ApiServer, LoopbackClient) {
    let folder = tempfile::tempdir().expect("a folder");

    let mut settings = AuditWebhook {
        kubeconfig: kubeconfig(folder.path(), hook),
        buffer_max: 3,
        batch_max: 2,
        wait_max: Duration::from_secs(3600),
        backoff: Duration::ZERO,
        mode: AuditWebhookMode::Batch,
        throttle: None,
        truncation: None,
    };

    change(&mut settings);

    let audit = Auditor::without_file(Some(policy))
        .expect("a policy")
        .with_webhook(settings)
        .expect("a kubeconfig");

    start(ApiServerConfig {
        audit: Some(audit),
        ..ApiServerConfig::new(ServiceAccountSigner::generate())
    })
    .await
}

async fn dropped(admin: &LoopbackClient) -> String {
    sample(admin, "apiserver_audit_error_total{plugin=\"webhook\"} ").await
}

async fn sample(admin: &LoopbackClient, series: &str) -> String {
    let page = must(admin, 200, "GET", "/metrics", NONE).await;
    let mut lines = page.as_str().expect("a text").lines();

    lines
        .find_map(|line| line.strip_prefix(series))
        .expect("a metric")
        .into()
}

#[tokio::test]
async fn audit_events_are_sent_in_batches_and_at_the_end() {
    let hook = Loopback::start(|_, _| (200, Value::Null)).await;
    let (api, admin) = audited(&hook, Duration::ZERO).await;

    for name in ["a", "b", "c"] {
        must(&admin, 404, "GET", &format!("{MAPS}/{name}"), NONE).await;
    }

    until(async || hook.count() > 0).await;
    api.stop();
    api.flush_audit().await;
    let requests = hook.requests.lock().unwrap();
    assert_eq!(requests[0]["kind"], "EventList");

    let mut names: Vec<Value> = requests
        .iter()
        .map(|list| super::column(&list["items"], "/objectRef/name"))
        .collect();

    // The first batch is sent again if the server stopped before the answer.
    names.dedup();
    assert_eq!(json!(names), json!([["a", "b"], ["c"]]));
}

#[tokio::test]
async fn a_failing_audit_webhook_costs_events_and_no_requests() {
    let hook = Loopback::start(|_, _| (503, Value::Null)).await;
    let (api, admin) = audited(&hook, Duration::from_secs(3600)).await;

    for _ in 0..5 {
        must(&admin, 200, "GET", MAPS, NONE).await;
    }

    until(async || dropped(&admin).await == "2").await;

    must(
        &api.local(UserInfo::authenticated("ann", &[groups::MASTERS]), "test"),
        200,
        "GET",
        MAPS,
        NONE,
    )
    .await;

    must(&admin, 200, "GET", MAPS, NONE).await;
    assert_eq!(dropped(&admin).await, "3", "the event of another party has room");

    let hook = Loopback::start(|_, _| (400, Value::Null)).await;
    let (_, admin) = audited(&hook, Duration::ZERO).await;

    for _ in 0..2 {
        must(&admin, 200, "GET", MAPS, NONE).await;
    }

    until(async || dropped(&admin).await == "2").await;
    assert_eq!(hook.count(), 5, "a refused batch is repeated");
}

/// Records both stages of the administrator's requests for ConfigMaps, with their bodies.
const WITH_BODIES: &str = "{apiVersion: audit.k8s.io/v1, kind: Policy, \
    rules: [{level: RequestResponse, users: [admin], resources: [{resources: [configmaps]}]}]}";

/// The events that a webhook has got so far.
fn events(hook: &Loopback) -> Vec<Value> {
    let lists = hook.requests.lock().expect("no panic");

    lists
        .iter()
        .flat_map(|list| list["items"].as_array().expect("events").clone())
        .collect()
}

#[tokio::test]
async fn a_request_waits_for_a_blocking_audit_webhook_also_while_the_server_stops() {
    let hook = Loopback::start(|_, _| (200, Value::Null)).await;
    let (api, admin) = audited_by(&hook, WITH_BODIES, |settings| {
        settings.mode = AuditWebhookMode::BlockingStrict
    })
    .await;

    must(&admin, 201, "POST", MAPS, &map("a", "1")).await;
    let stages = super::column(&json!(events(&hook)), "/stage");
    assert_eq!(stages, json!(["RequestReceived", "ResponseComplete"]));

    api.stop();
    must(&admin, 200, "GET", MAPS, NONE).await;
    let last = events(&hook).pop().expect("an event");
    assert!(
        last["verb"] == "list" && last["stage"] == "ResponseComplete",
        "{last}"
    );
}

#[tokio::test]
async fn only_the_strict_mode_refuses_a_request_without_its_audit_event() {
    for (mode, code, code_of_read, refusals) in [
        (AuditWebhookMode::Blocking, 201, 200, "0"),
        (AuditWebhookMode::BlockingStrict, 500, 404, "1"),
    ] {
        let hook = Loopback::start(|_, _| (503, Value::Null)).await;
        let (api, admin) = audited_by(&hook, WITH_BODIES, |settings| settings.mode = mode).await;
        must(&admin, code, "POST", MAPS, &map("a", "1")).await;
        assert!(hook.count() >= 5, "the request has waited for all attempts");

        let unaudited = api.local(UserInfo::authenticated("ann", &[groups::MASTERS]), "test");
        must(&unaudited, code_of_read, "GET", &format!("{MAPS}/a"), NONE).await;
        assert_eq!(
            sample(&admin, "apiserver_audit_requests_rejected_total ").await,
            refusals
        );
    }
}

#[tokio::test]
async fn large_audit_events_lose_their_bodies_or_are_dropped() {
    let hook = Loopback::start(|_, _| (200, Value::Null)).await;

    let (api, admin) = audited_by(&hook, WITH_BODIES, |settings| {
        settings.buffer_max = 100;
        settings.batch_max = 100;

        settings.truncation = Some(AuditTruncation {
            event_bytes_max: 2500,
            batch_bytes_max: 2500,
        });
    })
    .await;

    let long = "x".repeat(3000);
    must(&admin, 201, "POST", MAPS, &map("small", "1")).await;
    must(&admin, 201, "POST", MAPS, &map("large", &long)).await;
    must(&admin, 200, "GET", &format!("{MAPS}?{long}"), NONE).await;
    api.flush_audit().await;

    let completed = |name: &str| {
        let mut all = events(&hook).into_iter();
        all.find(|event| event["objectRef"]["name"] == name)
            .expect("an event")
    };

    let small = completed("small");
    assert!(small["requestObject"].is_object() && small["annotations"]["audit.k8s.io/truncated"].is_null());

    let large = completed("large");
    assert!(large["requestObject"].is_null() && large["responseObject"].is_null());
    assert_eq!(large["annotations"]["audit.k8s.io/truncated"], "true");

    assert_eq!(
        sample(&admin, "apiserver_audit_error_total{plugin=\"truncate\"} ").await,
        "2"
    );
    let lists = hook.requests.lock().unwrap();
    assert!(lists.len() > 1 && lists.iter().all(|list| list["items"].to_string().len() <= 2500));
}

#[tokio::test]
async fn a_throttled_audit_webhook_gets_its_burst_and_later_events_wait() {
    let hook = Loopback::start(|_, _| (200, Value::Null)).await;

    let (_api, admin) = audited_by(&hook, WITH_BODIES, |settings| {
        settings.throttle = Some(AuditThrottle { rate: 1e-6, burst: 1 });
    })
    .await;

    // Each request has two events, which fill a batch. The buffer fills, because only the first batch leaves it.
    until(async || {
        must(&admin, 200, "GET", MAPS, NONE).await;
        hook.count() > 0 && dropped(&admin).await.parse::<u32>().expect("a number") > 10
    })
    .await;

    assert_eq!(hook.count(), 1);
}
