//! Marks silent nodes as not ready, taints unhealthy nodes and evicts the pods that do not tolerate the
//! taints.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/tainteviction`.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use runtime::{
    Cache, Client, DeleteOptions, Key, Next, PatchKind, Queue, Reconcile, Recorder, Regarding, Severity,
    Source, View as _, failure,
};
use serde_json::{Value, json};
use tokio::time::Instant;
use values::time;

use super::enrollment;
use super::eviction::TolerationTimers;
use super::health::{self, Plan, Readiness, View, may_evict};
use crate::uptime::Uptime;
use crate::views::node::Taint;
use crate::views::pod::on_node;
use crate::views::{Lease, Node, Pod};
use crate::{Starter, resources};

/// Shortest time between two nodes whose pods are evicted, as upstream.
const EVICTION_PAUSE: SignedDuration = SignedDuration::from_secs(10);
const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The reason why the pods of a node are not evicted yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvictionHold {
    No,
    /// Too many nodes are not ready. A change of one of them queues the node again.
    ForCluster,
    /// The eviction from another node began shortly before.
    Until(Timestamp),
}

/// The last sign of life of a node.
#[derive(Debug, Clone, PartialEq)]
struct Report {
    /// Renewal of its lease, and heartbeat of its condition `Ready`.
    times: (Option<Timestamp>, Option<Timestamp>),
    /// When it arrived, on a clock that cannot be set.
    arrived: Instant,
    /// The same moment, or the end of a later outage, on the wall clock as it is now.
    at: Timestamp,
    was_ready: bool,
}

struct Lifecycle {
    client: Client,
    recorder: Recorder,
    /// Records evictions in the name of upstream's separate controller.
    evictions: Recorder,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    pods: Cache<Pod>,
    reports: Mutex<BTreeMap<String, Report>>,
    /// By name of the node. Nodes without a NoExecute taint have no entry.
    waits: Mutex<BTreeMap<String, TolerationTimers>>,
    next_eviction: Mutex<Timestamp>,
    /// Time without a report after which a node is not ready.
    grace: SignedDuration,
    uptime: Uptime,
}

pub(crate) fn start(
    starter: &mut Starter<'_>,
    pods: &Cache<Pod>,
    nodes: &Cache<Node>,
    grace: SignedDuration,
) {
    let queue = Queue::new();
    let leases = Cache::<Lease>::new();
    let changed = queue.clone();
    let others = nodes.clone();
    nodes.on_change(move |change| {
        changed.add(change.latest().metadata().key());
        // Whether pods may be evicted from a node depends on how many other nodes are not ready.
        let readiness = |node: Option<&Arc<Node>>| node.map(|node| health::readiness(node));
        if readiness(change.old) != readiness(change.new) {
            for node in others.group(Node::NOT_READY) {
                changed.add(node.metadata().key());
            }
        }
    });
    let renewed = queue.clone();
    leases.on_change(move |change| renewed.add(Key::new("", change.latest().metadata.name.clone())));
    let (placed, tainted) = (queue.clone(), nodes.clone());
    pods.on_change(move |change| {
        let Some(pod) = change.new.filter(|pod| !pod.spec.node_name.is_empty()) else { return };
        let key = Key::new("", pod.spec.node_name.clone());
        let executes = tainted
            .get(&key)
            .is_some_and(|node| node.spec.taints.iter().any(|taint| taint.effect == "NoExecute"));
        if executes {
            placed.add(key);
        }
    });
    let namespace = format!("metadata.namespace={LEASE_NAMESPACE}");
    starter.follow(&leases, Source::all(&resources::LEASES).fields(&namespace));
    let client = starter.client("node-controller");
    let controller = Arc::new(Lifecycle {
        recorder: starter.recorder(&client, "node-controller"),
        evictions: starter.recorder(&client, "taint-eviction-controller"),
        client,
        nodes: nodes.clone(),
        leases: leases.clone(),
        pods: pods.clone(),
        reports: Mutex::default(),
        waits: Mutex::default(),
        next_eviction: Mutex::new(Timestamp::MIN),
        grace,
        uptime: starter.uptime.clone(),
    });
    starter.work(controller, queue, 4, vec![nodes.synced(), pods.synced(), leases.synced()]);
}

