//! Jobs, pods, claims, and what is left to do until an application runs.

use super::*;

const WAYS: [RestoreMode; 2] = [RestoreMode::Restore, RestoreMode::Revert];

fn job(is_finished: bool, spec: Value) -> Stored {
    let status = if is_finished { "True" } else { "False" };

    let condition =
        json!({"type": "Complete", "status": status, "lastTransitionTime": "2026-01-01T11:00:00Z"});

    object(
        "jobs/j j",
        json!({"spec": spec, "status": {"conditions": [condition]}}),
    )
}

fn template(image: &str) -> Value {
    json!({"spec": {"containers": [{"name": "c", "image": image}]}})
}

#[test]
fn a_job_runs_again_only_with_a_warning() {
    let [running, finished] = [false, true].map(|is_finished| [job(is_finished, json!({}))]);
    run(RestoreMode::Restore, "*", &running, &finished).is(&["= jobs/j"]);

    run(RestoreMode::Revert, "jobs/j", &running, &finished).has(
        "jobs/j",
        "/status/conditions/0/status",
        json!("True"),
    );

    run(RestoreMode::Restore, "*", &running, &[]).is(&["+ jobs/j", "! jobs/j runs again"]);
    run(RestoreMode::Restore, "*", &finished, &[]).is(&["+ jobs/j"]);
    run(RestoreMode::Undelete, "*", &finished, &[]).is(&["+ jobs/j", "! jobs/j runs again"]);
    let expiring = |seconds: u32| [job(true, json!({"ttlSecondsAfterFinished": seconds}))];
    run(RestoreMode::Restore, "*", &expiring(86_400), &[]).is(&["+ jobs/j"]);
    run(RestoreMode::Restore, "*", &expiring(60), &[]).is(&["! jobs/j is left out…ttlSecondsAfterFinished"]);

    run(RestoreMode::Restore, "jobs/j", &expiring(60), &[])
        .is(&["+ jobs/j", "! jobs/j comes back without"])
        .has("jobs/j", "/spec", json!({}));
}

#[test]
fn the_last_run_of_a_cron_job_does_not_go_back() {
    let hourly = |last: &str, suspend: bool| {
        let status = json!({"lastScheduleTime": format!("2026-01-01T{last}:00:00Z")});

        object(
            "cronjobs/c c",
            json!({"spec": {"schedule": "0 * * * *", "suspend": suspend}, "status": status}),
        )
    };

    let then = [
        hourly("09", false),
        owned(job(false, json!({})), "batch/v1 CronJob c c"),
    ];

    run(RestoreMode::Restore, "*", &then, &[hourly("12", false)]).is(&[]);

    run(RestoreMode::Restore, "*", &then, &[])
        .is(&["+ cronjobs/c", "! cronjobs/c skips the runs"])
        .has("cronjobs/c", "/status/lastScheduleTime", json!(NOW));

    for way in WAYS {
        run(way, "cronjobs/c", &then, &[hourly("10", true)])
            .is(&["~ cronjobs/c", "! cronjobs/c starts a Job at once"]);
    }
}

#[test]
fn a_pod_begins_anew_or_is_left_to_its_controller() {
    let pod = |phase: &str| {
        let spec = json!({"nodeName": "n", "restartPolicy": "Never"});
        let managers = json!([{"fieldsV1": {}}]);

        object(
            "pods/p p",
            json!({"metadata": {"managedFields": managers}, "spec": spec, "status": {"phase": phase, "podIP": "10.0.0.1"}}),
        )
    };

    let node = [plain("nodes/n n")];

    run(RestoreMode::Restore, "*", &[pod("Running")], &node)
        .is(&["+ pods/p", "! pods/p runs again"])
        .has("pods/p", "/status", json!({"phase": "Pending"}))
        .has("pods/p", "/spec/nodeName", Value::Null);

    run(RestoreMode::Restore, "*", &[pod("Succeeded")], &node).is(&["+ pods/p"]);
    run(RestoreMode::Restore, "*", &[pod("Succeeded")], &[]).is(&["! pods/p is left out"]);
    run(RestoreMode::Undelete, "*", &[pod("Succeeded")], &node).is(&["+ pods/p", "! pods/p runs again"]);

    let then = [
        plain("statefulsets/db s"),
        owned(pod("Running"), "apps/v1 StatefulSet db s"),
        owned(plain("persistentvolumeclaims/p-scratch c"), "v1 Pod p p"),
    ];

    for way in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(way, "*", &then, &node).is(&["+ statefulsets/db"]);
    }
}

