//! A simulated node with its own identity and connection. It renews its Lease, watches its Node and its pods, requests a token
//! and reports the status for each pod, and confirms deletions.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::{Result, ensure};
use http::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::tally::NodeCounters;
use super::watch::ResumingWatch;
use super::workload::{ROUND, STRATEGIC, post};
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::objects;

const RENEW_EVERY: Duration = Duration::from_secs(10);
/// The time after which a kubelet gives up a renewal. Without a limit, the kernel would wait up to a minute between its attempts.
const CONNECT_MAX: Duration = Duration::from_secs(10);
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

/// The fields of pods and nodes that a node reads.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PodOrNode {
    metadata: ObjectMeta,
    status: PodStatus,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ObjectMeta {
    namespace: String,
    name: String,
    uid: String,
    labels: BTreeMap<String, String>,
    deletion_timestamp: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    conditions: Vec<PodCondition>,
    #[serde(rename = "podIP")]
    pod_ip: Option<String>,
}

#[derive(Deserialize)]
struct PodCondition {
    r#type: String,
    status: String,
}

impl PodStatus {
    fn is_ready(&self) -> bool {
        self.conditions
            .iter()
            .any(|condition| condition.r#type == "Ready" && condition.status == "True")
    }
}

pub(super) struct HollowNode {
    number: usize,
    name: String,
    tally: Arc<NodeCounters>,
}

/// The uids of the running pods, and the number of pods that have had an address.
type RunningPods = (HashSet<String>, usize);

/// The lines of `--token-auth-file` for the nodes.
pub(super) fn token_file(nodes: usize) -> String {
    (0..nodes)
        .map(|number| format!("token-{number},system:node:node-{number},{number},system:nodes\n"))
        .collect()
}

impl HollowNode {
    pub(super) fn new(number: usize, tally: Arc<NodeCounters>) -> Self {
        Self {
            number,
            name: format!("node-{number}"),
            tally,
        }
    }

    /// Runs until it is dropped. After a failure, the node connects to the next server.
    pub(super) async fn run(self, servers: Arc<[LoadTarget]>) {
        let watch = |selection| {
            ResumingWatch::new(format!("/api/v1/{selection}%3D{}", self.name), self.tally.clone())
        };

        let mut of_pods = watch("pods?fieldSelector=spec.nodeName");
        let mut of_node = watch("nodes?fieldSelector=metadata.name");
        let mut pods = RunningPods::default();
        let mut is_registered = false;

        for server in servers.iter().cycle().skip(self.number % servers.len()) {
            // A failure that lasts stops the progress of the test, which reports it.
            let _: Result<_> = async {
                let server = server.with_token(&format!("token-{}", self.number))?;
                let mut connection = tokio::time::timeout(CONNECT_MAX, server.connect()).await??;

                if !is_registered {
                    self.register(&mut connection).await?;
                    is_registered = true;
                }

                tokio::try_join!(
                    self.renew(connection.clone()),
                    self.follow_node(connection.clone(), &mut of_node),
                    self.follow_pods(connection, &mut of_pods, &mut pods),
                )
            }
            .await;

            of_pods.close();
            of_node.close();
            tokio::time::sleep(Duration::from_millis(800) + self.share_of(Duration::from_millis(800))).await;
        }
    }

    /// Spreads the nodes over a period.
    fn share_of(&self, period: Duration) -> Duration {
        period * u32::try_from(self.number * 37 % 1000).expect("below 1000") / 1000
    }

    async fn register(&self, connection: &mut LoadConnection) -> Result<()> {
        let zone = format!("zone-{}", self.number % 3);
        let labels = json!({ "kubernetes.io/hostname": self.name, "topology.kubernetes.io/zone": zone });
        let node = json!({ "metadata": { "name": self.name, "labels": labels }, "status": node_status() });
        connection.settle(&post("/api/v1/nodes", &node)).await?;
        connection.settle(&post(LEASES, &self.lease(&Value::Null))).await
    }

    fn lease(&self, version: &Value) -> Value {
        let now = format!("{:.6}", jiff::Timestamp::now());

        json!({
            "metadata": { "name": self.name, "resourceVersion": version },
            "spec": { "holderIdentity": self.name, "leaseDurationSeconds": 40, "renewTime": now },
        })
    }

