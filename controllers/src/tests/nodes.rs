//! What happens to the pods of a node when it fails, after an outage of the servers, and after the deletion of its object.

use std::time::Duration;

use http::{Request, Response};
use json_tree::{Value, json};
use kube::client::Body;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{FakeApi, add_node, lead, pass};
use crate::{ControllerName, ControllerOptions};

fn report(api: &FakeApi, node: &str, ready: &str) {
    let now = values::time::format(controller_runtime::clock::now());
    let condition = json!({ "type": "Ready", "status": ready, "lastHeartbeatTime": now });
    api.merge("nodes", node, json!({ "status": { "conditions": [condition] } }));
}

/// Lets time pass, in which the node `good` reports that it is ready, and `bad` that it is not.
async fn pass_reporting(api: &FakeApi, seconds: u64) {
    for _ in 0..seconds / 5 {
        report(api, "good", "True");
        report(api, "bad", "False");
        pass(5).await;
    }
}

/// Creates a ready pod. It tolerates no taint, or every taint for some seconds.
fn add_pod(api: &FakeApi, name: &str, node: &str, seconds: Option<u64>) {
    let tolerations: Vec<Value> = seconds
        .iter()
        .map(|seconds| json!({ "operator": "Exists", "tolerationSeconds": seconds }))
        .collect();

    let status = json!({ "conditions": [{ "type": "Ready", "status": "True" }] });

    api.merge(
        "pods",
        name,
        json!({ "spec": { "nodeName": node, "tolerations": tolerations }, "status": status }),
    );
}

fn is_ready(api: &FakeApi, pod: &str) -> bool {
    api.get("pods", pod)["status"]["conditions"][0]["status"] == "True"
}

/// Runs a controller with a server that answers itself for the paths for which `answer` has a code and a body.
pub(super) fn lead_with(
    api: &FakeApi,
    controller: ControllerName,
    answer: impl Fn(&str) -> Option<(u16, Value)> + Send + 'static,
) -> DropGuard {
    let client = api.client();

    let service = tower::service_fn(move |request: Request<Body>| {
        let client = client.clone();
        let answer = answer(request.uri().path());

        async move {
            let Some((code, body)) = answer else {
                return client.send(request).await;
            };

            Ok(Response::builder()
                .status(code)
                .body(Body::from(body.to_string().into_bytes()))
                .unwrap())
        }
    });

    let client = kube::Client::new(service, "default");
    let cancel = CancellationToken::new();

    let options = ControllerOptions {
        controllers: vec![controller],
        ..ControllerOptions::new(String::new())
    };

    tokio::spawn(crate::run(|_| client.clone(), options, cancel.clone()));
    cancel.drop_guard()
}

/// The answer for a request that has failed.
pub(super) fn failure(code: u16) -> (u16, Value) {
    (
        code,
        json!({ "kind": "Status", "status": "Failure", "code": code }),
    )
}

/// Runs a controller with a server that refuses the requests whose path contains `refused`.
fn lead_refused(api: &FakeApi, controller: ControllerName, refused: &'static str) -> DropGuard {
    lead_with(api, controller, move |path| {
        path.contains(refused).then(|| failure(403))
    })
}

#[tokio::test(start_paused = true)]
async fn each_zone_has_its_own_turn_and_a_disruption_cancels_no_eviction() {
    let api = FakeApi::new();

    let add = |name: &str, zone: &str, ready: &str| {
        report(&api, name, ready);

        api.merge(
            "nodes",
            name,
            json!({ "metadata": { "labels": { "topology.kubernetes.io/zone": zone } } }),
        );

        add_pod(&api, name, name, Some(20));
    };

    add("a0", "a", "True");
    add("a1", "a", "False");
    add("b1", "b", "False");
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);
    pass(5).await;
    add("a2", "a", "False");
    add("a3", "a", "False");

    for _ in 0..2 {
        pass(20).await;
        report(&api, "a0", "True");
        let pods = api.all("pods");

        assert_eq!(
            pods.iter()
                .map(|pod| &pod["metadata"]["name"])
                .collect::<Vec<_>>(),
            ["a0", "a2", "a3"]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn pods_stay_ready_when_the_server_has_hung_for_longer_than_the_grace_period() {
    let api = FakeApi::new();
    report(&api, "n", "True");
    add_pod(&api, "p", "n", None);
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);
    pass(5).await;
    tokio::time::advance(Duration::from_secs(45)).await;
    pass(35).await;
    assert!(is_ready(&api, "p"));
    pass(15).await;
    assert!(!is_ready(&api, "p"));
}

#[tokio::test(start_paused = true)]
async fn no_pod_is_evicted_when_all_nodes_fall_silent() {
    let api = FakeApi::new();

    for name in ["a", "b", "c"] {
        report(&api, name, "True");
        add_pod(&api, name, name, None);
    }

    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);
    pass(100).await;
    assert!(["a", "b", "c"].iter().all(|name| !is_ready(&api, name)));
    assert_eq!(api.all("pods").len(), 3);
}

