//! Failures, warnings and the ends of logs outlive their pod, and are protected like their sources.

use super::loopback::{must, send};
use super::{NONE, column, until};
use access::seal::{Keyring, OsRandom};
use access::tokens::ServiceAccountSigner;
use access::{UserInfo, groups};
use apiserver::{ApiServer, ApiServerConfig, LoopbackClient};
use json_tree::{Value, json};
use raft_store::history::EVIDENCE;
use raft_store::{Env, Store, StoreOptions};
use std::sync::Arc;

const CORE: &str = "/api/v1/namespaces/default";
const POD: &str = "/api/v1/namespaces/default/pods/run";
const JOB: &str = "/apis/batch/v1/namespaces/default/jobs/invoices";
const REPORTS: &str = "/kontiki/v1/evidence";

async fn open() -> Store {
    let opening = Store::open(StoreOptions::in_memory(), Env::system());
    opening.await.expect("a memory store opens")
}

async fn start(store: &Store, keyring: &Arc<Keyring>) -> (ApiServer, LoopbackClient) {
    let mut config = ApiServerConfig::new(ServiceAccountSigner::generate());
    config.keyring = Some(keyring.clone());

    let api = ApiServer::new(config, store.clone());
    api.bootstrap().await;
    let admin = api.local(UserInfo::authenticated("admin", &[groups::MASTERS]), "test");
    (api, admin)
}

/// A user who may get and list these resources of the namespace from now on.
async fn reader(api: &ApiServer, admin: &LoopbackClient, name: &str, resources: &[&str]) -> LoopbackClient {
    let base = "/apis/rbac.authorization.k8s.io/v1/namespaces/default";
    let rules = json!([{"apiGroups": ["*"], "resources": resources, "verbs": ["get", "list"]}]);
    let role = json!({"metadata": {"name": name}, "rules": rules});

    let binding = json!({
        "metadata": {"name": name}, "subjects": [{"kind": "User", "name": name}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name},
    });

    must(admin, 201, "POST", &format!("{base}/roles"), &role).await;
    must(admin, 201, "POST", &format!("{base}/rolebindings"), &binding).await;
    api.local(UserInfo::authenticated(name, &[]), "test")
}

/// Creates a pod of a Job on the node `a`, and returns its uid.
async fn create_pod(admin: &LoopbackClient) -> Value {
    let account = json!({"metadata": {"name": "default"}});
    send(admin, "POST", &format!("{CORE}/serviceaccounts"), &account).await;

    let owner =
        json!({"apiVersion": "batch/v1", "kind": "Job", "name": "invoices", "uid": "j", "controller": true});

    let pod = json!({
        "metadata": {"name": "run", "ownerReferences": [owner]},
        "spec": {"nodeName": "a", "containers": [{"name": "c", "image": "i"}]},
    });

    must(admin, 201, "POST", &format!("{CORE}/pods"), &pod).await["metadata"]["uid"].take()
}

async fn fail(admin: &LoopbackClient, restarts: u32) {
    let ended = json!({"exitCode": 7 + restarts, "containerID": format!("containerd://{restarts}")});
    let status = json!({"name": "c", "restartCount": restarts, "state": {"terminated": ended}});
    let patch = json!({"status": {"containerStatuses": [status]}});
    must(admin, 200, "PATCH", &format!("{POD}/status"), &patch).await;
}

/// The report of a node about the run that has failed first.
fn log_report(uid: &Value, text: &str) -> Value {
    let log = json!({
        "container": "c", "id": "0", "exitCode": 7, "reason": "Error", "finishedAt": "2020-01-01T00:00:00Z",
        "isDeleting": true, "text": text,
    });

    json!({"namespace": "default", "pod": "run", "uid": uid, "content": {"log": log}})
}

async fn report(client: &LoopbackClient, path: &str) -> Value {
    must(client, 200, "GET", &format!("{path}?history=evidence"), NONE).await
}

async fn wait_for_entries(admin: &LoopbackClient, count: usize) {
    until(async || !report(admin, JOB).await["evidence"][count - 1].is_null()).await;
}

