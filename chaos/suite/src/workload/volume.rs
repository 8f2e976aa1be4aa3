//! Pods append to a file in a volume of the default class, and report what they have found there. Between two pods, the
//! volume moves to another claim, its policy changes, or its claim is deleted and undeleted.
//!
//! Every change names the version that it has read, so that a request which arrives late changes nothing.

use std::time::Duration;

use serde_json::{Value, json};

use crate::client::{WorkloadClient, items, name};
use crate::cluster::WorkloadRequest;
use crate::history::{EntryOutcome, HistoryFact};

const CLAIMS: &str = "/api/v1/namespaces/volume/persistentvolumeclaims";
const PODS: &str = "/api/v1/namespaces/volume/pods";
const UNDELETE: &str = "/kontiki/v1/undelete?resource=persistentvolumeclaims&namespace=volume";
const LOOK_INTERVAL: Duration = Duration::from_millis(300);
/// Pods for one volume. The file has to fit into a termination message.
const VISITS_MAX: u64 = 12;

/// One volume, from its first claim to its last.
struct VolumeLifecycle<'a> {
    client: &'a mut WorkloadClient,
    number: u64,
    claim: String,
}

pub async fn run(mut client: WorkloadClient) {
    while !client.over.is_cancelled() {
        let number = client.unique();

        VolumeLifecycle {
            client: &mut client,
            number,
            claim: format!("claim-{number}"),
        }
        .play()
        .await;
    }
}

