//! The whole agent with the in-memory runtime and an in-memory API: no root, no containers, no network.
//!
//! The tests compare the calls that the runtime received. A restart of the agent must cause none.

#[path = "../rig/api.rs"]
mod api;
mod claims;
mod critical;
mod hardware;
mod healing;
mod isolation;
mod lifecycle;
mod network;
mod objects;
#[path = "../rig/pki.rs"]
mod pki;
mod preview;
mod replace;
#[path = "../rig/rules.rs"]
mod rules;
mod server;
mod statics;
mod streams;

use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Api;
use base64::Engine as _;
use json_tree::{Value, json};
use nodeagent::runtime::fake::FakeRuntime;
use nodeagent::{AgentError, AgentOptions, KubeletConfiguration, ServerTls};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const PODS: &str = "/api/v1/namespaces/default/pods";

struct Bench {
    api: Api,
    runtime: Arc<FakeRuntime>,
    dir: tempfile::TempDir,
}

struct Agent {
    task: JoinHandle<()>,
    stop: CancellationToken,
}

impl Bench {
    fn new() -> Self {
        let runtime = Arc::new(FakeRuntime::with_images(&["box:1"]));

        Bench {
            api: Api::new(),
            runtime,
            dir: tempfile::tempdir().expect("a directory"),
        }
    }

    fn options(&self) -> AgentOptions {
        let dir: &Path = self.dir.path();
        let mut options = AgentOptions::new("node-a", "172.30.0.1".parse().expect("an address"));
        options.kubelet = options.kubelet.on_shared_disk();
        options.pods_dir = dir.join("kubelet");
        options.logs_dir = dir.join("pods");
        options.log_links_dir = None;
        options.cni_conf_dir = None;
        options.cgroup_root = String::new();
        options
    }

    /// The options with these fields of a KubeletConfiguration.
    fn options_with(&self, fields: &str) -> AgentOptions {
        let path = self.dir.path().join("kubelet.yaml");
        let head = "apiVersion: kubelet.config.k8s.io/v1beta1\nkind: KubeletConfiguration";
        std::fs::write(&path, format!("{head}\n{fields}\n")).expect("written");

        AgentOptions {
            kubelet: KubeletConfiguration::read(&path).expect("valid").on_shared_disk(),
            ..self.options()
        }
    }

    fn run(
        &self,
        options: AgentOptions,
        stop: &CancellationToken,
    ) -> impl Future<Output = Result<(), AgentError>> + use<> {
        let runtime: Arc<dyn nodeagent::runtime::ContainerRuntime> = self.runtime.clone();

        nodeagent::run_with(
            self.api.client(),
            runtime,
            options,
            crate::rules::POD_RULES,
            stop.clone(),
        )
    }

    fn start(&self) -> Agent {
        self.start_with(self.options())
    }

    fn start_with(&self, options: AgentOptions) -> Agent {
        let stop = CancellationToken::new();
        let run = self.run(options, &stop);
        let task = tokio::spawn(async move { run.await.expect("the agent runs") });
        Agent { task, stop }
    }

