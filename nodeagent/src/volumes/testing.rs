//! The shared state of an agent with the runtime and the API in memory, for the tests of volumes. Nothing is mounted.

#[allow(dead_code, reason = "the tests of the whole agent use the rest")]
#[path = "../../tests/rig/api.rs"]
pub mod api;

use std::sync::Arc;

use api_objects::datasets::Dataset;
use json_tree::{Value, json};
use k8s_openapi::api::core::v1::Pod;
use tokio_util::sync::CancellationToken;

use super::layout::{ClaimFact, ClaimFiles};
use super::{VolumeSetupContext, VolumeUpdateScope};
use crate::context::AgentContext;
use crate::runtime::fake::FakeRuntime;
use crate::{AgentOptions, PodRules};

pub const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";

pub struct VolumeFixture {
    pub api: api::Api,
    pub shared: Arc<AgentContext>,
    pub runtime: Arc<FakeRuntime>,
    pub folder: tempfile::TempDir,
}

/// A `pod` with the uid `u`, the `claim` that it mounts as `v`, and the `volume` of the claim with this source.
pub fn objects(mut source: Value) -> Value {
    source["claimRef"] = json!({ "name": "web-v", "uid": "c" });
    source["volumeMode"] = "Filesystem".into();
    source["capacity"] = json!({ "storage": "1" });

    json!({
        "pod": { "metadata": { "name": "web", "namespace": "default", "uid": "u" }, "spec": {
            "serviceAccountName": "default",
            "containers": [{ "name": "a", "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }],
            "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": "web-v" } }],
        } },
        "claim": {
            "metadata": { "name": "web-v", "uid": "c" },
            "spec": { "volumeName": "disk" },
            "status": { "phase": "Bound", "capacity": { "storage": "1" } },
        },
        "volume": { "metadata": { "name": "disk" }, "spec": source },
    })
}

impl VolumeFixture {
    pub async fn new() -> VolumeFixture {
        let api = api::Api::new();
        let folder = tempfile::tempdir().expect("a directory");
        api.put("/api/v1/nodes", json!({ "metadata": { "name": "node-a" } }));
        let mut options = AgentOptions::new("node-a", [192, 0, 2, 1].into());
        options.pods_dir = folder.path().join("kubelet");
        options.logs_dir = folder.path().join("pods");
        options.cgroup_root = String::new();
        std::fs::create_dir_all(options.pods_dir.join("plugins_registry")).expect("a directory");
        let client = api.client();

        let rules = PodRules {
            default: |_| (),
            validate: |_| Ok(()),
        };

        let runtime = Arc::new(FakeRuntime::with_images(&["box:1"]));
        let shared =
            crate::build_context(client, runtime.clone(), options, rules, &CancellationToken::new()).await;

        VolumeFixture {
            api,
            shared: Arc::new(shared),
            runtime,
            folder,
        }
    }

    /// Records that a pod has the dataset with this directory.
    pub fn give_dataset(&self, uid: &str, directory: &str) -> Dataset {
        let files = ClaimFiles {
            pod_dir: &self.shared.options.pod_dir(uid),
            name: "v",
        };

        files.set(ClaimFact::Dataset, directory).expect("recorded");
        files.place().expect("the name of a copy")
    }

    /// Stores the claim and the volume of [`objects`], and sets up the volumes of the pod.
    pub async fn set_up(&self, objects: &Value) -> Result<(), String> {
        self.run(objects, None).await
    }

    /// The same with the periodic update of the volumes.
    pub async fn update(&self, objects: &Value) -> Result<(), String> {
        self.run(objects, Some(VolumeUpdateScope::All)).await
    }

    async fn run(&self, objects: &Value, scope: Option<VolumeUpdateScope>) -> Result<(), String> {
        self.api.put(CLAIMS, objects["claim"].clone());

        self.api
            .put("/api/v1/persistentvolumes", objects["volume"].clone());

        let pod: Pod = json_tree::from_value(objects["pod"].clone()).expect("a pod");

        let context = VolumeSetupContext {
            shared: &self.shared,
            pod_dir: &self.shared.options.pod_dir(crate::model::spec::uid(&pod)),
            downward_values: &self.shared.downward_values(&pod, &[]),
            now: jiff::Timestamp::now(),
        };

        let result = match scope {
            Some(scope) => super::update(context, &pod, scope, &CancellationToken::new()).await,
            None => super::set_up(context, &pod).await,
        };

        result.map_err(|failure| failure.to_string())
    }
}
