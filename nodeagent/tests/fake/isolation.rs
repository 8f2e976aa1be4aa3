//! What separates pods from the node: user namespaces, groups and runtime handlers.

use std::time::{Duration, Instant};

use json_tree::{Value, json};

use super::{Bench, PODS, is_ready, pod, single_threaded};

/// Runs a pod with these fields and returns it when `check` accepts it.
async fn isolated(bench: &Bench, name: &str, fields: Value, check: impl Fn(&Value) -> bool) -> Value {
    let mut isolated = pod(name, "Always", &["a"]);

    isolated["spec"]
        .as_object_mut()
        .expect("a map")
        .extend(fields.as_object().expect("a map").clone());

    bench.api.put(PODS, isolated);
    bench.until(name, "the pod is accepted or refused", check).await
}

fn reported(namespaces: bool) -> proto::cri::StatusResponse {
    let handler = |name: &str| proto::cri::RuntimeHandler {
        name: name.to_owned(),
        features: Some(proto::cri::RuntimeHandlerFeatures {
            recursive_read_only_mounts: true,
            user_namespaces: namespaces,
        }),
    };

    proto::cri::StatusResponse {
        runtime_handlers: vec![handler(""), handler("kata")],
        features: Some(proto::cri::RuntimeFeatures {
            supplemental_groups_policy: namespaces,
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[test]
fn a_pod_gets_its_user_namespace_and_its_handler() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.report(reported(true));
        let class = json!({"metadata": {"name": "safe"}, "handler": "kata"});
        bench.api.put("/apis/node.k8s.io/v1/runtimeclasses", class);
        let agent = bench.start();
        let security = json!({"supplementalGroupsPolicy": "Strict", "seLinuxOptions": {"level": "s0:c1"}});
        let fields = json!({"hostUsers": false, "runtimeClassName": "safe", "securityContext": security});
        isolated(&bench, "web", fields, is_ready).await;
        let (context, handler) = bench.runtime.newest_sandbox().expect("a sandbox");
        assert_eq!(handler, "kata");
        assert_eq!(context.selinux_options.expect("labels").level, "s0:c1");

        assert_eq!(
            context.supplemental_groups_policy,
            i32::from(proto::cri::SupplementalGroupsPolicy::Strict)
        );

        let users = context
            .namespace_options
            .and_then(|options| options.userns_options)
            .expect("users");

        assert_eq!(users.mode, i32::from(proto::cri::NamespaceMode::Pod));
        assert_eq!(users.uids[0].length, 65_536);
        assert!(users.uids[0].host_id > 0 && users.uids[0].host_id % 65_536 == 0);

        let node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        assert_eq!(node["status"]["runtimeHandlers"][1]["name"], "kata");

        assert_eq!(
            node["status"]["runtimeHandlers"][1]["features"]["userNamespaces"],
            true
        );

        assert_eq!(node["status"]["features"]["supplementalGroupsPolicy"], true);
        agent.stop().await;
    });
}

#[test]
fn what_the_runtime_cannot_isolate_does_not_run() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.report(reported(false));
        let agent = bench.start();
        let strict = json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}});
        let refused = isolated(&bench, "strict", strict, |pod| pod["status"]["phase"] == "Failed").await;

        assert_eq!(
            refused["status"]["reason"],
            "SupplementalGroupsPolicyNotSupported"
        );

        for (name, fields, why) in [
            (
                "users",
                json!({"hostUsers": false}),
                "can't set `spec.hostUsers: false`, runtime does not support user namespaces",
            ),
            (
                "class",
                json!({"runtimeClassName": "nope"}),
                "runtimeclass.node.k8s.io \"nope\" not found",
            ),
        ] {
            isolated(&bench, name, fields, |pod| pod["status"]["phase"] == "Pending").await;
            let begun = Instant::now();
            let message = format!("Failed to create pod sandbox: {why}");

            while !bench
                .api
                .all("/api/v1/namespaces/default/events")
                .iter()
                .any(|event| event["reason"] == "FailedCreatePodSandBox" && event["message"] == *message)
            {
                assert!(begun.elapsed() < Duration::from_secs(20), "no event {message:?}");
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }

        assert!(
            bench.runtime.newest_sandbox().is_none(),
            "nothing runs with the node's users"
        );

        agent.stop().await;
    });
}

#[test]
fn with_selinux_the_runtime_relabels_the_files_of_a_pod_and_none_of_the_node() {
    let own = ["/scratch", "/fields", "/etc/hosts", "/dev/termination-log"];

    for (has_selinux, expected) in [(true, &own[..]), (false, &[])] {
        single_threaded().block_on(async {
            let bench = Bench::new();

            let agent = bench.start_with(nodeagent::AgentOptions {
                has_selinux,
                ..bench.options()
            });

            let mut web = pod("web", "Always", &["a"]);

            web["spec"]["volumes"] = json!([
                {"name": "scratch", "emptyDir": {}},
                {"name": "node", "hostPath": {"path": bench.dir.path()}},
                {"name": "fields", "downwardAPI": {"items": []}},
            ]);

            let mounts = ["scratch", "node", "fields"]
                .map(|name| json!({"name": name, "mountPath": format!("/{name}")}));

            web["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
            bench.api.put(PODS, web);
            bench.until("web", "it runs", is_ready).await;
            let mut mounts = bench.runtime.mounts();
            assert_eq!(mounts.len(), 5);
            mounts.retain(|mount| mount.selinux_relabel);

            assert_eq!(
                mounts
                    .iter()
                    .map(|mount| &mount.container_path)
                    .collect::<Vec<_>>(),
                expected
            );

            agent.stop().await;
        });
    }
}