    /// Waits until `check` accepts the pod.
    async fn until(&self, name: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
        let begun = Instant::now();

        loop {
            let pod = self.api.get(&format!("{PODS}/{name}")).unwrap_or_default();

            if check(&pod) {
                return pod;
            }

            assert!(
                begun.elapsed() < Duration::from_secs(20),
                "{what}: {pod:#}\n{}",
                self.runtime.dump()
            );

            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn until_dump(&self, expected: &str) {
        let begun = Instant::now();

        while self.runtime.dump() != expected {
            assert!(
                begun.elapsed() < Duration::from_secs(20),
                "{:?} is not {expected:?}",
                self.runtime.dump()
            );

            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}

impl Agent {
    async fn stop(self) {
        self.stop.cancel();
        self.task.await.expect("no panic");
    }
}

fn pod(name: &str, policy: &str, containers: &[&str]) -> Value {
    let containers: Vec<Value> = containers
        .iter()
        .map(|name| json!({"name": name, "image": "box:1", "command": ["x"]}))
        .collect();

    json!({"metadata": {"name": name}, "spec": {"nodeName": "node-a", "restartPolicy": policy,
        "terminationGracePeriodSeconds": 7, "containers": containers}})
}

fn is_ready(pod: &Value) -> bool {
    let conditions = pod["status"]["conditions"].as_array();

    conditions.is_some_and(|list| {
        list.iter()
            .any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
    })
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let begun = Instant::now();

    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(20), "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Advances the clock of the agent's timers, and lets it work after each second.
async fn pass(seconds: u32) {
    for _ in 0..seconds {
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(1)).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn single_threaded() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime")
}

#[test]
fn a_pod_starts_restarts_and_is_deleted() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a", "b"]));
        bench.until("web", "the pod is ready", is_ready).await;
        let calls = bench.runtime.take_calls();

        assert_eq!(
            calls,
            [
                "import pause:fake",
                "run sandbox",
                "create a",
                "start a",
                "create b",
                "start b"
            ]
        );

        // The first restart has no delay.
        bench.runtime.exit("b", 3);

        bench
            .until("web", "b was restarted", |pod| {
                let b = &pod["status"]["containerStatuses"][1];
                b["restartCount"] == 1 && b["lastState"]["terminated"]["exitCode"] == 3 && is_ready(pod)
            })
            .await;

        // The second restart waits for its back-off.
        bench.runtime.exit("b", 3);

        bench
            .until("web", "b is held back", |pod| {
                pod["status"]["containerStatuses"][1]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
            })
            .await;

        assert_eq!(bench.runtime.take_calls(), ["create b", "start b"]);
        bench.api.delete(&format!("{PODS}/web"), 7);
        bench.until("web", "the pod is deleted", Value::is_null).await;
        bench.until_dump("").await;

        assert_eq!(
            bench.runtime.take_calls(),
            ["stop a within 7s", "stop sandbox", "remove sandbox"]
        );

        agent.stop().await;
    });
}

/// containerd runs all CNI plugins for each stop and each removal of a sandbox.
#[test]
fn containerd_gets_one_request_for_the_sandbox_of_a_deleted_pod() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.rename("containerd");
        let agent = bench.start();

        let calls_of_deletion = async |name: &str| {
            bench.api.put(PODS, pod(name, "Always", &["a"]));
            bench.until(name, "the pod is ready", is_ready).await;
            bench.runtime.take_calls();

            bench.api.delete(&format!("{PODS}/{name}"), 7);
            bench.until(name, "the pod is deleted", Value::is_null).await;
            bench.until_dump("").await;
            bench.runtime.take_calls().join(", ")
        };

        assert_eq!(calls_of_deletion("web").await, "stop a within 7s, remove sandbox");

        bench.runtime.fail_one_removal();

        assert_eq!(
            calls_of_deletion("busy").await,
            "stop a within 7s, remove sandbox, stop sandbox, remove sandbox"
        );

        agent.stop().await;
    });
}

#[test]
fn a_restarted_agent_leaves_containers_alone() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        bench.until("web", "the pod is ready", is_ready).await;
        agent.stop().await;
        bench.runtime.take_calls();
        let agent = bench.start();
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(bench.runtime.take_calls(), [""; 0]);
        assert!(is_ready(&bench.api.get(&format!("{PODS}/web")).expect("the pod")));
        agent.stop().await;

        // The object is deleted while no agent runs. The next agent removes the containers.
        bench.api.delete(&format!("{PODS}/web"), 0);
        let agent = bench.start();
        bench.until_dump("").await;
        agent.stop().await;
    });
}

/// A failed assertion in the worker of a pod affects neither the agent nor the pod's containers.
#[test]
fn a_worker_that_panics_is_replaced() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("web", "Always", &["a"]));
        bench.until("web", "the pod is ready", is_ready).await;
        bench.runtime.take_calls();
        bench.runtime.panic_once();
        bench.runtime.exit("a", 3);

        bench
            .until("web", "the new worker restarts the container", |pod| {
                pod["status"]["containerStatuses"][0]["restartCount"] == 1 && is_ready(pod)
            })
            .await;

        assert!(!bench.runtime.will_panic());
        assert_eq!(bench.runtime.take_calls(), ["create a", "start a"]);
        agent.stop().await;
    });
}

