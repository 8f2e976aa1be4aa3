//! Probes, hooks, grace periods, admission by taints and evictions, as the runtime and the API see them.

use std::cell::RefCell;

use json_tree::{Value, json};
use nodeagent::runtime::ContainerRuntime as _;

use super::healing::until;
use super::{Bench, PODS, is_ready, pod, single_threaded};

fn command(word: &str) -> Value {
    json!({"exec": {"command": [word]}, "periodSeconds": 1, "failureThreshold": 1})
}

fn has_event(bench: &Bench, reason: &str) -> bool {
    bench
        .api
        .all("/api/v1/namespaces/default/events")
        .iter()
        .any(|event| event["reason"] == reason)
}

#[test]
fn each_container_fails_on_its_own() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.publish("box:2", "");
        let mut web = pod("web", "Never", &["a", "b", "c", "d"]);
        web["spec"]["imagePullSecrets"] = json!([{"name": "absent"}]);
        let containers = &mut web["spec"]["containers"];
        containers[0]["image"] = json!("No Name");
        containers[1]["image"] = json!("box:2");
        containers[2]["lifecycle"] = json!({"postStart": {"exec": {"command": ["false"]}}});
        containers[3]["startupProbe"] = command("false");
        containers[3]["livenessProbe"] = command("early");
        containers[3]["readinessProbe"] = command("early");
        bench.api.put(PODS, web);
        let options = bench.options();
        let metrics = options.metrics.clone();
        let agent = bench.start_with(options);

        bench
            .until_dump("sandbox ready, b#0 running, c#0 exited(143), d#0 exited(143)")
            .await;

        let is_reported = |pod: &Value| {
            let statuses = &pod["status"]["containerStatuses"];

            statuses[0]["state"]["waiting"]["reason"] == "InvalidImageName"
                && statuses[3]["state"]["terminated"].is_object()
        };

        bench
            .until("web", "a has no image and d has ended", is_reported)
            .await;

        until("the secret is missed", || {
            has_event(&bench, "FailedToRetrieveImagePullSecret")
        })
        .await;

        assert!(
            !bench
                .runtime
                .take_calls()
                .iter()
                .any(|call| call.ends_with("early"))
        );

        let mut text = values::metrics::Scrape::default();
        metrics.write(&mut text);
        let counted = r#"kubelet_terminated_containers_total{container_type="container",exit_code="143","#;
        assert!(text.into_string().contains(counted));
        agent.stop().await;
    });
}

#[test]
fn an_ending_pod_is_probed_only_for_readiness_and_can_be_hurried() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let path = format!("{PODS}/web");
        let mut web = pod("web", "Always", &["a"]);
        let container = &mut web["spec"]["containers"][0];
        container["lifecycle"] = json!({"preStop": {"sleep": {"seconds": 3600}}});
        container["livenessProbe"] = command("alive");
        container["readinessProbe"] = command("ready");
        bench.api.put(PODS, web);
        let agent = bench.start();
        bench.until("web", "the pod is ready", is_ready).await;
        bench.api.delete(&path, 3600);
        until("the hook runs", || has_event(&bench, "Killing")).await;
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        bench.runtime.take_calls();
        let calls = RefCell::new(Vec::new());

        until("readiness is probed twice", || {
            calls.borrow_mut().extend(bench.runtime.take_calls());
            calls.borrow().len() >= 2
        })
        .await;

        assert!(
            calls.borrow().iter().all(|call| call == "exec in a: ready"),
            "{calls:?}"
        );

        // The hook has used more than one of these three seconds.
        bench.api.delete(&path, 3);
        bench.until_dump("").await;

        assert!(
            bench
                .runtime
                .take_calls()
                .contains(&"stop a within 2s".to_owned())
        );

        agent.stop().await;
    });
}

#[test]
fn a_container_that_is_not_ready_is_probed_when_its_pod_changes() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let mut web = pod("web", "Always", &["a"]);

        web["spec"]["containers"][0]["readinessProbe"] =
            json!({"exec": {"command": ["true"]}, "periodSeconds": 3600, "successThreshold": 2});

        bench.api.put(PODS, web);
        let agent = bench.start();

        until("it is probed", || {
            bench.runtime.take_calls().contains(&"exec in a: true".to_owned())
        })
        .await;

        let mut web = bench.api.get(&format!("{PODS}/web")).expect("the pod");
        web["metadata"]["annotations"] = json!({"changed": "yes"});
        bench.api.put(PODS, web);

        bench
            .until("web", "the second probe has succeeded", is_ready)
            .await;

        agent.stop().await;
    });
}

#[test]
fn a_pod_that_was_deleted_while_no_agent_ran_gets_its_hook_and_its_grace_period() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let mut web = pod("web", "Always", &["a"]);
        web["spec"]["terminationGracePeriodSeconds"] = json!(2);
        web["spec"]["containers"][0]["lifecycle"] = json!({"preStop": {"exec": {"command": ["bye"]}}});
        bench.api.put(PODS, web);
        let agent = bench.start();
        bench.until("web", "the pod is ready", is_ready).await;
        agent.stop().await;
        bench.runtime.take_calls();
        bench.api.delete(&format!("{PODS}/web"), 0);
        let agent = bench.start();
        bench.until_dump("").await;

        assert_eq!(
            bench.runtime.take_calls()[..2],
            ["exec in a: bye", "stop a within 2s"]
        );

        agent.stop().await;
    });
}

