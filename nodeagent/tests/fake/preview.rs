//! The changes of Kubernetes 1.37 follow the settings of the cluster.

use std::time::Duration;

use json_tree::{Value, json};
use nodeagent::{AgentOptions, NodeGates, grpc};
use prost::Message;

use super::{Bench, PODS, is_ready, pass, pod, single_threaded, until};

#[derive(Clone, PartialEq, Message)]
struct PodList {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pods: Vec<Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
struct PodEvent {
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(bytes = "vec", tag = "2")]
    pod: Vec<u8>,
}

fn options(bench: &Bench) -> AgentOptions {
    AgentOptions {
        gates_of_settings: |settings| {
            let is_preview = settings.get("preview").is_some_and(|release| release == "1.37");

            NodeGates {
                is_preview,
                ignores_empty_pod_resources: is_preview,
                serves_pods: is_preview,
                ..NodeGates::default()
            }
        },
        ..bench.options()
    }
}

fn set_preview(bench: &Bench, release: &str) {
    bench.api.put(
        "/api/v1/namespaces/kube-system/configmaps",
        json!({"metadata": {"name": "kontiki-settings"}, "data": {"preview": release}}),
    );
}

fn has_event(bench: &Bench, name: &str, reason: &str) -> bool {
    let events = bench.api.all("/api/v1/namespaces/default/events");

    events
        .iter()
        .any(|event| event["involvedObject"]["name"] == name && event["reason"] == reason)
}

fn decoded(pod: &[u8]) -> Value {
    schema::protobuf::decode("io.k8s.api.core.v1.Pod", pod).expect("a pod")
}

/// A rejection is final, so the node must not decide it with the gates that it has read a minute ago.
#[test]
fn a_pod_with_a_newly_safe_parameter_starts_right_after_the_preview_is_set() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start_with(options(&bench));

        let put = |name: &str| {
            let mut tuned = pod(name, "Always", &["a"]);
            let sysctls = json!([{"name": "net.ipv4.tcp_notsent_lowat", "value": "16384"}]);
            tuned["spec"]["securityContext"] = json!({ "sysctls": sysctls });
            bench.api.put(PODS, tuned);
        };

        put("early");
        let is_refused = |pod: &Value| pod["status"]["reason"] == "SysctlForbidden";
        bench.until("early", "it is refused", is_refused).await;

        set_preview(&bench, "1.37");
        put("late");
        bench.until("late", "it runs", is_ready).await;
        agent.stop().await;
    });
}

#[test]
fn the_node_says_whether_it_runs_in_a_user_namespace() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start_with(options(&bench));
        let status = || bench.api.get("/api/v1/nodes/node-a").unwrap_or_default()["status"].clone();

        bench.api.put(PODS, pod("web", "Always", &["a"]));
        bench.until("web", "it runs", is_ready).await;
        assert!(status()["nodeInfo"]["runningInUserNamespace"].is_null());

        set_preview(&bench, "1.37");
        pass(61).await;
        until("the node says it", || {
            status()["nodeInfo"]["runningInUserNamespace"].as_bool().is_some()
        })
        .await;
        agent.stop().await;
    });
}

#[test]
fn a_missing_pull_secret_is_reported_only_after_a_failed_pull() {
    for (release, is_always_reported) in [("", true), ("1.37", false)] {
        single_threaded().block_on(async {
            let bench = Bench::new();
            set_preview(&bench, release);
            bench.runtime.publish("r.example/public:1", "");
            let agent = bench.start_with(options(&bench));

            for name in ["public", "absent"] {
                let mut pulling = pod(name, "Always", &["a"]);
                pulling["spec"]["containers"][0]["image"] = json!(format!("r.example/{name}:1"));
                pulling["spec"]["imagePullSecrets"] = json!([{"name": "gone"}]);
                bench.api.put(PODS, pulling);
            }

            let is_reported = |name| has_event(&bench, name, "FailedToRetrieveImagePullSecret");
            until("the failed pull is explained", || is_reported("absent")).await;
            until("the other pod starts", || has_event(&bench, "public", "Started")).await;

            assert_eq!(is_reported("public"), is_always_reported);
            agent.stop().await;
        });
    }
}