/// Files of volumes appear in the pod's directory, and are removed with the pod.
#[test]
fn volumes_are_set_up_and_removed() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();

        bench.api.put(
            "/api/v1/namespaces/default/configmaps",
            json!({"metadata": {"name": "settings"}, "data": {"color": "blue", "size": "7"}}),
        );

        let mut web = pod("web", "Always", &["a"]);

        web["spec"]["volumes"] = json!([
            {"name": "scratch", "emptyDir": {}},
            {"name": "settings", "configMap": {"name": "settings", "items": [{"key": "color", "path": "a/b"}]}},
            {"name": "me", "downwardAPI": {"items": [{"path": "name", "fieldRef": {"fieldPath": "metadata.name"}}]}},
        ]);

        objects::mount(&mut web["spec"]["containers"][0], &["scratch", "settings", "me"]);
        bench.api.put(PODS, web);
        let pod = bench.until("web", "the pod is ready", is_ready).await;
        let uid = pod["metadata"]["uid"].as_str().expect("a uid");
        let pod_dir = bench.dir.path().join("kubelet/pods").join(uid);
        let volumes = pod_dir.join("volumes");
        let read = |path: &str| std::fs::read_to_string(volumes.join(path)).expect("readable");
        assert_eq!(read("kubernetes.io~configmap/settings/a/b"), "blue");
        assert_eq!(read("kubernetes.io~downward-api/me/name"), "web");
        assert!(volumes.join("kubernetes.io~empty-dir/scratch").is_dir());
        bench.api.delete(&format!("{PODS}/web"), 0);
        let begun = Instant::now();

        while pod_dir.exists() {
            assert!(begun.elapsed() < Duration::from_secs(20), "the pod's directory remains");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        agent.stop().await;
    });
}

#[test]
fn an_agent_that_has_stopped_has_closed_its_port() {
    // A task that outlives the agent would run on the second thread. Whether it does is a race, hence the
    // repetitions.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();

    runtime.expect("a runtime").block_on(async {
        let bench = Bench::new();
        let certified = rcgen::generate_simple_self_signed(["node-a".to_owned()]).expect("a certificate");
        let pem = certified.cert.pem();

        let tls = ServerTls {
            certificate_pem: pem.clone(),
            key_pem: certified.signing_key.serialize_pem(),
            client_ca_pem: pem,
        };

        let free = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = free.local_addr().expect("an address");
        drop(free);

        for _ in 0..30 {
            let mut options = bench.options();
            options.listen = address;
            options.tls = Some(tls.clone());
            let stop = CancellationToken::new();

            let stopping = async {
                while TcpStream::connect(address).is_err() {
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }

                tokio::time::sleep(Duration::from_millis(10)).await;
                stop.cancel();
            };

            let (ended, ()) = tokio::join!(bench.run(options, &stop), stopping);
            ended.expect("the agent runs");
            TcpListener::bind(address).expect("the port is free");
        }
    });
}

#[test]
fn a_pod_that_completes_is_reported_and_kept() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        bench.api.put(PODS, pod("job", "Never", &["a"]));
        bench.until("job", "the pod is ready", is_ready).await;
        bench.runtime.exit("a", 0);

        bench
            .until("job", "the pod has succeeded", |pod| {
                pod["status"]["phase"] == "Succeeded"
            })
            .await;

        bench.until_dump("sandbox stopped, a#0 exited(0)").await;
        agent.stop().await;
    });
}

/// The exit code of a sidecar does not matter: the pod succeeds if its main containers do.
#[test]
fn a_sidecar_ends_after_the_main_containers() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut job = pod("job", "Never", &["a"]);
        let sidecar = |name: &str| json!({"name": name, "image": "box:1", "restartPolicy": "Always"});
        job["spec"]["initContainers"] = json!([sidecar("first"), sidecar("second")]);
        bench.api.put(PODS, job);
        bench.until("job", "the pod is ready", is_ready).await;
        bench.runtime.take_calls();
        bench.runtime.exit("a", 0);

        bench
            .until("job", "the pod has succeeded", |pod| {
                pod["status"]["phase"] == "Succeeded"
            })
            .await;

        let calls = bench.runtime.take_calls();
        assert_eq!(calls[..2], ["stop second within 7s", "stop first within 7s"]);

        bench
            .until_dump("sandbox stopped, first#0 exited(143), second#0 exited(143), a#0 exited(0)")
            .await;

        agent.stop().await;
    });
}

/// The containers of the earlier run are gone, but their number and their end remain in the status.
#[test]
fn a_rule_restarts_all_containers() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut group = pod("group", "Never", &["a", "b"]);
        group["spec"]["containers"][0]["restartPolicy"] = json!("Never");

        group["spec"]["containers"][0]["restartPolicyRules"] =
            json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [42]}}]);

        bench.api.put(PODS, group);
        bench.until("group", "the pod is ready", is_ready).await;
        bench.runtime.take_calls();
        bench.runtime.exit("a", 42);

        let pod = bench
            .until("group", "all containers were restarted", |pod| {
                let statuses = pod["status"]["containerStatuses"].as_array().expect("statuses");
                statuses.iter().all(|status| status["restartCount"] == 1) && is_ready(pod)
            })
            .await;

        for status in pod["status"]["containerStatuses"].as_array().expect("statuses") {
            assert_eq!(
                status["lastState"]["terminated"]["reason"],
                "RestartingAllContainers"
            );
        }

        assert_eq!(
            bench.runtime.take_calls(),
            [
                "stop b within 2s",
                "remove b",
                "remove a",
                "create a",
                "start a",
                "create b",
                "start b"
            ]
        );

        bench.runtime.exit("b", 42);
        bench.runtime.exit("a", 1);

        bench
            .until("group", "the pod has failed", |pod| {
                pod["status"]["phase"] == "Failed"
            })
            .await;

        agent.stop().await;
    });
}

