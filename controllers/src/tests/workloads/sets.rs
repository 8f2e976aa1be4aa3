//! StatefulSets, DaemonSets and their revisions.

use json_tree::{Value, json};

use super::{CLAIMS, Cluster, deletion, owner, parallel_set, workload};
use crate::ControllerName;
use crate::tests::{add_node, pass};

const REVISIONS: &str = "controllerrevisions";
const HASH: &str = "controller-revision-hash";

/// A change that only causes another step.
fn touch() -> Value {
    json!({ "metadata": { "labels": { "touched": "yes" } } })
}

#[tokio::test(start_paused = true)]
async fn a_stateful_set_keeps_its_pods_and_reports_them_while_a_creation_fails() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &["POST db-0"]);

    for name in ["db-1", "db-5", "stranger"] {
        cluster.add_pod(name, "db", owner("apps/v1", "StatefulSet", "db"));
    }

    cluster.put("statefulsets", "db", parallel_set(2));
    pass(5).await;
    assert_eq!(cluster.names("pods"), "db-1 db-5 stranger");
    assert_eq!(cluster.owner_of("pods", "stranger"), Value::Null);
    assert_eq!(cluster.api.get("statefulsets", "db")["status"]["replicas"], 2);

    assert_eq!(
        cluster.api.get("pods", "db-1")["metadata"]["labels"]["statefulset.kubernetes.io/pod-name"],
        "db-1"
    );

    assert_eq!(
        cluster.api.get(CLAIMS, "data-db-0")["metadata"]["labels"],
        json!({ "app": "db" })
    );
}

#[tokio::test(start_paused = true)]
async fn a_deleted_stateful_set_reports_its_pods_and_creates_nothing() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &[]);
    cluster.put("statefulsets", "db", parallel_set(2));
    pass(5).await;
    assert_eq!(cluster.api.get("statefulsets", "db")["status"]["replicas"], 2);

    cluster.put(
        "statefulsets",
        "db",
        json!({ "metadata": { "deletionTimestamp": "2026-01-01T00:00:00Z" } }),
    );

    pass(5).await;
    cluster.api.delete(REVISIONS, &cluster.names(REVISIONS));
    cluster.api.delete("pods", "db-0");
    pass(5).await;
    assert_eq!(cluster.api.get("statefulsets", "db")["status"]["replicas"], 1);
    assert_eq!(cluster.names("pods"), "db-1");
    assert_eq!(cluster.names(REVISIONS), "");
}

