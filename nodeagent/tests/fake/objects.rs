//! Volumes and variables that come from ConfigMaps, the pod itself and claims.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use base64::Engine as _;
use json_tree::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{Bench, PODS, is_ready, pod, single_threaded};

const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Mounts each volume at its name.
pub(super) fn mount(container: &mut Value, volumes: &[&str]) {
    let mounts = volumes
        .iter()
        .map(|name| json!({"name": name, "mountPath": format!("/{name}")}));

    container["volumeMounts"] = mounts.collect();
}

fn set(bench: &Bench, name: &str, value: &str) {
    bench.api.put(
        CONFIG_MAPS,
        json!({"metadata": {"name": name}, "data": {"v": value}}),
    );
}

fn directory(bench: &Bench, pod: &Value) -> PathBuf {
    bench
        .options()
        .pods_dir
        .join("pods")
        .join(pod["metadata"]["uid"].as_str().expect("a uid"))
}

/// Gives up long before the periodic update of the volumes.
async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let begun = Instant::now();

    while !holds() {
        assert!(begun.elapsed() < Duration::from_secs(30), "{what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn until_file(bench: &Bench, pod: &Value, path: &str, text: &str) {
    let file = directory(bench, pod).join(format!("volumes/kubernetes.io~{path}"));

    until(path, || {
        std::fs::read_to_string(&file).is_ok_and(|read| read == text)
    })
    .await;
}

#[test]
fn volumes_follow_their_objects_and_containers_restart_without_the_api() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        ["files", "variables"].into_iter().for_each(|name| set(&bench, name, "old"));
        let mut web = pod("web", "Always", &["a"]);
        let field = json!({"path": "v", "fieldRef": {"fieldPath": "metadata.annotations['v']"}});

        web["spec"]["volumes"] =
            json!([{"name": "c", "configMap": {"name": "files"}}, {"name": "d", "downwardAPI": {"items": [field]}}]);

        web["spec"]["containers"][0]["envFrom"] = json!([{"configMapRef": {"name": "variables"}}]);
        mount(&mut web["spec"]["containers"][0], &["c", "d"]);
        bench.api.put(PODS, web);
        let agent = bench.start();
        bench.until("web", "it runs", is_ready).await;

        // The next agent has started no container, and needs the variables nevertheless.
        agent.stop().await;
        let mut web = bench.until("web", "it runs", is_ready).await;
        set(&bench, "files", "between");
        let agent = bench.start();
        until_file(&bench, &web, "configmap/c/v", "between").await;

        // Each update shows that the previous one has ended, with its reads of the variables.
        web["metadata"]["annotations"] = json!({"v": "new"});
        bench.api.put(PODS, web.clone());
        until_file(&bench, &web, "downward-api/d/v", "new").await;
        set(&bench, "files", "new");
        until_file(&bench, &web, "configmap/c/v", "new").await;
        web["metadata"]["annotations"] = json!({"v": "last"});
        bench.api.put(PODS, web.clone());
        until_file(&bench, &web, "downward-api/d/v", "last").await;
        bench.runtime.take_calls();
        bench.api.refuse(true);
        bench.runtime.exit("a", 1);
        until("it starts again", || bench.runtime.take_calls().iter().any(|call| call == "start a")).await;
        agent.stop().await;
    });
}

#[test]
fn only_mounted_volumes_are_set_up_and_one_failure_stops_no_other() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        set(&bench, "files", "text");

        let volumes = json!([
            {"name": "absent", "configMap": {"name": "absent"}}, {"name": "c", "configMap": {"name": "files"}}]);

        let [web, stuck] = [("web", &[][..]), ("stuck", &["absent", "c"])].map(|(name, mounts)| {
            let mut one = pod(name, "Always", &[name]);
            one["spec"]["volumes"] = volumes.clone();
            mount(&mut one["spec"]["containers"][0], mounts);
            bench.api.put(PODS, one)
        });

        let agent = bench.start();
        until_file(&bench, &stuck, "configmap/c/v", "text").await;
        let mut running = bench.until("web", "it runs", is_ready).await;
        assert!(!directory(&bench, &web).join("volumes").exists());
        running["spec"]["ephemeralContainers"] = json!([{"name": "debug", "image": "box:1", "command": ["x"]}]);
        mount(&mut running["spec"]["ephemeralContainers"][0], &["c"]);
        bench.api.put(PODS, running);
        until_file(&bench, &web, "configmap/c/v", "text").await;
        assert!(!bench.runtime.take_calls().contains(&"create stuck".to_owned()));
        agent.stop().await;
    });
}

/// The runtime creates a missing directory and includes the mounts below it, if it gets the path itself.
#[test]
fn the_host_path_of_a_claim_goes_to_the_runtime_as_it_is() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let path = bench.dir.path().join("missing").display().to_string();
        let claim = json!({"metadata": {"name": "data"}, "spec": {"volumeName": "data"}, "status": {"phase": "Bound"}});
        bench.api.put("/api/v1/namespaces/default/persistentvolumeclaims", claim);
        let metadata = json!({"name": "data", "annotations": {"pv.beta.kubernetes.io/gid": "77"}});
        bench.api.put("/api/v1/persistentvolumes", json!({"metadata": metadata, "spec": {"hostPath": {"path": path}}}));
        let mut web = pod("web", "Always", &["a"]);
        web["spec"]["volumes"] = json!([{"name": "v", "persistentVolumeClaim": {"claimName": "data"}}]);
        mount(&mut web["spec"]["containers"][0], &["v"]);
        bench.api.put(PODS, web);
        let agent = bench.start();
        let web = bench.until("web", "it runs", is_ready).await;
        let mounts = bench.runtime.mounts();
        assert!(mounts.iter().any(|mount| mount.container_path == "/v" && mount.host_path == path), "{mounts:?}");
        assert!(directory(&bench, &web).join("volume-groups/77").is_dir());
        std::fs::create_dir(&path).expect("created");
        std::fs::write(format!("{path}/file"), "").expect("written");
        bench.api.delete(&format!("{PODS}/web"), 0);
        until("the pod's directory is removed", || !directory(&bench, &web).exists()).await;
        assert!(std::fs::exists(format!("{path}/file")).expect("readable"));
        agent.stop().await;
    });
}

