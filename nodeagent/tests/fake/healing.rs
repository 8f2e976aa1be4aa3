//! What the agent repairs on its own: a status that others have overwritten, containers while the API is away, and files
//! without an owner. Also what keeps a pod from running or from being ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use json_tree::{Value, json};

use super::{Bench, PODS, is_ready, pod, single_threaded};

pub(super) async fn until(what: &str, check: impl Fn() -> bool) {
    let begun = Instant::now();

    while !check() {
        assert!(begun.elapsed() < Duration::from_secs(20), "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The second mark follows the correction of the first so closely that the worker sees the same status twice.
#[test]
fn a_pod_that_is_marked_not_ready_again_and_again_becomes_ready() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        let mut marked = bench.until("web", "the pod is ready", is_ready).await;
        let conditions = marked["status"]["conditions"].as_array_mut().expect("conditions");

        conditions
            .iter_mut()
            .filter(|one| one["type"] == "Ready")
            .for_each(|one| one["status"] = json!("False"));

        for _ in 0..2 {
            bench.api.put(PODS, marked.clone());
            let begun = Instant::now();

            while !bench
                .api
                .get(&format!("{PODS}/web"))
                .is_some_and(|pod| is_ready(&pod))
            {
                assert!(
                    begun.elapsed() < Duration::from_secs(20),
                    "the pod stays not ready"
                );

                tokio::task::yield_now().await;
            }
        }

        agent.stop().await;
    });
}

#[test]
fn a_pod_that_the_controllers_have_failed_stops_and_stays_failed() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        let mut failed = bench.until("web", "the pod is ready", is_ready).await;
        failed["status"]["phase"] = json!("Failed");
        bench.api.put(PODS, failed);
        bench.until_dump("sandbox stopped, a#0 exited(143)").await;

        bench
            .until("web", "it has ended", |pod| {
                pod["status"]["phase"] == "Failed" && !is_ready(pod)
            })
            .await;

        agent.stop().await;
    });
}

#[test]
fn a_restart_asks_neither_for_the_runtime_class_nor_for_network_policies() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let passes = Arc::new(AtomicUsize::new(0));
        let mut options = bench.options();
        let counter = Arc::clone(&passes);

        options.network_gate = Some(nodeagent::NetworkGate(Arc::new(move |_, _, _| {
            counter.fetch_add(1, Ordering::Relaxed);
            Box::pin(async { Ok(()) })
        })));

        let class = json!({"metadata": {"name": "safe"}, "handler": "kata"});
        bench.api.put("/apis/node.k8s.io/v1/runtimeclasses", class);
        let mut web = pod("web", "Always", &["a"]);
        web["spec"]["runtimeClassName"] = json!("safe");
        bench.api.put(PODS, web);
        let agent = bench.start_with(options);
        bench.until("web", "the pod is ready", is_ready).await;
        bench.api.refuse(true);
        bench.runtime.exit("a", 1);

        bench
            .until_dump("sandbox ready, a#0 exited(1), a#1 running")
            .await;

        assert_eq!(passes.load(Ordering::Relaxed), 1);
        agent.stop().await;
    });
}

#[test]
fn the_files_of_earlier_containers_and_pods_are_removed() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let options = bench.options();
        let path = format!("{PODS}/web");
        let orphan = options.logs_dir.join("default_gone_1234");
        std::fs::create_dir_all(orphan.join("a")).expect("created");
        let uid = bench.api.put(PODS, pod("web", "Always", &["a"]))["metadata"]["uid"].clone();
        let uid = uid.as_str().expect("a uid");
        let agent = bench.start();
        bench.until("web", "the pod is ready", is_ready).await;
        let logs = options.logs_dir.join(format!("default_web_{uid}/a"));
        let messages = options.pods_dir.join(format!("pods/{uid}/containers/a"));

        for name in ["0.log", "0.log.20260701-100000", "1.log"] {
            std::fs::write(logs.join(name), "text").expect("written");
        }

        bench.runtime.exit("a", 1);

        bench
            .until_dump("sandbox ready, a#0 exited(1), a#1 running")
            .await;

        // A new image replaces the container without a back-off.
        bench.runtime.publish("box:2", "");
        let mut web = bench.api.get(&path).expect("the pod");
        web["spec"]["containers"][0]["image"] = json!("box:2");
        bench.api.put(PODS, web);
        let count = |directory: &std::path::Path| std::fs::read_dir(directory).expect("readable").count();

        until("the first run has files", || {
            count(&logs) == 1 && !messages.join("0").exists()
        })
        .await;

        assert!(logs.join("1.log").exists() && messages.join("1").exists());
        until("the logs of an unknown pod remain", || !orphan.exists()).await;
        agent.stop().await;
    });
}

#[test]
fn required_node_affinity_rejects_only_new_pods() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        let needing = |name: &str, key: &str| -> Value {
            let terms = json!([{"matchExpressions": [{"key": key, "operator": "Exists"}]}]);

            let required =
                json!({"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}});

            let mut pod = pod(name, "Always", &["a"]);
            pod["spec"]["affinity"] = json!({ "nodeAffinity": required });
            pod
        };

        let mut old = needing("old", "rack");
        old["status"] = json!({"startTime": "2026-07-01T10:00:00Z"});
        bench.api.put(PODS, old);
        bench.api.put(PODS, needing("wrong", "rack"));
        let agent = bench.start();

        bench
            .until("old", "a pod of an earlier agent runs", is_ready)
            .await;

        bench
            .until("wrong", "it is rejected", |pod| {
                pod["status"]["reason"] == "NodeAffinity"
            })
            .await;

        // The pod arrives before the label.
        bench.api.put(PODS, needing("right", "rack"));

        let mut node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        node["metadata"]["labels"]["rack"] = json!("1");
        bench.api.put("/api/v1/nodes", node);
        bench.until("right", "it runs", is_ready).await;
        agent.stop().await;
    });
}

#[test]
fn a_container_is_ready_only_after_its_post_start_hook() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let mut web = pod("web", "Always", &["a", "b"]);
        web["spec"]["containers"][0]["lifecycle"] = json!({"postStart": {"exec": {"command": ["warm"]}}});
        web["spec"]["containers"][1]["lifecycle"] = json!({"postStart": {"sleep": {"seconds": 3600}}});
        bench.api.put(PODS, web);
        let agent = bench.start();
        let runs = |pod: &Value| pod["status"]["containerStatuses"][1]["state"]["running"].is_object();
        let pod = bench.until("web", "b runs its hook", runs).await;
        let statuses = &pod["status"]["containerStatuses"];
        assert_eq!([&statuses[0]["ready"], &statuses[1]["ready"]], [true, false]);
        assert!(bench.runtime.take_calls().contains(&"exec in a: warm".to_owned()));
        agent.stop().await;
    });
}