#[tokio::test(start_paused = true)]
async fn silent_nodes_lose_their_pods_one_after_the_other() {
    let api = FakeApi::new();

    for name in ["a", "b"] {
        report(&api, name, "True");
        add_pod(&api, name, name, None);
    }

    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);

    for (seconds, pods) in [(30, 2), (17, 1), (10, 0)] {
        report(&api, "good", "True");
        pass(seconds).await;
        assert_eq!(api.all("pods").len(), pods);
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_never_ready_loses_its_pods() {
    let api = FakeApi::new();
    add_pod(&api, "p", "bad", Some(30));
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);

    for state in ["False", "Unknown", "False", "Unknown"] {
        assert!(!api.get("pods", "p").is_null());
        report(&api, "good", "True");
        report(&api, "bad", state);
        pass(10).await;
    }

    assert!(api.get("pods", "p").is_null());
}

#[tokio::test(start_paused = true)]
async fn a_new_node_keeps_its_pods_until_its_first_report_is_overdue() {
    let api = FakeApi::new();
    api.merge("nodes", "new", json!({}));
    add_pod(&api, "p", "new", None);
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);

    for is_there in [true, true, false] {
        report(&api, "good", "True");
        pass(25).await;

        assert_eq!(
            (is_ready(&api, "p"), api.all("pods").len()),
            (is_there, usize::from(is_there))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_agent_of_a_node_that_reports_has_the_last_word_on_its_pods() {
    let api = FakeApi::new();
    report(&api, "n", "True");
    add_pod(&api, "p", "n", None);
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);

    for expect in [false, true] {
        pass(1).await;
        add_pod(&api, "p", "n", None);
        report(&api, "n", "Unknown");
        pass(1).await;
        assert_eq!(is_ready(&api, "p"), expect);
    }
}

#[tokio::test(start_paused = true)]
async fn pods_stay_ready_while_their_node_reports_that_it_is_not() {
    let api = FakeApi::new();
    report(&api, "bad", "True");
    add_pod(&api, "p", "bad", Some(300));
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);
    pass(1).await;
    pass_reporting(&api, 20).await;
    assert!(is_ready(&api, "p"));
    pass(45).await;
    assert!(!is_ready(&api, "p"));
}