/// The main container has ended for good by its own policy, and yet the pod goes on.
#[test]
fn a_rule_of_a_sidecar_restarts_all_containers() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut group = pod("group", "Never", &["a"]);
        let rules = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "NotIn", "values": [0]}}]);

        group["spec"]["initContainers"] =
            json!([{"name": "side", "image": "box:1", "restartPolicy": "Always", "restartPolicyRules": rules}]);

        bench.api.put(PODS, group);
        bench.until("group", "the pod is ready", is_ready).await;
        bench.runtime.exit("side", 42);
        let is_back = |pod: &Value| pod["status"]["containerStatuses"][0]["restartCount"] == 1 && is_ready(pod);
        bench.until("group", "all containers were restarted", is_back).await;

        // The node stops the sidecar, whose exit code then matches the rule again.
        bench.runtime.exit("a", 0);
        bench.until("group", "the pod has succeeded", |pod| pod["status"]["phase"] == "Succeeded").await;
        agent.stop().await;
    });
}

#[test]
fn the_status_explains_why_a_container_cannot_start() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut missing = pod("missing", "Always", &["a"]);
        missing["spec"]["containers"][0]["image"] = json!("nope:1");
        bench.api.put(PODS, missing);

        let waits = |pod: &Value, reason: &str| {
            pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == reason
        };

        bench
            .until("missing", "the image cannot be pulled", |pod| {
                waits(pod, "ErrImagePull")
            })
            .await;

        bench
            .until("missing", "pulling is held back", |pod| {
                waits(pod, "ImagePullBackOff")
            })
            .await;

        let mut reference = pod("reference", "Always", &["a"]);

        reference["spec"]["containers"][0]["env"] =
            json!([{"name": "X", "valueFrom": {"configMapKeyRef": {"name": "nope", "key": "k"}}}]);

        bench.api.put(PODS, reference);

        let pod = bench
            .until("reference", "the reference is missing", |pod| {
                waits(pod, "CreateContainerConfigError")
            })
            .await;

        let message = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"];
        assert_eq!(message, "configmap \"nope\" not found");
        let mut huge = pod_of_size("64");
        huge["metadata"]["name"] = json!("huge");
        bench.api.put(PODS, huge);

        let pod = bench
            .until("huge", "the pod is refused", |pod| {
                pod["status"]["phase"] == "Failed"
            })
            .await;

        assert_eq!(pod["status"]["reason"], "OutOfcpu");
        assert!(pod["status"]["containerStatuses"].is_null());
        agent.stop().await;
    });
}

/// A reference in `subPathExpr` without a value must not mount the whole volume. The container starts when the value is
/// there.
#[test]
fn a_sub_path_without_a_value_keeps_the_container_waiting() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut web = pod("web", "Never", &["a"]);
        web["spec"]["volumes"] = json!([{"name": "work", "emptyDir": {}}]);
        let container = &mut web["spec"]["containers"][0];

        container["env"] = json!([
            {"name": "PART", "valueFrom": {"fieldRef": {"fieldPath": "metadata.annotations['part']"}}}]);

        container["volumeMounts"] = json!([{"name": "work", "mountPath": "/work", "subPathExpr": "$(PART)"}]);
        bench.api.put(PODS, web);
        let waiting = |pod: &Value| pod["status"]["containerStatuses"][0]["state"]["waiting"].clone();

        let pod = bench
            .until("web", "the value is missing", |pod| {
                waiting(pod)["reason"] == "CreateContainerConfigError"
            })
            .await;

        assert_eq!(waiting(&pod)["message"], "missing value for PART");
        let mut corrected = pod;
        corrected["metadata"]["annotations"] = json!({"part": "../x"});
        bench.api.put(PODS, corrected.clone());

        bench
            .until("web", "the value is wrong", |pod| {
                waiting(pod)["message"] == "unable to provision SubPath `../x`: must not contain '..'"
            })
            .await;

        agent.stop().await;
    });
}

