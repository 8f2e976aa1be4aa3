//! Deployments, ReplicaSets and ReplicationControllers with refused requests and caches that are behind.

use json_tree::{Value, json};

use super::{Cluster, deletion, owner, workload};
use crate::ControllerName;
use crate::tests::pass;

/// A set with another template than [`workload`], and with available pods.
fn old_set(replicas: i32, owners: Value) -> Value {
    let mut set = workload(replicas);
    let annotations = json!({ "deployment.kubernetes.io/revision": "1", "cause": "first" });

    set["metadata"] =
        json!({ "labels": { "app": "db" }, "annotations": annotations, "ownerReferences": owners });

    set["spec"]["template"]["spec"]["hostname"] = "old".into();
    set["status"] = json!({ "replicas": replicas, "availableReplicas": replicas });
    set
}

#[tokio::test(start_paused = true)]
async fn an_old_set_keeps_its_pods_while_the_new_one_is_refused() {
    let cluster = Cluster::start(ControllerName::Deployment, &["POST replicasets"]);

    cluster.put(
        "replicasets",
        "old",
        old_set(2, owner("apps/v1", "Deployment", "web")),
    );

    let mut web = workload(2);
    web["spec"]["progressDeadlineSeconds"] = 600.into();

    web["spec"]["strategy"] =
        json!({ "type": "RollingUpdate", "rollingUpdate": { "maxSurge": 1, "maxUnavailable": 1 } });

    cluster.put("deployments", "web", web);
    pass(3).await;
    assert_eq!(cluster.api.get("replicasets", "old")["spec"]["replicas"], 2);

    assert_eq!(
        cluster.api.get("deployments", "web")["status"]["conditions"][0]["reason"],
        "ReplicaSetCreateError"
    );

    assert!(cluster.has_event("ReplicaSetCreateError"));
    cluster.refuse(&[]);
    pass(120).await;
    assert_eq!(cluster.api.get("replicasets", "old")["spec"]["replicas"], 1);
}

#[tokio::test(start_paused = true)]
async fn a_deployment_adopts_and_releases_sets_until_it_is_deleted() {
    let cluster = Cluster::start(ControllerName::Deployment, &[]);
    cluster.put("replicasets", "old", old_set(0, Value::Null));
    let mut web = workload(0);
    web["spec"]["paused"] = true.into();
    cluster.put("deployments", "web", web);
    pass(5).await;
    assert_eq!(cluster.owner_of("replicasets", "old"), "web");

    let label = |app: &str| {
        cluster.put(
            "replicasets",
            "old",
            json!({ "metadata": { "labels": { "app": app } } }),
        )
    };

    label("other");
    pass(5).await;
    assert_eq!(cluster.owner_of("replicasets", "old"), Value::Null);

    cluster.refuse(&["WATCH deployments"]);
    cluster.put("deployments", "web", deletion());

    cluster.put(
        "deployments",
        "web",
        json!({ "metadata": { "generation": 2 }, "spec": { "paused": false } }),
    );

    label("db");
    pass(5).await;
    cluster.refuse(&[]);
    pass(5).await;

    assert_eq!(
        (
            cluster.names("replicasets"),
            cluster.owner_of("replicasets", "old")
        ),
        ("old".to_owned(), Value::Null)
    );

    assert_eq!(
        cluster.api.get("deployments", "web")["status"]["observedGeneration"],
        2
    );
}