#[test]
fn the_lock_of_a_pod_does_not_outlive_it() {
    let lock = |pod: &str| {
        let owners = json!([{"apiVersion": "v1", "kind": "Pod", "name": pod, "uid": pod}]);

        object(
            &format!("configmaps/lock {pod}-lock"),
            json!({"metadata": {"ownerReferences": owners}}),
        )
    };

    run(
        RestoreMode::Restore,
        "*",
        &[lock("a")],
        &[lock("b"), plain("pods/b b")],
    )
    .is(&["= configmaps/lock", "= pods/b"]);

    for way in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(way, "*", &[lock("a")], &[]).is(&[]);
        run(way, "*", &[lock("a"), plain("pods/a a")], &[]).is(&["+ configmaps/lock", "+ pods/a"]);
    }
}

#[test]
fn a_deployment_rolls_back_by_its_controller() {
    let deployment = |image: &str, generation: u8| {
        let status = json!({"observedGeneration": generation, "readyReplicas": 1, "collisionCount": 1});

        object(
            "deployments/web d",
            json!({"metadata": {"generation": generation}, "spec": {"template": template(image)}, "status": status}),
        )
    };

    let set = |name: &str, replicas: u8| {
        owned(
            object(
                &format!("replicasets/{name} {name}"),
                json!({"spec": {"replicas": replicas}}),
            ),
            "apps/v1 Deployment web d",
        )
    };

    let then = [deployment("good", 1), set("good", 1)];

    run(
        RestoreMode::Restore,
        "*",
        &then,
        &[deployment("bad", 5), set("good", 0), set("bad", 1)],
    )
    .is(&["~ deployments/web", "= replicasets/bad", "= replicasets/good"])
    .has("deployments/web", "/metadata/generation", json!(6))
    .has("deployments/web", "/status/observedGeneration", json!(5));

    run(RestoreMode::Restore, "*", &then, &[])
        .is(&["+ deployments/web", "+ replicasets/good"])
        .has("deployments/web", "/status", json!({"collisionCount": 1}));

    let mut paused = deployment("good", 1);
    paused.1["spec"]["paused"] = json!(true);

    for way in WAYS {
        run(
            way,
            "deployments/web",
            std::slice::from_ref(&paused),
            &[deployment("bad", 5)],
        )
        .is(&["~ deployments/web", "! deployments/web is paused"]);
    }
}

#[test]
fn a_daemon_set_counts_its_template() {
    const COUNT: &str = "deprecated.daemonset.template.generation";

    let set = |image: &str, count: &str| {
        object(
            "daemonsets/d d",
            json!({"metadata": {"annotations": {COUNT: count}}, "spec": {"template": template(image)}}),
        )
    };

    run(RestoreMode::Restore, "*", &[set("good", "1")], &[set("bad", "2")]).has(
        "daemonsets/d",
        "/metadata/annotations",
        json!({COUNT: "3"}),
    );
}

#[test]
fn a_pod_that_its_set_does_not_replace_is_named() {
    let check = |strategy: Value, ready: &str, is_named: bool| {
        let set = |image: &str| {
            object(
                "statefulsets/db s",
                json!({"spec": {"template": template(image), "updateStrategy": strategy}}),
            )
        };

        let pod = json!({
            "metadata": {"labels": {"controller-revision-hash": "db-bad"}},
            "status": {"conditions": [{"type": "Ready", "status": ready}]},
        });

        let now = [
            set("bad"),
            owned(object("pods/db-0 p", pod), "apps/v1 StatefulSet db s"),
            object(
                "controllerrevisions/db-bad r",
                json!({"data": {"spec": {"template": template("bad")}}}),
            ),
        ];

        let lines = [
            "~ statefulsets/db",
            "! pods/db-0 …kubectl delete pod -n shop db-0",
        ];

        for way in WAYS {
            run(way, "statefulsets/db", &[set("good")], &now).is(&lines[..1 + usize::from(is_named)]);
        }
    };

    check(json!({}), "True", false);
    check(json!({}), "False", true);
    check(json!({"type": "OnDelete"}), "True", true);
    check(json!({"rollingUpdate": {"partition": 1}}), "True", true);
}

