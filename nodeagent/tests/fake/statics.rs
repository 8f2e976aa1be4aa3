//! Static pods: they start without an API server, are shown in the API, and follow their files.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use json_tree::{Value, json};

use super::{Agent, Bench, PODS, is_ready, single_threaded};

/// Name of the static pod `web` on this node.
const NAME: &str = "web-node-a";

struct Folder(PathBuf);

impl Folder {
    fn of(bench: &Bench) -> Self {
        let path = bench.dir.path().join("manifests");
        std::fs::create_dir_all(&path).expect("a directory");
        Folder(path)
    }

    /// Writes the file of the pod, as users do: completely, under its final name.
    fn put(&self, container: &str) {
        let text = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: web, labels: {{app: web}}}}\n\
             spec: {{terminationGracePeriodSeconds: 7, containers: [{{name: {container}, image: 'box:1'}}]}}\n"
        );

        std::fs::write(self.0.join(".next"), text).expect("written");
        std::fs::rename(self.0.join(".next"), self.0.join("web.yaml")).expect("renamed");
    }

    fn remove(&self) {
        std::fs::remove_file(self.0.join("web.yaml")).expect("removed");
    }

    fn start(&self, bench: &Bench) -> Agent {
        let mut options = bench.options();
        options.kubelet.static_pod_path = Some(self.0.clone());
        bench.start_with(options)
    }
}

async fn until_calls(bench: &Bench, expected: &[&str]) {
    let begun = Instant::now();
    let mut calls = Vec::new();

    while calls != expected {
        assert!(
            begun.elapsed() < Duration::from_secs(20),
            "{calls:?} is not {expected:?}"
        );

        tokio::time::sleep(Duration::from_millis(10)).await;
        calls.extend(bench.runtime.take_calls());
    }
}

#[test]
fn a_static_pod_starts_without_an_api_server_and_is_shown_later() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let folder = Folder::of(&bench);
        bench.api.refuse(true);
        folder.put("a");
        let agent = folder.start(&bench);

        until_calls(
            &bench,
            &["import pause:fake", "run sandbox", "create a", "start a"],
        )
        .await;

        bench.api.refuse(false);
        let shown = bench.until(NAME, "the pod is shown", is_ready).await;
        let annotations = &shown["metadata"]["annotations"];
        let hash = &annotations["kubernetes.io/config.hash"];
        assert_eq!(hash.as_str().map(str::len), Some(32));
        assert_eq!(&annotations["kubernetes.io/config.mirror"], hash);
        assert_eq!(annotations["kubernetes.io/config.source"], "file");
        assert_eq!(shown["metadata"]["labels"]["app"], "web");

        let node = bench
            .api
            .get("/api/v1/nodes/node-a")
            .expect("the node is registered");

        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "node-a",
            "uid": node["metadata"]["uid"], "controller": true});

        assert_eq!(shown["metadata"]["ownerReferences"], json!([owner]));
        assert_eq!(shown["spec"]["nodeName"], "node-a");

        // The next agent adopts the container, also while no API server answers.
        agent.stop().await;
        bench.api.refuse(true);
        let agent = folder.start(&bench);
        tokio::time::sleep(Duration::from_millis(300)).await;
        bench.api.refuse(false);

        // Deleting the object does not end the pod.
        bench.api.delete(&format!("{PODS}/{NAME}"), 30);
        let uid = shown["metadata"]["uid"].clone();
        let is_new = |pod: &Value| pod["metadata"]["uid"] != uid && is_ready(pod);
        bench.until(NAME, "the object is created again", is_new).await;
        assert_eq!(bench.runtime.take_calls(), [""; 0]);
        agent.stop().await;
    });
}

#[test]
fn a_static_pod_follows_its_file() {
    single_threaded().block_on(async {
        let bench = Bench::new();
        let folder = Folder::of(&bench);
        folder.put("a");
        let agent = folder.start(&bench);
        let first = bench.until(NAME, "the pod is shown", is_ready).await;
        bench.runtime.take_calls();
        folder.put("b");
        let runs_b = |pod: &Value| pod["spec"]["containers"][0]["name"] == "b" && is_ready(pod);
        let second = bench.until(NAME, "the changed pod is shown", runs_b).await;
        let hash = |pod: &Value| pod["metadata"]["annotations"]["kubernetes.io/config.hash"].clone();
        assert_ne!(hash(&first), hash(&second));

        let expected = [
            "stop a within 7s",
            "stop sandbox",
            "remove sandbox",
            "run sandbox",
            "create b",
            "start b",
        ];

        assert_eq!(bench.runtime.take_calls(), expected);
        folder.remove();
        bench.until(NAME, "the object is deleted", Value::is_null).await;
        bench.until_dump("").await;

        // While no agent runs, the file returns and is removed again.
        folder.put("c");
        bench.until(NAME, "the pod is back", is_ready).await;
        agent.stop().await;
        folder.remove();
        let agent = folder.start(&bench);
        bench.until(NAME, "the object is deleted", Value::is_null).await;
        bench.until_dump("").await;
        agent.stop().await;
    });
}
