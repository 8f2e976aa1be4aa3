//! Nodes without containers, for the simulator and for upstream's control plane. They report through the API like node agents.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::future::BoxFuture;
use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::client::{ObjectsByName, WorkloadClient, items, name};
use crate::cluster::{NodeObserver, WorkloadRequest};
use crate::history::EntryOutcome;

const NODES: [&str; 2] = ["node-0", "node-1"];
const HEARTBEAT: Duration = Duration::from_secs(8);
const SYNC_INTERVAL: Duration = Duration::from_millis(400);
/// How long a container needs to end.
const ENDING: Duration = Duration::from_secs(2);

struct FakeNodeContainer {
    pod: String,
    namespace: String,
    ends: Option<Instant>,
}

pub struct FakeNodes {
    /// By the uid of the pod.
    containers: Mutex<BTreeMap<String, FakeNodeContainer>>,
    client: Mutex<WorkloadClient>,
}

impl FakeNodes {
    /// Starts the nodes. They run until the runtime ends.
    pub fn start(mut client: WorkloadClient, now: fn() -> Timestamp) -> Arc<Self> {
        let nodes = Arc::new(Self {
            containers: Mutex::default(),
            client: Mutex::new(client.fork()),
        });

        for node in NODES {
            tokio::spawn(beat(client.fork(), node, now));
        }

        let (sender, pods) = watch::channel(Arc::default());

        tokio::spawn(client.fork().follow("/api/v1/pods", move |all| {
            drop(sender.send(Arc::new(all.clone())))
        }));

        tokio::spawn(nodes.clone().run(client, pods, now));
        nodes
    }

    fn containers(&self) -> MutexGuard<'_, BTreeMap<String, FakeNodeContainer>> {
        let mut containers = self.containers.lock().expect("no panic while the lock is held");
        containers.retain(|_, container| container.ends.is_none_or(|ends| ends > Instant::now()));
        containers
    }

    async fn run(
        self: Arc<Self>,
        mut client: WorkloadClient,
        pods: watch::Receiver<Arc<ObjectsByName>>,
        now: fn() -> Timestamp,
    ) {
        loop {
            sleep(SYNC_INTERVAL).await;
            let pods = pods.borrow().clone();

            for (uid, container) in &mut *self.containers() {
                let pod = pods
                    .get(&container.pod)
                    .filter(|pod| pod["metadata"]["uid"] == **uid);

                if pod.is_none_or(is_deleted) {
                    container.ends.get_or_insert(Instant::now() + ENDING);
                }
            }

            for pod in pods.values() {
                if let Some(request) = self.sync(pod, now()) {
                    client.send(request).await;
                }
            }
        }
    }

    /// Starts the container of a pod, and returns what the API has to learn.
    fn sync(&self, pod: &Value, now: Timestamp) -> Option<WorkloadRequest> {
        pod["spec"]["nodeName"].as_str()?;
        let uid = pod["metadata"]["uid"].as_str()?;
        let namespace = pod["metadata"]["namespace"].as_str()?;
        let path = format!("/api/v1/namespaces/{namespace}/pods/{}", name(pod));

        if is_deleted(pod) {
            let body = json!({"gracePeriodSeconds": 0, "preconditions": {"uid": uid}});

            return (!self.containers().contains_key(uid)).then(|| WorkloadRequest {
                body,
                ..WorkloadRequest::delete(&path)
            });
        }

        let container = FakeNodeContainer {
            pod: name(pod).to_owned(),
            namespace: namespace.to_owned(),
            ends: None,
        };

        self.containers().insert(uid.to_owned(), container);
        let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();

        if conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True") {
            return None;
        }

        let [_, a, b, c] = u32::from_str_radix(uid.get(..8)?, 16).ok()?.to_be_bytes();
        let address = format!("10.{a}.{b}.{c}");
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": format!("{now:.0}")});

        let status =
            json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [ready]});

        Some(WorkloadRequest::patch(
            &format!("{path}/status"),
            json!({"metadata": {"uid": uid}, "status": status}),
        ))
    }
}

fn is_deleted(pod: &Value) -> bool {
    !pod["metadata"]["deletionTimestamp"].is_null()
}

async fn beat(mut client: WorkloadClient, node: &str, now: fn() -> Timestamp) {
    client
        .create("/api/v1/nodes", json!({"metadata": {"name": node}}))
        .await;

    let room = json!({"cpu": "4", "memory": "8Gi", "pods": "110"});

    loop {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": format!("{:.0}", now())});
        let patch = json!({"status": {"capacity": room, "allocatable": room, "conditions": [ready]}});

        let answer = client
            .send(WorkloadRequest::patch(
                &format!("/api/v1/nodes/{node}/status"),
                patch,
            ))
            .await;

        sleep(if answer.is_ok() { HEARTBEAT } else { SYNC_INTERVAL }).await;
    }
}

impl NodeObserver for FakeNodes {
    fn identities(&self) -> Vec<String> {
        let containers = self.containers();

        let members = containers
            .values()
            .filter(|container| container.namespace == "statefulset");

        let mut names: Vec<String> = members.map(|container| container.pod.clone()).collect();
        names.sort();
        names
    }

    /// Succeeds if the Service has a serving endpoint whose container runs.
    fn visit(&self, _: u64) -> BoxFuture<'_, EntryOutcome> {
        let mut client = self
            .client
            .lock()
            .expect("no panic while the lock is held")
            .fork();

        Box::pin(async move {
            let path = "/apis/discovery.k8s.io/v1/namespaces/service/endpointslices";
            let answer = client.send(WorkloadRequest::get(path)).await;

            if !answer.is_ok() {
                return EntryOutcome::Unknown;
            }

            let containers = self.containers();

            let mut endpoints = items(&answer.body)
                .iter()
                .filter_map(|slice| slice["endpoints"].as_array())
                .flatten();

            let serves = |endpoint: &Value| {
                let runs = endpoint["targetRef"]["uid"]
                    .as_str()
                    .is_some_and(|uid| containers.contains_key(uid));

                runs && endpoint["conditions"]["serving"] == true
            };

            if endpoints.any(serves) {
                EntryOutcome::Ok
            } else {
                EntryOutcome::Failed
            }
        })
    }
}
