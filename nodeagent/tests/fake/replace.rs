//! The status of a pod while one of its containers gets a new image.

use std::time::Duration;

use json_tree::json;

use super::{Bench, PODS, is_ready, pod, single_threaded};

#[test]
fn a_pod_without_probes_stays_ready_while_its_image_changes() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.publish("box:2", "");
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        let mut web = bench.until("web", "the pod is ready", is_ready).await;
        bench.runtime.hold_starts(true);
        web["spec"]["containers"][0]["image"] = json!("box:2");
        bench.api.put(PODS, web.clone());

        bench
            .until_dump("sandbox ready, a#0 exited(143), a#1 created")
            .await;

        // Time for a report that must not come.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let during = bench.until("web", "the pod exists", |_| true).await;
        assert!(is_ready(&during), "{during:#}");
        bench.runtime.hold_starts(false);
        let restarted = |pod: &json_tree::Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1;

        assert!(is_ready(
            &bench
                .until("web", "the new container is reported", restarted)
                .await
        ));

        agent.stop().await;
    });
}