impl Reconcile for Lifecycle {
    fn name(&self) -> &'static str {
        "node-lifecycle"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let now = runtime::clock::now();
        let Some(node) = self.nodes.get(key) else {
            self.lock().remove(&key.name);
            self.waits.lock().unwrap_or_else(PoisonError::into_inner).remove(&key.name);
            return Ok(Next::Change);
        };
        if !self.lock().contains_key(&key.name) {
            self.enroll(&node).await?;
        }
        let report = self.report(&node, now);
        // Nearly every call is for the heartbeat of a healthy node, which does not depend on the other nodes.
        let is_healthy = node.is_ready() && now.duration_since(report.at) < self.grace;
        let hold = if is_healthy { EvictionHold::No } else { self.hold(&node, now) };
        let view = View {
            node: &node,
            reported: report.at,
            grace: self.grace,
            may_evict: hold == EvictionHold::No,
            now,
        };
        let plan = health::plan(&view);
        self.write(&node, &plan).await?;
        // An agent that reports a problem itself is not silent.
        let claims_ready = node.condition("Ready").is_some_and(|ready| ready.status == "True");
        if plan.readiness != Readiness::Ready && report.was_ready && claims_ready {
            let text = format!("Node {} status is now: NodeNotReady", key.name);
            let regarding = Regarding::new(&resources::NODES, &node.metadata);
            self.recorder.event(regarding, Severity::Normal, "NodeNotReady", text);
        }
        if plan.readiness == Readiness::Unknown || (plan.readiness == Readiness::NotReady && report.was_ready)
        {
            self.mark_pods_not_ready(&key.name).await?;
        }
        if let Some(report) = self.lock().get_mut(&key.name) {
            report.was_ready = plan.readiness == Readiness::Ready;
        }
        let taints = plan.taints.as_deref().unwrap_or(&node.spec.taints);
        let next_eviction = self.evict(&key.name, taints).await?;
        let turn = match hold {
            EvictionHold::Until(at) if plan.readiness != Readiness::Ready => Some(at),
            _ => None,
        };
        let until = |at: Timestamp| Duration::try_from(at.duration_since(now)).unwrap_or_default();
        let pause = [plan.wake_at.map(until), next_eviction, turn.map(until)].into_iter().flatten().min();
        Ok(pause.map_or(Next::Change, Next::After))
    }
}

impl Lifecycle {
    async fn enroll(&self, node: &Node) -> Result<(), kube::Error> {
        let name = node.metadata.name.as_str();
        if let Some(patch) = enrollment::patch(&node.metadata, self.nodes.count()) {
            self.client.patch(&resources::NODES, ("", name, ""), PatchKind::Merge, &patch).await?;
        }
        let text = format!("Node {name} event: Registered Node {name} in Controller");
        let regarding = Regarding::new(&resources::NODES, &node.metadata);
        self.recorder.event(regarding, Severity::Normal, "RegisteredNode", text);
        Ok(())
    }

    /// Updates the time of the node's last report. It is the time of this process, because the node's clock
    /// may be wrong.
    fn report(&self, node: &Node, now: Timestamp) -> Report {
        let lease = self.leases.get(&Key::new(LEASE_NAMESPACE, node.metadata.name.clone()));
        let ready = node.condition("Ready");
        // Conditions that this controller writes keep the heartbeat, so that they do not count as a report.
        let times = (
            lease.and_then(|lease| lease.spec.renew_time),
            ready.and_then(|ready| ready.last_heartbeat_time),
        );
        let mut all = self.lock();
        let report = all.entry(node.metadata.name.clone()).or_insert_with(|| Report {
            times,
            arrived: Instant::now(),
            at: now,
            was_ready: health::readiness(node) == Readiness::Ready,
        });
        if report.times != times {
            report.times = times;
            report.arrived = Instant::now();
        }
        report.at = now - self.uptime.elapsed(report.arrived);
        report.clone()
    }

    /// Writes conditions and taints. The taints have the resource version as a precondition, because all of
    /// them are replaced.
    async fn write(&self, node: &Node, plan: &Plan) -> Result<(), kube::Error> {
        let name = node.metadata.name.as_str();
        let mut version: Value = node.metadata.resource_version.as_str().into();
        if !plan.conditions.is_empty() {
            let patch = json!({ "status": { "conditions": plan.conditions } });
            let path = ("", name, "status");
            let written = self.client.patch(&resources::NODES, path, PatchKind::Strategic, &patch).await?;
            version = written.metadata.resource_version.into();
        }
        if let Some(taints) = &plan.taints {
            let patch = json!({ "metadata": { "resourceVersion": version }, "spec": { "taints": taints } });
            self.client.patch(&resources::NODES, ("", name, ""), PatchKind::Merge, &patch).await?;
        }
        Ok(())
    }