#[tokio::test(start_paused = true)]
async fn an_orphaned_revision_is_adopted_and_a_foreign_one_is_a_collision() {
    let cluster = Cluster::start(ControllerName::StatefulSet, &[]);
    cluster.put("statefulsets", "db", workload(0));
    pass(5).await;
    let name = cluster.names(REVISIONS);

    // The set is created anew before the cache shows its revision as an orphan.
    cluster.refuse(&["WATCH controllerrevisions"]);

    cluster.api.merge(
        REVISIONS,
        &name,
        json!({ "metadata": { "ownerReferences": null } }),
    );

    cluster.api.merge(
        "statefulsets",
        "db",
        json!({ "metadata": { "uid": "second" }, "status": null }),
    );

    pass(5).await;
    cluster.refuse(&[]);
    pass(5).await;
    cluster.api.merge("statefulsets", "db", touch());
    pass(5).await;

    assert_eq!(
        (cluster.names(REVISIONS), cluster.owner_of(REVISIONS, &name)),
        (name.clone(), json!("second"))
    );

    cluster.api.merge(
        REVISIONS,
        &name,
        json!({ "metadata": { "ownerReferences": owner("apps/v1", "DaemonSet", "db") } }),
    );

    pass(2).await;
    cluster.api.merge("statefulsets", "db", touch());
    pass(5).await;
    assert_eq!(cluster.api.all(REVISIONS).len(), 2);

    assert_eq!(
        cluster.api.get("statefulsets", "db")["status"]["collisionCount"],
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_deletes_and_reports_while_a_creation_fails() {
    let cluster = Cluster::start(ControllerName::DaemonSet, &["POST pods"]);

    for node in ["a", "b"] {
        add_node(&cluster.api, node);
    }

    cluster.add_pod("misplaced", "db", owner("apps/v1", "DaemonSet", "db"));
    cluster.put("pods", "misplaced", json!({ "spec": { "nodeName": "b" } }));
    let mut set = workload(0);
    set["spec"]["template"]["spec"]["nodeSelector"] = json!({ "zone": "a" });
    cluster.put("daemonsets", "db", set);
    pass(3).await;
    assert_eq!(cluster.names("pods"), "");

    assert_eq!(
        cluster.api.get("daemonsets", "db")["status"]["desiredNumberScheduled"],
        1
    );
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_keeps_the_revisions_of_its_pods_and_of_its_template() {
    let cluster = Cluster::start(ControllerName::DaemonSet, &[]);
    let name = "d".repeat(253);
    add_node(&cluster.api, "a");
    cluster.put("daemonsets", &name, workload(0));

    for hostname in ["first", "second", "third"] {
        let spec = json!({ "revisionHistoryLimit": 0, "template": { "spec": { "hostname": hostname } } });
        cluster.put("daemonsets", &name, json!({ "spec": spec }));
        pass(5).await;
    }

    let mut revisions = cluster.api.all(REVISIONS);
    let names = cluster.names(REVISIONS);
    revisions.sort_by_key(|revision| revision["revision"].as_i64());

    let hostnames: Vec<&Value> = revisions
        .iter()
        .map(|one| &one["data"]["spec"]["template"]["spec"]["hostname"])
        .collect();

    assert_eq!(hostnames, ["first", "third"]);
    let newest = revisions[1]["metadata"]["name"].as_str().unwrap();
    assert!(newest.len() <= 253);
    cluster.api.delete(REVISIONS, newest);
    pass(5).await;
    assert_eq!(cluster.names(REVISIONS), names);
}

#[tokio::test(start_paused = true)]
async fn duplicate_revisions_are_merged_without_replacing_a_pod() {
    let cluster = Cluster::start(ControllerName::DaemonSet, &[]);
    add_node(&cluster.api, "a");
    let mut set = workload(0);
    set["spec"]["updateStrategy"] = json!({ "type": "RollingUpdate" });
    cluster.put("daemonsets", "db", set);
    pass(5).await;
    let pod = cluster.names("pods");
    let data = cluster.api.all(REVISIONS)[0]["data"].clone();

    cluster.put(
        REVISIONS,
        "twin",
        json!({ "metadata": { "labels": { "app": "db" } }, "revision": 9, "data": data }),
    );

    pass(2).await;
    cluster.put("daemonsets", "db", touch());
    pass(5).await;
    assert_eq!(cluster.api.get("pods", &pod)["metadata"]["labels"][HASH], "twin");

    assert_eq!(
        (cluster.names(REVISIONS), cluster.names("pods")),
        ("twin".to_owned(), pod)
    );
}

#[tokio::test(start_paused = true)]
async fn a_daemon_set_adopts_unless_it_is_being_deleted_or_selects_everything() {
    let cluster = Cluster::start(ControllerName::DaemonSet, &[]);
    add_node(&cluster.api, "a");
    cluster.add_pod("alone", "db", Value::Null);
    cluster.put("pods", "alone", json!({ "spec": { "nodeName": "a" } }));
    cluster.put("daemonsets", "all", json!({ "spec": { "selector": {} } }));
    cluster.put("daemonsets", "db", workload(0));
    pass(5).await;

    assert_eq!(
        (cluster.names("pods"), cluster.owner_of("pods", "alone")),
        ("alone".to_owned(), json!("db"))
    );

    assert!(cluster.has_event("SelectingAll"));
    cluster.put("daemonsets", "db", deletion());
    pass(2).await;
    cluster.api.delete("pods", "alone");
    pass(5).await;
    assert_eq!(cluster.names("pods"), "");
}