/// The runtime in memory mounts image volumes itself.
#[test]
fn the_image_of_a_volume_is_pulled_first() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut web = pod("web", "Always", &["a"]);
        web["spec"]["volumes"] = json!([{"name": "model", "image": {"reference": "r.example/model:1"}}]);
        web["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "model", "mountPath": "/model"}]);
        bench.api.put(PODS, web);

        bench
            .until("web", "the image is missing", |pod| {
                let reason = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"];
                reason == "ErrImagePull" || reason == "ImagePullBackOff"
            })
            .await;

        bench.runtime.take_calls();
        bench.runtime.publish("r.example/model:1", "");
        bench.until("web", "the pod is ready", is_ready).await;
        let calls = bench.runtime.take_calls();

        assert_eq!(
            calls,
            [
                "pull r.example/model:1",
                "create a with r.example/model:1 on /model",
                "start a"
            ]
        );

        agent.stop().await;
    });
}

/// An image that was pulled with credentials is not available to pods without them, also after a restart of the agent.
#[test]
fn a_private_image_needs_its_credentials() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        bench.runtime.publish("r.example/own:1", "good");
        let agent = bench.start();

        for (name, password) in [("right", "good"), ("same", "good"), ("wrong", "bad")] {
            let config = json!({"auths": {"r.example": {"username": "u", "password": password}}});
            let data = base64::engine::general_purpose::STANDARD.encode(config.to_string());

            bench.api.put(
                "/api/v1/namespaces/default/secrets",
                json!({"metadata": {"name": name}, "type": "kubernetes.io/dockerconfigjson",
                    "data": {".dockerconfigjson": data}}),
            );
        }

        let private = |name: &str, secret: Option<&str>, policy: &str| {
            let mut pod = pod(name, "Always", &["a"]);
            pod["spec"]["containers"][0]["image"] = json!("r.example/own:1");
            pod["spec"]["containers"][0]["imagePullPolicy"] = json!(policy);
            pod["spec"]["imagePullSecrets"] = secret.map(|name| json!([{"name": name}])).unwrap_or(json!([]));
            pod
        };

        bench
            .api
            .put(PODS, private("first", Some("right"), "IfNotPresent"));

        bench.until("first", "the image is pulled", is_ready).await;
        agent.stop().await;
        let agent = bench.start();
        bench.runtime.take_calls();

        // The error of a pull is shown until the next attempt has to wait.
        let refused = ["ErrImagePull", "ImagePullBackOff"];

        for (name, secret, policy, reasons) in [
            ("without", None, "IfNotPresent", refused),
            ("never", None, "Never", ["ErrImageNeverPull"; 2]),
            ("wrong", Some("wrong"), "IfNotPresent", refused),
        ] {
            bench.api.put(PODS, private(name, secret, policy));

            let pod = bench
                .until(name, reasons[0], |pod| {
                    let reason = &pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"];
                    reasons.iter().any(|expected| reason == expected)
                })
                .await;

            assert!(
                !pod["status"].to_string().contains("the node has this image"),
                "{pod:#}"
            );
        }

        bench.api.put(PODS, private("second", Some("same"), "Never"));

        bench
            .until("second", "other secret, same credentials", is_ready)
            .await;

        assert!(
            !bench
                .runtime
                .take_calls()
                .iter()
                .any(|call| call.starts_with("pull"))
        );

        agent.stop().await;
    });
}

/// `kubectl run web --image=app` after the image was loaded into the node: the API server adds the tag latest and the
/// policy Always, and the registry does not have the image.
#[test]
fn a_failed_pull_of_a_loaded_image_names_the_way_out() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let agent = bench.start();
        let mut loaded = pod("loaded", "Always", &["a"]);
        loaded["spec"]["containers"][0]["imagePullPolicy"] = json!("Always");
        bench.api.put(PODS, loaded);

        for reason in ["ErrImagePull", "ImagePullBackOff"] {
            let pod = bench
                .until("loaded", reason, |pod| {
                    pod["status"]["containerStatuses"][0]["state"]["waiting"]["reason"] == reason
                })
                .await;

            let message = pod["status"]["containerStatuses"][0]["state"]["waiting"]["message"].to_string();
            assert!(message.contains("the node has this image"), "{message}");
            assert!(message.contains("imagePullPolicy: IfNotPresent"), "{message}");
        }

        agent.stop().await;
    });
}

fn pod_of_size(cpu: &str) -> Value {
    let mut pod = pod("p", "Always", &["a"]);
    pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": format!("{cpu}000")}});
    pod
}