#[tokio::test(start_paused = true)]
async fn a_deployment_with_an_empty_selector_gets_a_warning() {
    let cluster = Cluster::start(ControllerName::Deployment, &[]);

    cluster.put(
        "deployments",
        "web",
        json!({ "spec": { "replicas": 1, "selector": {} } }),
    );

    pass(3).await;
    assert!(cluster.has_event("SelectingAll") && cluster.names("replicasets").is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_rollback_annotation_restores_a_template_and_its_annotations() {
    let cluster = Cluster::start(ControllerName::Deployment, &[]);

    cluster.put(
        "replicasets",
        "old",
        old_set(0, owner("apps/v1", "Deployment", "web")),
    );

    cluster.put("deployments", "web", workload(0));

    for (revision, reason, hostname, cause) in [
        ("7", "DeploymentRollbackRevisionNotFound", Value::Null, "second"),
        ("2", "DeploymentRollbackTemplateUnchanged", Value::Null, "second"),
        ("0", "DeploymentRollback", json!("old"), "first"),
    ] {
        pass(5).await;
        let annotations = json!({ "deprecated.deployment.rollback.to": revision, "cause": "second" });

        cluster.put(
            "deployments",
            "web",
            json!({ "metadata": { "annotations": annotations } }),
        );

        pass(5).await;
        let web = cluster.api.get("deployments", "web");
        assert!(cluster.has_event(reason), "{reason}");
        assert_eq!(web["spec"]["template"]["spec"]["hostname"], hostname);
        assert_eq!(web["metadata"]["annotations"]["cause"], cause);
        assert!(web["metadata"]["annotations"]["deprecated.deployment.rollback.to"].is_null());
    }
}

#[tokio::test(start_paused = true)]
async fn ended_and_terminating_pods_are_replaced() {
    for (controller, resource, (version, kind), terminating) in [
        (
            ControllerName::ReplicaSet,
            "replicasets",
            ("apps/v1", "ReplicaSet"),
            json!(1),
        ),
        (
            ControllerName::ReplicationController,
            "replicationcontrollers",
            ("v1", "ReplicationController"),
            Value::Null,
        ),
    ] {
        let cluster = Cluster::start(controller, &[]);

        for name in ["ended", "leaving", "running"] {
            cluster.add_pod(name, "db", owner(version, kind, "db"));
        }

        cluster.put("pods", "ended", json!({ "status": { "phase": "Failed" } }));
        cluster.put("pods", "leaving", deletion());
        let mut set = workload(3);

        if version == "v1" {
            set["spec"]["selector"] = json!({ "app": "db" });
        }

        cluster.put(resource, "db", set);
        pass(5).await;
        let status = &cluster.api.get(resource, "db")["status"];
        assert_eq!(cluster.api.all("pods").len(), 5, "{kind}");

        assert_eq!(
            (&status["replicas"], &status["terminatingReplicas"]),
            (&json!(3), &terminating)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_deletion_does_not_keep_other_pods() {
    let cluster = Cluster::start(ControllerName::ReplicaSet, &["DELETE a"]);

    for name in ["a", "b", "c"] {
        cluster.add_pod(name, "db", owner("apps/v1", "ReplicaSet", "db"));
    }

    cluster.put("replicasets", "db", workload(0));
    pass(3).await;
    assert_eq!(cluster.names("pods"), "a");

    assert_eq!(
        cluster.api.get("replicasets", "db")["status"]["conditions"][0]["reason"],
        "FailedDelete"
    );
}

#[tokio::test(start_paused = true)]
async fn a_namespace_that_is_being_deleted_causes_no_failure() {
    let cluster = Cluster::start(ControllerName::ReplicaSet, &["TERMINATING"]);
    cluster.put("replicasets", "db", workload(1));
    pass(3).await;
    assert!(cluster.names("pods").is_empty() && !cluster.has_event("FailedCreate"));

    assert_eq!(
        cluster.api.get("replicasets", "db")["status"],
        json!({ "replicas": 0, "terminatingReplicas": 0 })
    );
}

#[tokio::test(start_paused = true)]
async fn a_cache_that_is_behind_causes_no_further_pods() {
    let cluster = Cluster::start(ControllerName::ReplicaSet, &[]);
    pass(1).await;
    cluster.refuse(&["WATCH pods", "CONFLICT db"]);
    cluster.put("replicasets", "db", workload(1));
    pass(10).await;
    let sent = cluster.requests.lock().unwrap().clone();
    let about_set: Vec<&String> = sent.iter().filter(|request| request.ends_with(" db")).collect();
    assert_eq!(about_set, ["PUT db", "GET db", "PUT db"]);
    assert_eq!(cluster.api.all("pods").len(), 1);

    // The garbage collector orphans the pod of a set whose deletion the controller has not seen.
    cluster.refuse(&[]);
    pass(5).await;
    cluster.refuse(&["WATCH replicasets"]);
    cluster.put("replicasets", "db", deletion());
    let pod = cluster.names("pods");

    cluster
        .api
        .merge("pods", &pod, json!({ "metadata": { "ownerReferences": null } }));

    pass(5).await;

    assert_eq!(
        (cluster.owner_of("pods", &pod), cluster.names("pods")),
        (Value::Null, pod)
    );
}