#[test]
fn pods_that_keep_other_values_are_named() {
    let check = |container: Value, is_named: bool| {
        let map = |mode: &str| object("configmaps/c c", json!({"data": {"mode": mode, "same": "1"}}));
        let volumes = json!([{"name": "v", "configMap": {"name": "c"}}]);

        let now = [
            map("bad"),
            object(
                "pods/p p",
                json!({"spec": {"containers": [container], "volumes": volumes}}),
            ),
        ];

        let lines = ["~ configmaps/c", "! configmaps/c is used by pods/p"];

        for way in WAYS {
            run(way, "configmaps/c", &[map("good")], &now).is(&lines[..1 + usize::from(is_named)]);
        }
    };

    let variable =
        |key: &str| json!({"env": [{"valueFrom": {"configMapKeyRef": {"name": "c", "key": key}}}]});

    check(json!({"envFrom": [{"configMapRef": {"name": "c"}}]}), true);
    check(variable("mode"), true);
    check(variable("same"), false);
    check(json!({"volumeMounts": [{"name": "v"}]}), false);
    check(json!({"volumeMounts": [{"name": "v", "subPath": "mode"}]}), true);
}

#[test]
fn missing_dependencies_are_named() {
    let spec = json!({
        "priorityClassName": "high", "nodeSelector": {"kubernetes.io/hostname": "n"},
        "volumes": [{"configMap": {"name": "c"}}, {"secret": {"secretName": "s", "optional": true}}],
    });

    let then = [
        object("deployments/web d", json!({"spec": {"template": {"spec": spec}}})),
        plain("configmaps/c c"),
    ];

    for (way, step) in [
        (
            RestoreMode::Restore,
            "kontiki restore -n shop configmaps/c --at rev:7",
        ),
        (RestoreMode::Undelete, "kontiki undelete -n shop configmaps/c"),
    ] {
        run(way, "deployments/web", &then, &[]).is(&[
            "+ deployments/web",
            &format!("! deployments/web needs configmaps/c, which does not exist…{step}"),
            "! deployments/web needs priorityclasses.scheduling.k8s.io/high",
            "! deployments/web needs nodes/n",
        ]);

        run(
            way,
            "*",
            &[object("pods/p p", json!({"spec": {"runtimeClassName": "gone"}}))],
            &[],
        )
        .is(&["! pods/p is left out…runtimeclasses"]);

        run(
            way,
            "*",
            &[object(
                "persistentvolumeclaims/c c",
                json!({"spec": {"storageClassName": "gone"}}),
            )],
            &[],
        )
        .is(&[
            "+ persistentvolumeclaims/c",
            "! persistentvolumeclaims/c needs storageclasses.storage.k8s.io/gone",
        ]);
    }
}

#[test]
fn retained_claims_are_not_deleted() {
    const POLICY: &str = "/spec/persistentVolumeClaimRetentionPolicy";

    let set = |uid: &str, replicas: u8, policy: &str| {
        let policy = json!({"whenScaled": policy, "whenDeleted": policy});
        let spec = json!({"replicas": replicas, "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": policy});
        [object(&format!("statefulsets/db {uid}"), json!({"spec": spec}))]
    };

    let name = "statefulsets/db";
    let kept = "! statefulsets/db …the policy Retain is kept";
    let retain = json!({"whenScaled": "Retain", "whenDeleted": "Retain"});

    for way in WAYS {
        run(way, name, &set("a", 1, "Delete"), &set("a", 3, "Retain"))
            .is(&["~", kept])
            .has(name, POLICY, retain.clone());

        run(way, name, &set("a", 1, "Delete"), &set("a", 3, "Delete"))
            .is(&["~", "! statefulsets/db loses pods"]);

        run(way, name, &set("a", 3, "Delete"), &set("a", 1, "Delete")).is(&["~"]);
        run(way, name, &set("a", 1, "Retain"), &set("a", 3, "Delete")).is(&["~"]);
    }

    run(
        RestoreMode::Restore,
        name,
        &set("a", 1, "Delete"),
        &set("b", 3, "Retain"),
    )
    .is(&["~", kept])
    .has(name, POLICY, retain);

    run(RestoreMode::Restore, "*", &[], &set("a", 3, "Delete"))
        .is(&["-", "! statefulsets/db …its policy deletes its claims"]);
}

