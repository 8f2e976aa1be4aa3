//! A control plane with simulated nodes, and the steps of the load. It works with any API server.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::node::HollowNode;
use super::tally::NodeCounters;
use super::workload::{self, ScaleApplication, post};
use crate::client::{EncodedRequest, LoadConnection, LoadTarget};
use crate::objects;

const CLIENTS: usize = 16;
/// Nodes that register at the same time.
const JOINING_MAX: usize = 100;
const WATCHES_A_NODE: usize = 2;
/// Time without progress after which the test fails.
const STALL_MAX: Duration = Duration::from_secs(300);
const POLL_EVERY: Duration = Duration::from_millis(20);

#[derive(Clone, Copy)]
pub(super) struct ScaleLoad {
    pub(super) nodes: usize,
    /// The number of pods for each node.
    pub(super) pods: usize,
    /// The number of namespaces whose pods are replaced and deleted; `None` for all.
    pub(super) namespaces: Option<NonZeroUsize>,
}

pub(super) struct SimulatedCluster {
    /// A server that runs, with the administrator's credentials.
    pub(super) admin: LoadTarget,
    pub(super) tally: Arc<NodeCounters>,
    nodes: JoinSet<()>,
    applications: Vec<ScaleApplication>,
    /// The number of applications at the start of that list that are replaced and deleted.
    changing: usize,
}

impl SimulatedCluster {
    /// Starts the nodes, which share the `servers`, and creates the namespaces.
    pub(super) async fn start(
        admin: LoadTarget,
        servers: Arc<[LoadTarget]>,
        load: ScaleLoad,
    ) -> Result<Self> {
        let nodes = load.nodes;
        let applications = workload::applications(nodes * load.pods);
        let namespaces = applications.chunk_by(|one, next| one.namespace == next.namespace);

        let changing = namespaces
            .take(load.namespaces.map_or(usize::MAX, usize::from))
            .map(<[_]>::len)
            .sum();

        let mut cluster = Self {
            admin,
            tally: Arc::default(),
            nodes: JoinSet::new(),
            applications,
            changing,
        };

        for number in 0..nodes {
            cluster
                .nodes
                .spawn(HollowNode::new(number, cluster.tally.clone()).run(servers.clone()));

            if (nodes - 1 - number).is_multiple_of(JOINING_MAX) {
                cluster.watches_open().await?;
            }
        }

        for name in cluster
            .applications
            .iter()
            .map(|one| &one.namespace)
            .collect::<BTreeSet<_>>()
        {
            retry(
                &cluster.admin,
                &post("/api/v1/namespaces", &json!({ "metadata": { "name": name } })),
            )
            .await?;

            retry(
                &cluster.admin,
                &EncodedRequest::get(objects::collection(name, "serviceaccounts/default")),
            )
            .await?;
        }

        Ok(cluster)
    }

    pub(super) fn pods(&self) -> usize {
        self.applications.iter().map(|one| one.replicas).sum()
    }

    pub(super) async fn watches_open(&self) -> Result<()> {
        until("open watches", self.nodes.len() * WATCHES_A_NODE, || {
            self.tally.watching.load(Relaxed)
        })
        .await
    }

    /// Creates all Deployments and Services at once, and waits until their pods run. Returns their number.
    pub(super) async fn deploy(&self) -> Result<usize> {
        self.send(
            self.applications
                .iter()
                .flat_map(ScaleApplication::create)
                .collect(),
        )
        .await?;

        until("running pods", [self.pods(), 0], || self.running()).await?;
        Ok(self.pods())
    }

    /// Replaces pods, and returns their number.
    pub(super) async fn roll_out(&self) -> Result<usize> {
        self.send(
            self.applications[..self.changing]
                .iter()
                .map(ScaleApplication::roll_out)
                .collect(),
        )
        .await?;

        let replaced = self.pods() - self.lasting_pods();

        until("old and new pods", [self.lasting_pods(), replaced], || {
            self.running()
        })
        .await?;

        Ok(replaced)
    }

    fn lasting_pods(&self) -> usize {
        self.applications[self.changing..]
            .iter()
            .map(|one| one.replicas)
            .sum()
    }

    /// Deletes the namespaces of the replaced pods, and waits until they are gone.
    pub(super) async fn delete(&self) -> Result<()> {
        let names: BTreeSet<_> = self.applications[..self.changing]
            .iter()
            .map(|one| &one.namespace)
            .collect();

        let paths: Vec<_> = names
            .into_iter()
            .map(|name| format!("/api/v1/namespaces/{name}"))
            .collect();

        let delete =
            |path: &String| EncodedRequest::with_body(http::Method::DELETE, path, "application/json", "{}");

        self.send(paths.iter().map(delete).collect()).await?;
        until("pods", [self.lasting_pods(), 0], || self.running()).await?;
        let mut connection = self.connect().await?;

        for path in paths {
            let began = Instant::now();

            while connection.fetch(&EncodedRequest::get(&path)).await?.0 != 404 {
                ensure!(began.elapsed() < STALL_MAX, "{path} still exists");
                tokio::time::sleep(10 * POLL_EVERY).await;
            }
        }

        Ok(())
    }