    /// Whether the eviction of the node's pods must wait for other nodes.
    fn hold(&self, node: &Node, now: Timestamp) -> EvictionHold {
        let all = self.nodes.all();
        if !may_evict(node, all.iter().map(Arc::as_ref)) {
            return EvictionHold::ForCluster;
        }
        let is_evicting =
            |taint: &Taint| taint.effect == "NoExecute" && taint.key.starts_with("node.kubernetes.io/");
        if health::readiness(node) == Readiness::Ready || node.spec.taints.iter().any(is_evicting) {
            return EvictionHold::No;
        }
        let mut next = self.next_eviction.lock().unwrap_or_else(PoisonError::into_inner);
        if now < *next {
            return EvictionHold::Until(*next);
        }
        *next = now + EVICTION_PAUSE;
        EvictionHold::No
    }

    /// Marks the pods of a node that is not ready as not ready, so that they are no longer endpoints.
    async fn mark_pods_not_ready(&self, node: &str) -> Result<(), kube::Error> {
        for pod in self.pods.group(&on_node(node)).iter().filter(|pod| pod.ready()) {
            let condition = json!({
                "type": "Ready",
                "status": "False",
                "lastTransitionTime": time::format(runtime::clock::now()),
            });
            self.patch_pod(pod, json!({ "conditions": [condition] })).await?;
            let regarding = Regarding::new(&resources::PODS, &pod.metadata);
            self.recorder.event(regarding, Severity::Warning, "NodeNotReady", "Node is not ready".to_owned());
        }
        Ok(())
    }

    /// Evicts the pods whose tolerations have expired. Returns the time until the next one expires.
    async fn evict(&self, node: &str, taints: &[Taint]) -> Result<Option<Duration>, kube::Error> {
        let mut before =
            self.waits.lock().unwrap_or_else(PoisonError::into_inner).remove(node).unwrap_or_default();
        if before.is_empty() && !taints.iter().any(|taint| taint.effect == "NoExecute") {
            return Ok(None);
        }
        before.begin_after(self.uptime.began());
        let (pods, now) = (self.pods.group(&on_node(node)), Instant::now());
        let mut waits = TolerationTimers::default();
        let mut ends: Vec<(&Arc<Pod>, Instant)> = Vec::new();
        for pod in pods.iter().filter(|pod| !pod.metadata.deleting()) {
            match waits.evict_at(&before, taints, pod, now) {
                Some(at) => ends.push((pod, at)),
                None if before.contains(pod) => {
                    self.taint_event(pod, format!("Cancelling deletion of Pod {}", pod.metadata.key()));
                }
                None => {}
            }
        }
        if waits.is_empty() && ends.is_empty() {
            return Ok(None);
        }
        self.waits.lock().unwrap_or_else(PoisonError::into_inner).insert(node.to_owned(), waits);
        for (pod, _) in ends.iter().filter(|(_, at)| *at <= now) {
            self.evict_one(pod).await?;
        }
        Ok(ends.into_iter().filter(|(_, at)| *at > now).map(|(_, at)| at - now).min())
    }

    async fn evict_one(&self, pod: &Pod) -> Result<(), kube::Error> {
        let key = pod.metadata.key();
        self.taint_event(pod, format!("Marking for deletion Pod {key}"));
        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "reason": "DeletionByTaintManager",
            "message": "Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": time::format(runtime::clock::now()),
        });
        self.patch_pod(pod, json!({ "conditions": [condition] })).await?;
        let options = DeleteOptions::of(&pod.metadata.uid);
        match self.client.delete(&resources::PODS, &key.namespace, &key.name, &options).await {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn taint_event(&self, pod: &Pod, text: String) {
        let regarding = Regarding::new(&resources::PODS, &pod.metadata);
        self.evictions.event(regarding, Severity::Normal, "TaintManagerEviction", text);
    }

    async fn patch_pod(&self, pod: &Pod, status: Value) -> Result<(), kube::Error> {
        let metadata = &pod.metadata;
        let patch = json!({ "metadata": { "uid": metadata.uid }, "status": status });
        let path = (metadata.namespace.as_str(), metadata.name.as_str(), "status");
        match self.client.patch(&resources::PODS, path, PatchKind::Strategic, &patch).await {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Report>> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