#[test]
fn a_pod_without_a_sandbox_says_why() {
    for (release, expected) in [
        ("", [json!(null), json!(null)]),
        (
            "1.37",
            [json!("no pod sandbox exists"), json!("pod sandbox is not ready")],
        ),
    ] {
        single_threaded().block_on(async {
            let bench = Bench::new();
            set_preview(&bench, release);
            let agent = bench.start_with(options(&bench));

            let mut waiting = pod("waiting", "Always", &["a"]);
            waiting["spec"]["runtimeClassName"] = json!("absent");
            bench.api.put(PODS, waiting);
            bench.api.put(PODS, pod("ended", "Never", &["b"]));
            bench.until("ended", "it runs", is_ready).await;
            bench.runtime.exit("b", 0);

            for (name, message) in ["waiting", "ended"].into_iter().zip(expected) {
                let says_so = |condition: &Value| {
                    condition["type"] == "PodReadyToStartContainers"
                        && condition["status"] == "False"
                        && condition["message"] == message
                        && (condition["reason"] == "PodSandboxNotReady") != message.is_null()
                };

                let has_it = |pod: &Value| {
                    let conditions = pod["status"]["conditions"].as_array();
                    conditions.is_some_and(|all| all.iter().any(says_so))
                };

                bench.until(name, "the condition is false", has_it).await;
            }

            agent.stop().await;
        });
    }
}

/// The second agent has only the gates that the first one has recorded.
#[test]
fn the_containers_decide_the_class_of_a_static_pod_with_empty_resources() {
    for (release, oom_score) in [("", 1000), ("1.37", -997)] {
        single_threaded().block_on(async {
            let bench = Bench::new();
            set_preview(&bench, release);
            bench.api.put(PODS, pod("web", "Always", &["a"]));
            let agent = bench.start_with(options(&bench));
            bench.until("web", "it runs", is_ready).await;
            agent.stop().await;

            let folder = bench.dir.path().join("manifests");
            std::fs::create_dir(&folder).expect("a directory");

            let manifest = "{apiVersion: v1, kind: Pod, metadata: {name: own}, spec: {resources: {},
                containers: [{name: own, image: 'box:1', resources: {limits: {cpu: 10m, memory: 8Mi}}}]}}";

            std::fs::write(folder.join("own.yaml"), manifest).expect("written");
            bench.api.refuse(true);
            let mut options = options(&bench);
            options.kubelet.static_pod_path = Some(folder);
            let agent = bench.start_with(options);

            until("the static pod starts", || {
                bench.runtime.limits_of("own").is_some()
            })
            .await;
            assert_eq!(
                bench.runtime.limits_of("own").expect("limits").oom_score_adj,
                oom_score
            );
            agent.stop().await;
        });
    }
}

#[test]
fn local_programs_list_and_watch_the_pods() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let socket = bench.options().pods_dir.join("pods-api/pods-api.sock");
        let agent = bench.start_with(options(&bench));
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        let web = bench.until("web", "it runs", is_ready).await;
        assert!(!socket.exists());

        set_preview(&bench, "1.37");
        pass(61).await;
        until("the socket exists", || socket.exists()).await;

        let channel = grpc::unix(socket.clone());
        let call = |method, request| grpc::unary(channel.clone(), method, request, Duration::from_secs(100));
        let uid = web["metadata"]["uid"].as_str().expect("a uid").to_owned();

        for (method, request) in [
            ("/v1alpha1.Pods/ListPods", Vec::new()),
            ("/v1alpha1.Pods/GetPod", uid.encode_to_vec()),
        ] {
            let list: PodList = grpc::decode(call(method, request).await.expect("a response")).expect("pods");
            assert_eq!(list.pods.len(), 1);
            assert!(is_ready(&decoded(&list.pods[0])), "{method}");
        }

        let missing = call("/v1alpha1.Pods/GetPod", "other".to_owned().encode_to_vec()).await;
        assert_eq!(missing.expect_err("no such pod").code(), tonic::Code::NotFound);

        let events = grpc::server_streaming(channel.clone(), "/v1alpha1.Pods/WatchPods", Vec::new()).await;
        let mut events = events.expect("a stream");

        // Skips the other changes of the status.
        let mut expect = async |kind: i32, check: fn(&Value) -> bool| loop {
            let next = tokio::time::timeout(Duration::from_secs(20), events.message()).await;
            let message = next.expect("an event").expect("no error").expect("no end");
            let event: PodEvent = grpc::decode(message).expect("an event");

            if event.kind == kind && check(&decoded(&event.pod)) {
                break;
            }

            assert_eq!(event.kind, 2, "only modifications come in between");
        };

        expect(1, |pod| pod["metadata"]["name"] == "web").await;
        expect(4, |pod| pod["spec"].is_null()).await;
        bench.api.put(PODS, pod("next", "Always", &["b"]));
        expect(1, |pod| pod["metadata"]["name"] == "next").await;
        bench.until("next", "it runs", is_ready).await;

        // The status comes from the node, so it needs no API server.
        bench.api.refuse(true);
        bench.runtime.exit("a", 1);
        expect(2, |pod| {
            pod["status"]["containerStatuses"][0]["restartCount"] == 1
        })
        .await;
        bench.api.refuse(false);
        bench.api.delete(&format!("{PODS}/web"), 0);
        expect(3, |pod| pod["metadata"]["name"] == "web").await;

        set_preview(&bench, "");
        pass(61).await;
        until("the socket is removed", || !socket.exists()).await;
        agent.stop().await;
    });
}