    /// Creates a Deployment of one pod, and waits until it runs.
    pub(super) async fn add_pod(&self, name: &str) -> Result<()> {
        let [old, new] = self.running();
        self.send(ScaleApplication::single(name).create()).await?;
        until("pods", [old + 1, new], || self.running()).await
    }

    /// Waits until the controllers have reported all pods: for a second, neither a status nor endpoints are written.
    pub(super) async fn settle(&self) -> Result<()> {
        let mut connection = self.connect().await?;

        for resource in [
            "apis/apps/v1/deployments",
            "apis/discovery.k8s.io/v1/endpointslices",
            "api/v1/endpoints",
        ] {
            let from_now = "watch=true&sendInitialEvents=false&resourceVersionMatch=NotOlderThan";

            let mut changes = connection
                .open(&EncodedRequest::get(format!("/{resource}?{from_now}")))
                .await?
                .into_body();

            while let Ok(Some(frame)) = tokio::time::timeout(Duration::from_secs(1), changes.frame()).await {
                frame?;
            }
        }

        Ok(())
    }

    /// Waits until the status and the endpoints of the first Deployment, which is one of the largest, show all its pods.
    pub(super) async fn verify(&self) -> Result<()> {
        let first = &self.applications[0];
        let began = Instant::now();
        let endpoints = objects::collection(&first.namespace, "endpoints");

        loop {
            let status =
                get(&self.admin, &format!("{}/{}", first.collection(), first.name)).await?["status"].take();

            let subsets = get(&self.admin, &format!("{endpoints}/{}", first.name)).await?["subsets"].take();
            let counts = ["replicas", "updatedReplicas", "availableReplicas"];

            if counts.iter().all(|count| status[count] == first.replicas)
                && subsets[0]["addresses"].as_array().map(Vec::len) == Some(first.replicas)
            {
                return Ok(());
            }

            ensure!(
                began.elapsed() < STALL_MAX,
                "{} is incomplete: {status} {subsets}",
                first.name
            );

            tokio::time::sleep(POLL_EVERY).await;
        }
    }

    /// The number of writes so far.
    pub(super) async fn revision(&self) -> Result<f64> {
        let list = get(&self.admin, "/api/v1/namespaces?limit=1").await?;

        Ok(list["metadata"]["resourceVersion"]
            .as_str()
            .unwrap_or_default()
            .parse()?)
    }

    fn running(&self) -> [usize; 2] {
        self.tally.running.each_ref().map(|count| count.load(Relaxed))
    }

    /// A connection that has shown its credentials. Until then, a server may close it to make room for those of returning nodes.
    async fn connect(&self) -> Result<LoadConnection> {
        Ok(until_answered(&self.admin, &EncodedRequest::get("/version"))
            .await?
            .0)
    }

    async fn send(&self, calls: Vec<EncodedRequest>) -> Result<()> {
        let mut clients = JoinSet::new();

        for first in 0..CLIENTS.min(calls.len()) {
            let share: Vec<EncodedRequest> = calls.iter().skip(first).step_by(CLIENTS).cloned().collect();
            let mut connection = self.connect().await?;

            clients.spawn(async move {
                for call in &share {
                    connection.settle(call).await?;
                }

                anyhow::Ok(())
            });
        }

        clients.join_all().await.into_iter().collect()
    }
}

pub(super) async fn get(server: &LoadTarget, path: &str) -> Result<Value> {
    Ok(serde_json::from_slice(
        &retry(server, &EncodedRequest::get(path)).await?,
    )?)
}

/// Repeats a request until it succeeds, and returns the body of the answer.
pub(super) async fn retry(server: &LoadTarget, call: &EncodedRequest) -> Result<bytes::Bytes> {
    Ok(until_answered(server, call).await?.1)
}

async fn until_answered(
    server: &LoadTarget,
    call: &EncodedRequest,
) -> Result<(LoadConnection, bytes::Bytes)> {
    let began = Instant::now();

    loop {
        let attempt = async {
            let mut connection = server.connect().await?;
            let (status, body) = connection.fetch(call).await?;

            ensure!(
                (200..300).contains(&status),
                "{status}: {}",
                String::from_utf8_lossy(&body)
            );

            Ok((connection, body))
        };

        match attempt.await {
            Ok(answered) => return Ok(answered),
            Err(error) => ensure!(
                began.elapsed() < STALL_MAX,
                "{} {}: {error:#}",
                call.method,
                call.path
            ),
        }

        tokio::time::sleep(POLL_EVERY).await;
    }
}

/// Waits for a value for as long as it changes.
pub(super) async fn until<T: PartialEq + std::fmt::Debug>(
    what: &str,
    wanted: T,
    read: impl Fn() -> T,
) -> Result<()> {
    let mut last = read();
    let mut changed = Instant::now();

    while last != wanted {
        ensure!(
            changed.elapsed() < STALL_MAX,
            "{what}: {last:?} instead of {wanted:?}"
        );

        tokio::time::sleep(POLL_EVERY).await;
        let now = read();

        if now != last {
            last = now;
            changed = Instant::now();
        }
    }

    Ok(())
}
