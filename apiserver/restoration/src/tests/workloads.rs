//! Jobs, pods, claims, and what is left to do until an application runs.

use super::*;

const MODES: [RestoreMode; 2] = [RestoreMode::Restore, RestoreMode::Revert];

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
    run(RestoreMode::Restore, EVERYTHING, &running, &finished).is(&["keeps jobs/j"]);

    run(RestoreMode::Revert, "jobs/j", &running, &finished).has(
        "jobs/j",
        "/status/conditions/0/status",
        json!("True"),
    );

    run(RestoreMode::Restore, EVERYTHING, &running, &[])
        .is(&["creates jobs/j", "warning: jobs/j runs again"]);
    run(RestoreMode::Restore, EVERYTHING, &finished, &[]).is(&["creates jobs/j"]);
    run(RestoreMode::Undelete, EVERYTHING, &running, &[])
        .is(&["creates jobs/j", "warning: jobs/j runs again"])
        .has("jobs/j", "/status", Value::Null);

    let of_operator = [
        plain("configmaps/c c"),
        owned(finished[0].clone(), "v1 ConfigMap c c"),
    ];

    run(RestoreMode::Undelete, EVERYTHING, &of_operator, &[])
        .is(&["creates configmaps/c", "creates jobs/j"])
        .has("jobs/j", "/status/conditions/0/status", json!("True"));

    let expiring = |seconds: u32| [job(true, json!({"ttlSecondsAfterFinished": seconds}))];
    run(RestoreMode::Restore, EVERYTHING, &expiring(86_400), &[]).is(&["creates jobs/j"]);
    run(RestoreMode::Restore, EVERYTHING, &expiring(60), &[])
        .is(&["warning: jobs/j is left out…ttlSecondsAfterFinished"]);

    run(RestoreMode::Restore, "jobs/j", &expiring(60), &[])
        .is(&["creates jobs/j", "warning: jobs/j comes back without"])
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

    run(RestoreMode::Restore, EVERYTHING, &then, &[hourly("12", false)]).is(&[]);

    run(RestoreMode::Restore, EVERYTHING, &then, &[])
        .is(&["creates cronjobs/c", "warning: cronjobs/c skips the runs"])
        .has("cronjobs/c", "/status/lastScheduleTime", json!(NOW));

    for mode in MODES {
        run(mode, "cronjobs/c", &then, &[hourly("10", true)])
            .is(&["updates cronjobs/c", "warning: cronjobs/c starts a Job at once"]);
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

    run(RestoreMode::Restore, EVERYTHING, &[pod("Running")], &node)
        .is(&["creates pods/p", "warning: pods/p runs again"])
        .has("pods/p", "/status", json!({"phase": "Pending"}))
        .has("pods/p", "/spec/nodeName", Value::Null);

    run(RestoreMode::Restore, EVERYTHING, &[pod("Succeeded")], &node).is(&["creates pods/p"]);
    run(RestoreMode::Restore, EVERYTHING, &[pod("Succeeded")], &[]).is(&["warning: pods/p is left out"]);
    run(RestoreMode::Undelete, EVERYTHING, &[pod("Succeeded")], &node)
        .is(&["creates pods/p"])
        .has("pods/p", "/status/phase", json!("Succeeded"));

    let then = [
        plain("statefulsets/db s"),
        owned(pod("Running"), "apps/v1 StatefulSet db s"),
        owned(plain("persistentvolumeclaims/p-scratch c"), "v1 Pod p p"),
    ];

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(mode, EVERYTHING, &then, &node).is(&["creates statefulsets/db"]);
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
        EVERYTHING,
        &[lock("a")],
        &[lock("b"), plain("pods/b b")],
    )
    .is(&["keeps configmaps/lock", "keeps pods/b"]);

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(mode, EVERYTHING, &[lock("a")], &[]).is(&[]);
        run(mode, EVERYTHING, &[lock("a"), plain("pods/a a")], &[])
            .is(&["creates configmaps/lock", "creates pods/a"]);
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
        EVERYTHING,
        &then,
        &[deployment("bad", 5), set("good", 0), set("bad", 1)],
    )
    .is(&[
        "updates deployments/web",
        "keeps replicasets/bad",
        "keeps replicasets/good",
    ])
    .has("deployments/web", "/metadata/generation", json!(6))
    .has("deployments/web", "/status/observedGeneration", json!(5));

    run(RestoreMode::Restore, EVERYTHING, &then, &[])
        .is(&["creates deployments/web", "creates replicasets/good"])
        .has("deployments/web", "/status", json!({"collisionCount": 1}));

    let mut paused = deployment("good", 1);
    paused.1["spec"]["paused"] = json!(true);

    for mode in MODES {
        run(
            mode,
            "deployments/web",
            std::slice::from_ref(&paused),
            &[deployment("bad", 5)],
        )
        .is(&["updates deployments/web", "warning: deployments/web is paused"]);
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

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[set("good", "1")],
        &[set("bad", "2")],
    )
    .has("daemonsets/d", "/metadata/annotations", json!({COUNT: "3"}));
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
            "updates statefulsets/db",
            "warning: pods/db-0 …kubectl delete pod -n shop db-0",
        ];

        for mode in MODES {
            run(mode, "statefulsets/db", &[set("good")], &now).is(&lines[..1 + usize::from(is_named)]);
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

        let lines = ["updates configmaps/c", "warning: configmaps/c is used by pods/p"];

        for mode in MODES {
            run(mode, "configmaps/c", &[map("good")], &now).is(&lines[..1 + usize::from(is_named)]);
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

    for (mode, step) in [
        (
            RestoreMode::Restore,
            "kontiki restore -n shop configmaps/c --at rev:7",
        ),
        (RestoreMode::Undelete, "kontiki undelete -n shop configmaps/c"),
    ] {
        run(mode, "deployments/web", &then, &[]).is(&[
            "creates deployments/web",
            &format!("warning: deployments/web needs configmaps/c, which does not exist…{step}"),
            "warning: deployments/web needs priorityclasses.scheduling.k8s.io/high",
            "warning: deployments/web needs nodes/n",
        ]);

        run(
            mode,
            EVERYTHING,
            &[object("pods/p p", json!({"spec": {"runtimeClassName": "gone"}}))],
            &[],
        )
        .is(&["warning: pods/p is left out…runtimeclasses"]);

        run(
            mode,
            EVERYTHING,
            &[object(
                "persistentvolumeclaims/c c",
                json!({"spec": {"storageClassName": "gone"}}),
            )],
            &[],
        )
        .is(&[
            "creates persistentvolumeclaims/c",
            "warning: persistentvolumeclaims/c needs storageclasses.storage.k8s.io/gone",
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
    let kept = "warning: statefulsets/db …the policy Retain is kept";
    let retain = json!({"whenScaled": "Retain", "whenDeleted": "Retain"});

    for mode in MODES {
        run(mode, name, &set("a", 1, "Delete"), &set("a", 3, "Retain"))
            .is(&["updates", kept])
            .has(name, POLICY, retain.clone());

        run(mode, name, &set("a", 1, "Delete"), &set("a", 3, "Delete"))
            .is(&["updates", "warning: statefulsets/db loses pods"]);

        run(mode, name, &set("a", 3, "Delete"), &set("a", 1, "Delete")).is(&["updates"]);
        run(mode, name, &set("a", 1, "Retain"), &set("a", 3, "Delete")).is(&["updates"]);
    }

    run(
        RestoreMode::Restore,
        name,
        &set("a", 1, "Delete"),
        &set("b", 3, "Retain"),
    )
    .is(&["updates", kept])
    .has(name, POLICY, retain);

    run(RestoreMode::Restore, EVERYTHING, &[], &set("a", 3, "Delete")).is(&[
        "deletes",
        "warning: statefulsets/db …its policy deletes its claims",
    ]);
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

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(mode, "statefulsets/db", &set, &ready("pods/db-0 p")).is(&["creates"]);

        run(mode, "statefulsets/db", &set, &ready("pods/db-1 p"))
            .is(&["creates", "warning: statefulsets/db adopts more pods"])
            .has(
                "statefulsets/db",
                "/spec/persistentVolumeClaimRetentionPolicy/whenScaled",
                json!("Retain"),
            );

        run(mode, "daemonsets/d", &daemon, &left).has(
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

        run(RestoreMode::Restore, EVERYTHING, &both, &both).is(&[&format!(
            "warning: deployments/web needs persistentvolumeclaims/c, which {problem}"
        )]);
    }
}

#[test]
fn a_pod_does_not_come_back_to_a_set_that_would_delete_its_claims() {
    let policy = json!({"whenScaled": "Delete"});

    let spec =
        json!({"replicas": 1, "volumeClaimTemplates": [{}], "persistentVolumeClaimRetentionPolicy": policy});

    let now = [object("statefulsets/db s", json!({"spec": spec}))];

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(mode, "pods/db-1", &[plain("pods/db-1 p")], &now).is(&["refused: …together with its claims"]);
    }
}

#[test]
fn a_password_stays_with_its_data() {
    let held = object("configmaps/db d", json!({"metadata": {"finalizers": ["a"]}}));
    let set = owned(plain("statefulsets/db s"), "v1 ConfigMap db d");
    let password = owned(plain("secrets/db p"), "apps/v1 StatefulSet db s");

    run(
        RestoreMode::Restore,
        EVERYTHING,
        &[],
        &[held.clone(), set.clone(), password.clone()],
    )
    .is(&["keeps configmaps/db", "keeps secrets/db", "keeps statefulsets/db"]);

    run(RestoreMode::Undelete, EVERYTHING, &[held, set, password], &[]).is(&[
        "creates configmaps/db",
        "creates secrets/db",
        "warning: secrets/db comes back without its owners",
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
        EVERYTHING,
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

    for mode in [RestoreMode::Restore, RestoreMode::Undelete] {
        run(mode, EVERYTHING, &then, &[]).is(&["warning: configmaps/c is left out…being deleted then"]);

        run(mode, "configmaps/c", &then, &[])
            .is(&["creates", "warning: configmaps/c was already being deleted"])
            .has("configmaps/c", "/metadata/deletionTimestamp", Value::Null);
    }
}