#[tokio::test(start_paused = true)]
async fn a_pod_that_cannot_be_written_does_not_hold_back_the_others() {
    for controller in [ControllerName::NodeLifecycle, ControllerName::PodGc] {
        let api = FakeApi::new();

        ["guarded", "plain"]
            .into_iter()
            .for_each(|name| add_pod(&api, name, "n", None));

        if controller == ControllerName::NodeLifecycle {
            report(&api, "n", "Unknown");
        }

        let _leading = lead_refused(&api, controller, "/pods/guarded");

        for _ in 0..2 {
            report(&api, "good", "True");
            pass(25).await;
        }

        assert!(
            api.get("pods", "plain").is_null() && is_ready(&api, "guarded"),
            "{controller:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_pod_that_no_agent_ends_is_failed_and_removed() {
    let api = FakeApi::new();
    let off = json!({ "taints": [{ "key": "node.kubernetes.io/out-of-service", "effect": "NoExecute" }] });

    for (name, ready) in [("off", "Unknown"), ("on", "True")] {
        report(&api, name, ready);
        api.merge("nodes", name, json!({ "spec": off }));
    }

    for (name, node) in [("unscheduled", ""), ("off", "off"), ("on", "on")] {
        let deleted = json!({ "deletionTimestamp": "2026-01-01T00:00:00Z" });

        api.merge(
            "pods",
            name,
            json!({ "metadata": deleted, "spec": { "nodeName": node } }),
        );
    }

    // The status is written first, so a refusal of it keeps the pods.
    let leading = lead_refused(&api, ControllerName::PodGc, "/status");
    pass(25).await;
    assert_eq!(api.all("pods").len(), 3);
    drop(leading);
    let _leading = lead(&api, &[ControllerName::PodGc]);
    pass(25).await;
    assert_eq!(api.all("pods"), [api.get("pods", "on")]);
}

#[tokio::test(start_paused = true)]
async fn the_old_labels_of_a_node_follow_the_new_ones() {
    let api = FakeApi::new();
    add_node(&api, "n");
    let _leading = lead(&api, &[ControllerName::NodeLifecycle]);

    for arch in ["amd64", "arm64"] {
        api.merge(
            "nodes",
            "n",
            json!({ "metadata": { "labels": { "kubernetes.io/arch": arch } } }),
        );

        pass(1).await;

        assert_eq!(
            api.get("nodes", "n")["metadata"]["labels"]["beta.kubernetes.io/arch"],
            arch
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_toleration_begins_again_after_an_outage() {
    for outage in ["stopped", "paused", "without a quorum"] {
        let api = FakeApi::new();
        let toleration = json!({ "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 60 });

        api.merge(
            "pods",
            "p",
            json!({ "spec": { "nodeName": "bad", "tolerations": [toleration] } }),
        );

        // With this annotation, the first write of the controller is the taint.
        api.merge(
            "nodes",
            "bad",
            json!({ "metadata": { "annotations": { "node.alpha.kubernetes.io/ttl": "0" } } }),
        );

        let mut leading = vec![lead(&api, &[ControllerName::NodeLifecycle])];
        pass_reporting(&api, 30).await;

        assert_eq!(
            api.get("nodes", "bad")["spec"]["taints"][1]["effect"],
            "NoExecute"
        );

        match outage {
            "stopped" => {
                leading.clear();
                pass(600).await;
                leading.push(lead(&api, &[ControllerName::NodeLifecycle]));
            }
            "paused" => tokio::time::advance(Duration::from_secs(600)).await,
            _ => {
                api.set_quorum(false);
                pass(600).await;
                api.set_quorum(true);
            }
        }

        // The nodes need a moment to find the server, and do not count as silent.
        pass(20).await;

        assert_eq!(
            api.get("nodes", "good")["status"]["conditions"][0]["status"],
            "True",
            "{outage}"
        );

        pass_reporting(&api, 35).await;
        assert!(!api.get("pods", "p").is_null(), "{outage}");
        pass_reporting(&api, 15).await;
        assert!(api.get("pods", "p").is_null(), "{outage}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_node_has_forty_seconds_with_a_server_each_time() {
    let api = FakeApi::new();
    api.merge("pods", "p", json!({ "spec": { "nodeName": "n" } }));
    let _leading = lead(&api, &[ControllerName::PodGc]);

    for _ in 0..3 {
        add_node(&api, "n");
        pass(25).await;
        api.delete("nodes", "n");
        pass(10).await;
    }

    api.set_quorum(false);
    pass(600).await;
    api.set_quorum(true);
    pass(35).await;
    assert!(!api.get("pods", "p").is_null());
    pass(15).await;
    assert!(api.get("pods", "p").is_null());
}

#[tokio::test(start_paused = true)]
async fn a_node_that_registers_again_gets_the_range_of_its_pods() {
    let api = FakeApi::new();

    let register = async |name: &str| {
        add_node(&api, name);
        pass(2).await;
        api.get("nodes", name)["spec"]["podCIDR"].clone()
    };

    let leading = lead(&api, &[ControllerName::NodeIpam]);

    assert_eq!(
        [register("a").await, register("b").await],
        ["10.244.0.0/24", "10.244.1.0/24"]
    );

    ["a", "b"].into_iter().for_each(|name| api.delete("nodes", name));
    pass(30).await;

    assert_eq!(
        [register("new").await, register("b").await],
        ["10.244.2.0/24", "10.244.1.0/24"]
    );

    pass(60).await;
    assert_eq!(register("later").await, "10.244.0.0/24");

    // Another leader knows only the addresses of the pods.
    drop(leading);

    api.merge(
        "pods",
        "p",
        json!({ "spec": { "nodeName": "new" }, "status": { "podIP": "10.244.2.7" } }),
    );

    ["later", "new"]
        .into_iter()
        .for_each(|name| api.delete("nodes", name));

    let _leading = lead(&api, &[ControllerName::NodeIpam]);
    assert_eq!(register("new").await, "10.244.2.0/24");
}