    async fn renew(&self, mut connection: LoadConnection) -> Result<()> {
        let path = format!("{LEASES}/{}", self.name);
        let mut version = Value::Null;
        tokio::time::sleep(self.share_of(RENEW_EVERY)).await;

        loop {
            let is_read = version.is_null();

            let call = match is_read {
                true => EncodedRequest::get(&path),
                false => EncodedRequest::with_body(
                    Method::PUT,
                    &path,
                    "application/json",
                    self.lease(&version).to_string(),
                ),
            };

            let (status, body) = connection.fetch(&call).await?;

            if status == 429 {
                self.tally.refused_renewals.fetch_add(1, Relaxed);
                tokio::time::sleep(Duration::from_secs(1)).await;
                continue;
            }

            ensure!(status == 200, "{path}: {status}");
            version = serde_json::from_slice::<Value>(&body)?["metadata"]["resourceVersion"].take();

            if !is_read {
                tokio::time::sleep(RENEW_EVERY).await;
            }
        }
    }

    async fn follow_node(&self, mut connection: LoadConnection, watch: &mut ResumingWatch) -> Result<()> {
        let mut was_ready = true;

        loop {
            let is_ready = watch.next::<PodOrNode>(&mut connection).await?.status.is_ready();

            if was_ready && !is_ready {
                self.tally.lost.fetch_add(1, Relaxed);
                let path = format!("/api/v1/nodes/{}/status", self.name);
                let patch = json!({ "status": node_status() });

                connection
                    .settle(&EncodedRequest::with_body(
                        Method::PATCH,
                        path,
                        STRATEGIC,
                        patch.to_string(),
                    ))
                    .await?;
            }

            was_ready = is_ready;
        }
    }

    async fn follow_pods(
        &self,
        mut connection: LoadConnection,
        watch: &mut ResumingWatch,
        pods: &mut RunningPods,
    ) -> Result<()> {
        let (running, addresses) = pods;
        let report = String::from_utf8(objects::pod_status_patch(0))?;

        loop {
            let PodOrNode { metadata, status } = watch.next(&mut connection).await?;

            let ObjectMeta {
                namespace,
                name,
                uid,
                labels,
                deletion_timestamp,
            } = metadata;

            let path = format!("{}/{name}", objects::collection(&namespace, "pods"));
            let count = &self.tally.running[usize::from(labels.get(ROUND).is_some_and(|round| round == "1"))];

            if deletion_timestamp.is_some() {
                let options = json!({ "gracePeriodSeconds": 0, "preconditions": { "uid": uid } }).to_string();

                connection
                    .settle(&EncodedRequest::with_body(
                        Method::DELETE,
                        path,
                        "application/json",
                        options,
                    ))
                    .await?;

                count.fetch_sub(usize::from(running.remove(&uid)), Relaxed);
                continue;
            }

            if !status.is_ready() {
                let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid });
                let tokens = objects::collection(&namespace, "serviceaccounts/default/token");
                let request = json!({ "spec": { "expirationSeconds": 3607, "boundObjectRef": bound } });
                connection.settle(&post(tokens, &request)).await?;

                // The pods of a node that was marked as lost keep their addresses. A second one would be refused.
                let address = status.pod_ip.unwrap_or_else(|| {
                    *addresses += 1;

                    format!(
                        "10.{}.{}.{}",
                        128 + self.number / 256,
                        self.number % 256,
                        2 + *addresses % 250
                    )
                });

                let patch = report.replace("10.244.0.9", &address);

                connection
                    .settle(&EncodedRequest::with_body(
                        Method::PATCH,
                        format!("{path}/status"),
                        STRATEGIC,
                        patch,
                    ))
                    .await?;
            }

            count.fetch_add(usize::from(running.insert(uid)), Relaxed);
        }
    }
}

fn node_status() -> Value {
    let now = format!("{:.0}", jiff::Timestamp::now());

    json!({
        "capacity": { "cpu": "16", "memory": "64Gi", "pods": "110" },
        "conditions": [{ "type": "Ready", "status": "True", "reason": "KubeletReady", "lastHeartbeatTime": now }],
    })
}