#[tokio::test]
async fn evidence_outlives_its_pod_and_is_read_with_the_permissions_for_its_sources() {
    let store = open().await;
    store.raise_feature_level().await.unwrap();
    let keyring = Arc::new(Keyring::generate(&mut OsRandom));
    let (api, admin) = start(&store, &keyring).await;

    let developer = reader(&api, &admin, "developer", &["jobs", "pods", "pods/log", "events"]).await;
    let without_logs = reader(&api, &admin, "without-logs", &["jobs", "pods"]).await;
    let without_pods = reader(&api, &admin, "without-pods", &["jobs"]).await;

    let uid = create_pod(&admin).await;
    fail(&admin, 0).await;

    for severity in ["Normal", "Warning"] {
        let event = json!({
            "metadata": {"generateName": "run"}, "type": severity, "reason": "Unhealthy", "message": "no answer",
            "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": "default", "name": "run", "uid": uid},
        });

        must(&admin, 201, "POST", &format!("{CORE}/events"), &event).await;
    }

    wait_for_entries(&admin, 2).await;
    must(&admin, 200, "DELETE", &format!("{CORE}/events"), NONE).await;
    must(
        &admin,
        200,
        "DELETE",
        &format!("{POD}?gracePeriodSeconds=0"),
        NONE,
    )
    .await;
    let latecomer = reader(&api, &admin, "latecomer", &["*"]).await;

    // The reports of the node arrive when the pod is gone.
    let log = log_report(&uid, "error 4711\n");
    let [own, other] = ["a", "b"].map(|name| api.local(UserInfo::node(name), "kubelet"));

    for stranger in [&other, &developer] {
        must(stranger, 403, "POST", REPORTS, &log).await;
    }

    must(&own, 200, "POST", REPORTS, &log).await;
    let peak = |memory: u64, cpu: u64| json!([{"container": "c", "memoryBytes": memory, "milliCores": cpu}]);

    for peaks in [peak(9, 1), peak(2, 5)] {
        let mut usage = log.clone();
        usage["content"] = json!({"peaks": peaks});
        must(&own, 200, "POST", REPORTS, &usage).await;
    }

    let failure = "container c failed with exit code 7";

    for path in [POD, JOB] {
        let found = report(&developer, path).await;
        let sentences = json!(["warning Unhealthy: no answer", failure]);

        assert_eq!(column(&found["evidence"], "/what"), sentences);
        assert_eq!(column(&found["evidence"], "/log"), json!([null, "error 4711\n"]));
        assert_eq!(found["peaks"], peak(9, 5));
    }

    let found = report(&without_logs, JOB).await;
    assert_eq!(column(&found["evidence"], "/what"), json!([failure]));
    assert!(!found.to_string().contains("error 4711"));

    for user in [&without_pods, &latecomer] {
        let found = report(user, JOB).await;
        assert_eq!([&found["evidence"], &found["peaks"]], [&json!([]); 2]);
    }

    let changes = must(&admin, 200, "GET", "/kontiki/v1/changes", NONE).await;
    assert!(!changes.to_string().contains(EVIDENCE));

    let state = store.frozen();
    assert!(state.view().resources().all(|name| &**name != EVIDENCE));

    let records = state
        .newest_changes()
        .filter(|change| &*change.key().resource == EVIDENCE);
    let are_sealed: Vec<_> = records
        .map(|change| change.entry.object.sealing.is_some())
        .collect();
    assert_eq!(are_sealed, [true; 10]);
}

#[tokio::test]
async fn the_next_leader_records_what_the_last_one_has_missed_and_nothing_twice() {
    let store = open().await;
    store.raise_feature_level().await.unwrap();
    let keyring = Arc::new(Keyring::generate(&mut OsRandom));
    let (api, admin) = start(&store, &keyring).await;

    create_pod(&admin).await;
    fail(&admin, 0).await;
    wait_for_entries(&admin, 1).await;

    // The server still answers requests, but its tasks have ended.
    api.stop();
    fail(&admin, 1).await;

    let (_api, admin) = start(&store, &keyring).await;
    wait_for_entries(&admin, 2).await;
    assert_eq!(
        column(&report(&admin, POD).await["evidence"], "/exitCode"),
        json!([8, 7])
    );

    let state = store.frozen();
    let changes = state
        .newest_changes()
        .filter(|change| &*change.key().resource == EVIDENCE);
    assert_eq!(changes.count(), 4, "each record is a creation and a deletion");
}

#[tokio::test]
async fn nothing_is_recorded_while_a_server_of_the_previous_release_may_run() {
    let store = open().await;
    let (api, admin) = start(&store, &Arc::new(Keyring::generate(&mut OsRandom))).await;
    let node = api.local(UserInfo::node("a"), "kubelet");

    let uid = create_pod(&admin).await;
    fail(&admin, 0).await;
    must(&node, 200, "POST", REPORTS, &log_report(&uid, "early\n")).await;
    assert_eq!(report(&admin, POD).await["evidence"], json!([]));

    let level = store.revision();
    store.raise_feature_level().await.unwrap();
    wait_for_entries(&admin, 1).await;

    let state = store.frozen();
    let mut earlier = state.newest_changes().filter(|change| change.revision <= level);
    assert!(earlier.all(|change| &*change.key().resource != EVIDENCE));
}

#[tokio::test]
async fn a_flood_of_logs_is_cut_and_adds_nothing_to_the_objects() {
    let store = open().await;
    store.raise_feature_level().await.unwrap();
    let (api, admin) = start(&store, &Arc::new(Keyring::generate(&mut OsRandom))).await;
    let node = api.local(UserInfo::node("a"), "kubelet");

    let uid = create_pod(&admin).await;
    let mut log = log_report(&uid, &format!("{}end", "x".repeat(20_000)));
    log["content"]["log"]["isDeleting"] = false.into();

    for _ in 0..40 {
        must(&node, 200, "POST", REPORTS, &log).await;
    }

    let found = report(&admin, POD).await;
    let entries = found["evidence"].as_array().unwrap();
    assert!(entries.iter().any(|entry| entry["type"] == "omitted"));

    let text = entries.iter().find_map(|entry| entry["log"].as_str()).unwrap();
    assert!(text.len() == 8192 && text.ends_with("end"));

    let state = store.frozen();
    let changes = state.newest_changes();
    let written = changes.filter(|change| &*change.key().resource == EVIDENCE);

    // The test may span two periods of the budget, each with eight logs and a note.
    assert!(written.count() <= 2 * 2 * 9);
    assert_eq!(state.view().bytes_of(EVIDENCE), 0);
}