impl VolumeLifecycle<'_> {
    async fn play(mut self) {
        self.create_claim("").await;
        while !self.visit().await {}

        let Some(claim) = self.read(&self.claim_path()).await else {
            return;
        };

        let volume = claim["spec"]["volumeName"]
            .as_str()
            .unwrap_or_default()
            .to_owned();

        let path = format!("/api/v1/persistentvolumes/{volume}");

        for visit in 1..VISITS_MAX {
            match if visit == 1 {
                0
            } else {
                self.client.random.below(3)
            } {
                0 => self.move_to_new_claim(&volume, &path).await,
                1 => self.undelete().await,
                _ => {
                    for policy in ["Retain", "Delete"] {
                        self.change(&path, json!({"persistentVolumeReclaimPolicy": policy}))
                            .await;
                    }
                }
            }

            while !self.visit().await {}

            if !self.client.goes_on(1_000).await {
                return;
            }
        }

        if self.client.random.below(2) == 0 {
            self.client.drive(WorkloadRequest::delete(&path)).await;
        }

        self.delete_claim().await;

        while self.read(&path).await.is_some() {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Runs one pod. Returns whether it has completed.
    async fn visit(&mut self) -> bool {
        let began = self.client.history.now();
        let value = self.client.unique();

        let script =
            format!("set -e; touch log; cat log >/dev/termination-log; echo {value} >>log; sync log");

        let container = json!({
            "name": "main", "image": "busybox:1.36", "command": ["sh", "-c", script], "workingDir": "/data",
            "volumeMounts": [{"name": "data", "mountPath": "/data"}],
        });

        let metadata = json!({"name": format!("pod-{value}"), "labels": {"story": self.number.to_string()}});

        let pod = json!({"metadata": metadata, "spec": {
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "containers": [container],
            "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": self.claim}}],
        }});

        self.client.create(PODS, pod).await;
        let has_ended = |pod: &Value| matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));

        let pod = self
            .wait(&format!("{PODS}/pod-{value}"), has_ended)
            .await
            .unwrap_or_default();

        let end = &pod["status"]["containerStatuses"][0]["state"]["terminated"];

        let found = end["message"]
            .as_str()
            .unwrap_or_default()
            .lines()
            .filter_map(|line| line.parse().ok());

        let is_done = pod["status"]["phase"] == "Succeeded" && end["exitCode"] == 0;

        let fact = HistoryFact::Appended {
            volume: self.number,
            value,
            found: found.collect(),
        };

        self.client.history.since(
            began,
            if is_done {
                EntryOutcome::Ok
            } else {
                EntryOutcome::Unknown
            },
            fact,
        );

        self.delete_pods().await;
        is_done
    }

    /// The usual way: retain the volume, delete the claim, and name the new claim and the old policy in one edit.
    async fn move_to_new_claim(&mut self, volume: &str, path: &str) {
        self.change(path, json!({"persistentVolumeReclaimPolicy": "Retain"}))
            .await;

        self.delete_claim().await;

        let is_kept = |volume: &Value| {
            volume["status"]["phase"] == "Released"
                && volume["spec"]["persistentVolumeReclaimPolicy"] == "Retain"
        };

        self.wait(path, is_kept).await;
        self.claim = format!("claim-{}", self.client.unique());
        let reference = json!({"name": self.claim, "uid": null, "resourceVersion": null});

        let exists = self
            .change(
                path,
                json!({"claimRef": reference, "persistentVolumeReclaimPolicy": "Delete"}),
            )
            .await;

        // Without the volume, the claim gets an empty one, and the next pod shows the loss.
        self.create_claim(if exists { volume } else { "" }).await;
    }

    /// The pause lets the undelete meet each step of the volume's deletion.
    async fn undelete(&mut self) {
        self.delete_claim().await;
        self.client.goes_on(1_000).await;

        while self.read(&self.claim_path()).await.is_none() {
            self.client
                .drive(WorkloadRequest::post(
                    &format!("{UNDELETE}&name={}", self.claim),
                    Value::Null,
                ))
                .await;

            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    async fn create_claim(&mut self, volume: &str) {
        let spec = json!({
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}, "volumeName": volume,
        });

        self.client
            .create(CLAIMS, json!({"metadata": {"name": self.claim}, "spec": spec}))
            .await;
    }

    async fn delete_claim(&mut self) {
        let path = self.claim_path();

        while let Some(claim) = self.read(&path).await {
            let body = json!({"preconditions": {"uid": claim["metadata"]["uid"]}});

            self.client
                .drive(WorkloadRequest {
                    body,
                    ..WorkloadRequest::delete(&path)
                })
                .await;

            // A creation that arrived late would hold the claim.
            self.delete_pods().await;
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    async fn delete_pods(&mut self) {
        let own = format!("{PODS}?labelSelector=story%3D{}", self.number);

        for pod in items(&self.client.insist(WorkloadRequest::get(&own), None).await.body) {
            self.client
                .drive(WorkloadRequest::delete(&format!("{PODS}/{}", name(pod))))
                .await;
        }
    }

    /// Patches the spec of an object. Returns false if it does not exist.
    async fn change(&mut self, path: &str, spec: Value) -> bool {
        while let Some(object) = self.read(path).await {
            // The spec may be as wanted, but the version has to change.
            let annotations = json!({"change": self.client.unique().to_string()});
            let version = &object["metadata"]["resourceVersion"];
            let metadata = json!({"resourceVersion": version, "annotations": annotations});

            if self
                .client
                .drive(WorkloadRequest::patch(
                    path,
                    json!({"metadata": metadata, "spec": spec}),
                ))
                .await
                .is_ok()
            {
                return true;
            }

            tokio::time::sleep(LOOK_INTERVAL).await;
        }

        false
    }

    /// Reads an object until it is as wanted or gone.
    async fn wait(&mut self, path: &str, is_wanted: impl Fn(&Value) -> bool) -> Option<Value> {
        loop {
            let object = self.read(path).await?;

            if is_wanted(&object) {
                return Some(object);
            }

            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Asks until a server says whether the object exists.
    async fn read(&mut self, path: &str) -> Option<Value> {
        loop {
            let answer = self.client.send(WorkloadRequest::get(path)).await;

            match answer.code {
                200 => return Some(answer.body),
                404 => return None,
                _ => tokio::time::sleep(LOOK_INTERVAL).await,
            }
        }
    }

    fn claim_path(&self) -> String {
        format!("{CLAIMS}/{}", self.claim)
    }
}