#[test]
fn a_set_that_adopts_pods_spares_their_claims_and_replaces_them() {
    let spec = json!({"replicas": 1, "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}});

    let ready = |head| {
        [object(
            head,
            json!({"status": {"conditions": [{"type": "Ready", "status": "True"}]}}),
        )]
    };

    let set = [object("statefulsets/db s", json!({"spec": spec}))];
    let daemon = [plain("daemonsets/d d")];

    let left = [object(
        "pods/d-a p",
        json!({"metadata": {"labels": {"pod-template-generation": "1"}}}),
    )];

    for way in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(way, "statefulsets/db", &set, &ready("pods/db-0 p")).is(&["+"]);

        run(way, "statefulsets/db", &set, &ready("pods/db-1 p"))
            .is(&["+", "! statefulsets/db adopts more pods"])
            .has(
                "statefulsets/db",
                "/spec/persistentVolumeClaimRetentionPolicy/whenScaled",
                json!("Retain"),
            );

        run(way, "daemonsets/d", &daemon, &left).has(
            "daemonsets/d",
            "/metadata/annotations/deprecated.daemonset.template.generation",
            json!("2"),
        );
    }
}

#[test]
fn an_unchanged_workload_names_a_claim_that_it_cannot_use() {
    let spec = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "c"}}]});
    let web = object("deployments/web d", json!({"spec": {"template": {"spec": spec}}}));

    for (claim, problem) in [
        (
            json!({"metadata": {"deletionTimestamp": NOW}}),
            "is being deleted",
        ),
        (json!({"status": {"phase": "Lost"}}), "has lost its volume"),
        (json!({"spec": {"storageClassName": "gone"}}), "gets no volume"),
    ] {
        let both = [web.clone(), object("persistentvolumeclaims/c c", claim)];

        run(RestoreMode::Restore, "*", &both, &both).is(&[&format!(
            "! deployments/web needs persistentvolumeclaims/c, which {problem}"
        )]);
    }
}

#[test]
fn a_pod_does_not_come_back_to_a_set_that_would_delete_its_claims() {
    let policy = json!({"whenScaled": "Delete"});

    let spec =
        json!({"replicas": 1, "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": policy});

    let now = [object("statefulsets/db s", json!({"spec": spec}))];

    for way in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(way, "pods/db-1", &[plain("pods/db-1 p")], &now).is(&["refused: …together with its claims"]);
    }
}

#[test]
fn a_password_stays_with_its_data() {
    let held = object("configmaps/db d", json!({"metadata": {"finalizers": ["a"]}}));
    let set = owned(plain("statefulsets/db s"), "v1 ConfigMap db d");
    let password = owned(plain("secrets/db p"), "apps/v1 StatefulSet db s");

    run(
        RestoreMode::Restore,
        "*",
        &[],
        &[held.clone(), set.clone(), password.clone()],
    )
    .is(&["= configmaps/db", "= secrets/db", "= statefulsets/db"]);

    run(RestoreMode::Undelete, "*", &[held, set, password], &[]).is(&[
        "+ configmaps/db",
        "+ secrets/db",
        "! secrets/db comes back without its owners",
    ]);
}

#[test]
fn a_service_that_loses_its_load_balancer_loses_its_address() {
    let status = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});

    let now = [object(
        "services/web w",
        json!({"spec": {"type": "LoadBalancer"}, "status": status}),
    )];

    run(
        RestoreMode::Restore,
        "*",
        &[object("services/web w", json!({"spec": {"type": "ClusterIP"}}))],
        &now,
    )
    .has("services/web", "/status", json!({"loadBalancer": {}}));
}

#[test]
fn a_volume_keeps_its_claim_its_status_and_its_protection() {
    let volume = |policy: &str| {
        let annotations = json!({"note": policy, "kontiki.local/used": "1"});

        json!({
            "metadata": {"finalizers": ["a"], "annotations": annotations}, "status": {"phase": "Bound"},
            "spec": {"claimRef": {"name": "data"}, "persistentVolumeReclaimPolicy": policy},
        })
    };

    let earlier = json!({
        "metadata": {"annotations": {"note": "Retain", "kontiki.local/released": "1"}},
        "spec": {"persistentVolumeReclaimPolicy": "Retain"},
    });

    assert_eq!(
        continued("persistentvolumes", &volume("Delete"), &earlier),
        volume("Retain")
    );
}

#[test]
fn a_node_keeps_the_taints_of_its_present_conditions() {
    let node = |own: &str, condition: &str| {
        let taints = json!([{"key": own}, {"key": format!("node.kubernetes.io/{condition}")}]);
        json!({"metadata": {"name": "a"}, "spec": {"taints": taints}})
    };

    let found = continued(
        "nodes",
        &node("new", "disk-pressure"),
        &node("old", "unreachable"),
    );

    assert_eq!(found, node("old", "disk-pressure"));
}

#[test]
fn an_object_that_was_being_deleted_returns_only_by_its_name() {
    let then = [object(
        "configmaps/c c",
        json!({"metadata": {"deletionTimestamp": NOW}}),
    )];

    for way in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(way, "*", &then, &[]).is(&["! configmaps/c is left out…being deleted then"]);

        run(way, "configmaps/c", &then, &[])
            .is(&["+", "! configmaps/c was already being deleted"])
            .has("configmaps/c", "/metadata/deletionTimestamp", Value::Null);
    }
}
