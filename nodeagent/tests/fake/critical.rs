//! The node ends other pods for a critical one.

use json_tree::{Value, json};

use super::{Bench, PODS, is_ready, pod, single_threaded};

/// The pod and its container have the same name.
fn requesting(name: &str, cpu: &Value, priority: i32) -> Value {
    let mut pod = pod(name, "Always", &[name]);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
    pod["spec"]["priority"] = json!(priority);
    pod
}

#[test]
fn a_critical_pod_starts_after_the_pod_that_makes_room_has_stopped() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let critical = 2_000_001_000;
        let little = json!("100m");
        let agent = bench.start();
        bench.api.put(PODS, pod("modest", "Always", &["modest"]));
        bench.until("modest", "it runs", is_ready).await;

        let node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        bench.api.put(
            PODS,
            requesting("greedy", &node["status"]["allocatable"]["cpu"], 0),
        );

        bench.until("greedy", "it runs", is_ready).await;
        agent.stop().await;
        bench.runtime.take_calls();

        // No pod ends for one that is not critical, or that could not run anyway. The next agent lists them first.
        let mut elsewhere = requesting("elsewhere", &little, critical);
        elsewhere["spec"]["nodeSelector"] = json!({"rack": "other"});
        bench.api.put(PODS, elsewhere);
        bench.api.put(PODS, requesting("common", &little, 1000));

        bench
            .api
            .put(PODS, requesting("enormous", &json!("64000"), critical));

        let agent = bench.start();

        for (name, reason) in [
            ("common", "OutOfcpu"),
            ("enormous", "OutOfcpu"),
            ("elsewhere", "NodeAffinity"),
        ] {
            bench
                .until(name, reason, |pod| pod["status"]["reason"] == reason)
                .await;
        }

        assert_eq!(bench.runtime.take_calls(), [""; 0]);
        bench.api.put(PODS, requesting("critical", &little, critical));
        bench.until("critical", "it runs", is_ready).await;

        let greedy = bench
            .until("greedy", "it has ended", |pod| pod["status"]["phase"] == "Failed")
            .await;

        assert_eq!(greedy["status"]["reason"], "Preempting");

        assert!(
            greedy["status"]["conditions"]
                .to_string()
                .contains("DisruptionTarget")
        );

        let mut calls = bench.runtime.take_calls();
        calls.retain(|call| call != "stop sandbox");

        assert_eq!(
            calls,
            [
                "stop greedy within 7s",
                "run sandbox",
                "create critical",
                "start critical"
            ]
        );

        agent.stop().await;
    });
}