fn has_failed_mount(bench: &Bench) -> bool {
    bench
        .api
        .all("/api/v1/namespaces/default/events")
        .iter()
        .any(|event| event["reason"] == "FailedMount")
}

#[test]
fn a_failed_update_keeps_the_files_and_a_pull_needs_no_server() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        set(&bench, "files", "old");
        bench.runtime.publish("r.example/own:1", "good");
        let config = json!({"auths": {"r.example": {"username": "u", "password": "good"}}});
        let data = json!({".dockerconfigjson": base64::engine::general_purpose::STANDARD.encode(config.to_string())});
        let secret = json!({"metadata": {"name": "login"}, "type": "kubernetes.io/dockerconfigjson", "data": data});
        bench.api.put("/api/v1/namespaces/default/secrets", secret);
        let mut web = pod("web", "Always", &["a"]);
        web["spec"]["containers"][0]["image"] = "r.example/own:1".into();
        web["spec"]["containers"][0]["imagePullPolicy"] = "Always".into();
        web["spec"]["imagePullSecrets"] = json!([{"name": "login"}]);
        let source = json!({"name": "files", "items": [{"key": "v", "path": "v"}]});
        web["spec"]["volumes"] = json!([{"name": "c", "configMap": source}]);
        mount(&mut web["spec"]["containers"][0], &["c"]);
        bench.api.put(PODS, web);
        let agent = bench.start();
        let web = bench.until("web", "it runs", is_ready).await;
        bench.api.put(CONFIG_MAPS, json!({"metadata": {"name": "files"}, "data": {"other": "new"}}));
        until("the update fails", || has_failed_mount(&bench)).await;
        until_file(&bench, &web, "configmap/c/v", "old").await;
        bench.runtime.take_calls();
        bench.api.refuse(true);
        bench.runtime.exit("a", 1);
        until("it pulls again", || bench.runtime.take_calls().iter().any(|call| call.starts_with("pull"))).await;
        agent.stop().await;
    });
}

#[test]
fn an_update_that_waits_for_the_server_delays_no_container() {
    single_threaded().block_on(async {
        let bench = Bench::new();

        let claim =
            json!({"metadata": {"name": "raw"}, "spec": {"volumeName": "raw"}, "status": {"phase": "Bound"}});

        bench
            .api
            .put("/api/v1/namespaces/default/persistentvolumeclaims", claim);

        let spec = json!({"hostPath": {"path": "/dev/null"}, "volumeMode": "Block"});

        bench.api.put(
            "/api/v1/persistentvolumes",
            json!({"metadata": {"name": "raw"}, "spec": spec}),
        );

        // The update reads the claim for each volume, so that it takes several time limits to fail.
        let mut web = pod("web", "Always", &["a"]);
        let names = ["b", "c", "d", "e"];

        web["spec"]["volumes"] =
            json!(names.map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": "raw"}})));

        web["spec"]["containers"][0]["volumeDevices"] =
            json!(names.map(|name| json!({"name": name, "devicePath": format!("/{name}")})));

        bench.api.put(PODS, web);
        let hangs = Arc::<AtomicBool>::default();
        let waiting = Arc::<AtomicUsize>::default();
        let client = bench.api.client();
        let switch = Arc::clone(&hangs);
        let count = Arc::clone(&waiting);

        let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
            let is_held = switch.load(Relaxed) && request.uri().path().contains("persistentvolumeclaims");
            count.fetch_add(is_held.into(), Relaxed);
            let client = client.clone();

            async move {
                if is_held {
                    std::future::pending().await
                } else {
                    client.send(request).await
                }
            }
        });

        let client = kube::Client::new(service, "default");
        let stop = CancellationToken::new();
        let rules = super::rules::POD_RULES;

        let agent = tokio::spawn(nodeagent::run_with(
            client,
            bench.runtime.clone(),
            bench.options(),
            rules,
            stop.clone(),
        ));

        bench.until("web", "it runs", is_ready).await;
        hangs.store(true, Relaxed);

        for _ in (0..1000).take_while(|_| waiting.load(Relaxed) == 0) {
            tokio::time::pause();
            tokio::time::advance(Duration::from_secs(4)).await;
            tokio::time::resume();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        assert!(waiting.load(Relaxed) > 0);
        bench.runtime.take_calls();
        bench.runtime.exit("a", 1);

        until("it starts again", || {
            bench.runtime.take_calls().iter().any(|call| call == "start a")
        })
        .await;

        assert!(!has_failed_mount(&bench));
        stop.cancel();
        agent.await.expect("no panic").expect("the agent runs");
    });
}