/// The log shows four earlier restarts that the runtime does not know.
#[test]
fn a_dead_sandbox_is_replaced_without_the_api() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let service = json!({"metadata": {"name": "shop"}, "spec": {"clusterIP": "10.96.0.9", "ports": [{"port": 80}]}});
        bench.api.put("/api/v1/namespaces/default/services", service);
        let mut web = pod("web", "Always", &["a"]);
        web["metadata"]["uid"] = json!("u");
        web["spec"]["enableServiceLinks"] = json!(true);
        bench.api.put(PODS, web);
        let logs = bench.options().logs_dir.join("default_web_u/a");
        std::fs::create_dir_all(&logs).expect("created");
        std::fs::write(logs.join("4.log"), "").expect("written");
        let agent = bench.start();
        bench.until("web", "the pod is ready", is_ready).await;
        bench.api.refuse(true);
        bench.runtime.stop_sandbox("sandbox001".into()).await.expect("stopped");
        bench.until_dump("sandbox stopped, sandbox ready, a#5 exited(137), a#6 running").await;
        assert!(bench.runtime.newest_variables().contains(&"SHOP_SERVICE_HOST".to_owned()));
        agent.stop().await;
    });
}

#[test]
fn a_node_declares_its_features_and_rejects_new_pods_for_its_taints() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.api.put(PODS, pod("old", "Always", &["a"]));
        let agent = bench.start();
        bench.until("old", "it runs", is_ready).await;
        agent.stop().await;

        let mut node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        assert_eq!(
            node["status"]["declaredFeatures"][3],
            "RestartAllContainersOnContainerExits"
        );

        node["spec"]["taints"] = json!([{"key": "repair", "effect": "NoExecute"}]);
        bench.api.put("/api/v1/nodes", node);
        bench.api.put(PODS, pod("new", "Always", &["b"]));
        let agent = bench.start();

        bench
            .until("new", "it is rejected", |pod| {
                pod["status"]["reason"] == "TaintToleration"
            })
            .await;

        assert_eq!(bench.runtime.dump(), "sandbox ready, a#0 running");
        agent.stop().await;
    });
}

#[test]
fn a_full_disk_costs_unused_images_first_and_then_one_pod() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();

        for (name, priority) in [("low", 0), ("high", 1)] {
            let mut pod = pod(name, "Always", &[name]);
            pod["spec"]["priority"] = json!(priority);
            bench.api.put(PODS, pod);
            bench.until(name, "it runs", is_ready).await;
        }

        agent.stop().await;
        bench.runtime.publish("unused:1", "");
        bench.runtime.pull("unused:1".into(), None).await.expect("pulled");
        let mut options = bench.options();
        let settings = json!({"evictionHard": {"nodefs.available": "1Ei"}, "imageMinimumGCAge": "0s"});
        options.kubelet = json_tree::from_value(settings).expect("settings");
        let agent = bench.start_with(options);

        bench
            .until("low", "it is evicted", |pod| pod["status"]["reason"] == "Evicted")
            .await;

        assert!(
            bench
                .runtime
                .dump()
                .ends_with("low#0 exited(143), high#0 running")
        );

        assert!(
            bench
                .runtime
                .take_calls()
                .contains(&"stop low within 2s".to_owned())
        );

        assert!(
            bench
                .runtime
                .image("unused:1".into())
                .await
                .expect("an answer")
                .is_none()
        );

        agent.stop().await;
    });
}

/// containerd refuses a second sandbox with the number of the kubelet's, so the pod stayed in ContainerCreating.
#[test]
fn a_pod_continues_after_the_stopped_sandbox_of_a_kubelet() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.api.put(PODS, pod("web", "Always", &["a"]));

        let uid = bench.api.all(PODS)[0]["metadata"]["uid"]
            .as_str()
            .expect("a uid")
            .to_owned();

        let label = ("io.kubernetes.pod.uid".to_owned(), uid);

        let config = proto::cri::PodSandboxConfig {
            labels: [label.clone()].into(),
            ..Default::default()
        };

        let left = bench
            .runtime
            .run_sandbox(config, String::new())
            .await
            .expect("a sandbox");

        bench.runtime.stop_sandbox(left).await.expect("stopped");
        let agent = bench.start();
        bench.until_dump("sandbox ready, a#0 running").await;

        let sandbox = bench
            .runtime
            .inventory(label)
            .await
            .expect("listed")
            .sandboxes
            .remove(0);

        assert_eq!(sandbox.metadata.map(|metadata| metadata.attempt), Some(1));
        agent.stop().await;
    });
}

#[test]
fn the_start_and_the_end_of_a_pod_list_only_that_pod() {
    const COUNT: u64 = 20;

    single_threaded().block_on(async {
        let bench = Bench::new();
        let began = std::time::Instant::now();
        let agent = bench.start();

        for name in (0..COUNT).map(|number| format!("job-{number}")) {
            bench.api.put(PODS, pod(&name, "Never", &["a"]));
            bench.until(&name, "the pod is ready", is_ready).await;
            bench.runtime.exit("a", 0);

            bench
                .until(&name, "the pod has ended", |pod| {
                    pod["status"]["phase"] == "Succeeded"
                })
                .await;
        }

        let [of_node, of_pods] = bench.runtime.lists();

        // Five belong to the start of the agent, and one to each period, however slow the machine is.
        assert!(of_node <= 5 + began.elapsed().as_secs() / 30, "{of_node}");
        assert!(of_pods <= 8 * COUNT, "{of_pods}");
        agent.stop().await;
    });
}
