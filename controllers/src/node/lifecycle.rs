//! Marks silent nodes as not ready, taints unhealthy nodes and evicts the pods that do not tolerate the
//! taints.
//!
//! Upstream: `pkg/controller/nodelifecycle`, `pkg/controller/tainteviction`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, CacheChange, Client, DeleteOptions, EventRecorder, EventType, LeasePace, ObjectKey,
    ObjectMetadata, ObjectPath, ObjectReference, ObjectView as _, PatchKind, Reconcile, WatchSource,
    WorkQueue, failure,
};
use jiff::{SignedDuration, Timestamp};
use json_tree::{Value, json};
use parking_lot::Mutex;
use tokio::time::Instant;
use values::time;

use super::eviction::{self, TolerationTimers};
use super::health::{self, NodeHealthPlan, NodeHealthView, ReadyStatus};
use super::ipam::NodeIpamController;
use super::zones::{self, EvictionRate, NodeCount, ZoneHealth};
use super::{enrollment, metrics};
use crate::metrics::{MetricDescriptor, real};
use crate::uptime::ClusterUptime;
use crate::views::node::Taint;
use crate::views::pod::on_node;
use crate::views::{Lease, Node, Pod};
use crate::{ControllerContext, ControllerMetrics, ControllerOptions, resources};

/// Time for which the other nodes must permit an eviction before it begins, so that nodes which fail or return
/// together are judged together. Upstream judges all nodes every five seconds.
const JUDGEMENT_PAUSE: Duration = Duration::from_secs(2);
/// Longest pause after a failure. The timers of a node are not looked at during it.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Longest wait for the cache to show a write of this controller.
const LAG_MAX: Duration = Duration::from_secs(5);
const LEASE_NAMESPACE: &str = "kube-node-lease";
/// The usual duration of the lease of a node.
const LEASE_SECONDS: i64 = 40;

/// The reason why the pods of a node are not evicted yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum EvictionHold {
    No,
    /// The node is not yet stored as not ready, or too many nodes are. A change of one of them queues the node again.
    ForCluster,
    /// The failure is new, or the eviction from another node began shortly before.
    Until(Instant),
}

/// The node of a zone whose eviction began last, and when.
type LastEvictionByZone = BTreeMap<String, (String, Instant)>;

/// By name of the node.
type LastHeartbeats = Mutex<BTreeMap<String, LastHeartbeat>>;

type ApiWriteResult = Result<(), kube::Error>;

/// The last sign of life of a node.
#[derive(Debug, Clone, PartialEq)]
struct LastHeartbeat {
    uid: String,
    /// Renewal of its lease, and heartbeat of its condition `Ready`.
    times: (Option<Timestamp>, Option<Timestamp>),
    /// When it arrived, on a clock that cannot be set.
    arrived: Instant,
    /// The same moment, or the end of a later outage, on the wall clock as it is now.
    at: Timestamp,
    /// The time by which the node has said that its next renewal comes later than usual.
    extension: SignedDuration,
    /// Whether the pods have been marked since the node was last ready.
    are_pods_marked: bool,
    /// Since when the other nodes permit the eviction of its pods.
    evictable_since: Option<Instant>,
    /// The position and the time of the last write of the node.
    written: Option<(u64, Instant)>,
}

struct NodeLifecycleController {
    client: Client,
    /// The role of `client` does not include leases.
    reader: Client,
    recorder: EventRecorder,
    /// Records evictions in the name of upstream's separate controller.
    evictions: EventRecorder,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    pods: Cache<Pod>,
    reports: Arc<LastHeartbeats>,
    /// By name of the node. Nodes without a NoExecute taint have no entry.
    waits: Mutex<BTreeMap<String, TolerationTimers>>,
    turns: Mutex<LastEvictionByZone>,
    zones: Arc<Mutex<ZoneHealth>>,
    /// If it runs, the first write of a node contains its ranges.
    ipam: Option<Arc<NodeIpamController>>,
    /// Time without a report after which a node is not ready.
    grace: SignedDuration,
    startup_grace: SignedDuration,
    lease_pace: LeasePace,
    registered_until: u64,
    uptime: ClusterUptime,
    metrics: ControllerMetrics,
}

pub(crate) fn start(
    context: &mut ControllerContext<'_>,
    (pods, nodes): (&Cache<Pod>, &Cache<Node>),
    options: &ControllerOptions,
    ipam: Option<Arc<NodeIpamController>>,
) {
    let queue = WorkQueue::with_retry_max(RETRY_MAX);
    let leases = Cache::<Lease>::new();
    let changed = queue.clone();
    let zones = Arc::new(Mutex::new(ZoneHealth::new(context.settings)));
    export(&context.metrics, &zones);
    let others = nodes.clone();
    let counted = Arc::clone(&zones);

    nodes.on_change(move |change| {
        let key = change.latest().metadata().key();
        let new = change.new.map(Arc::as_ref);

        let has_new_pace = counted.lock().observe(&key.name, new);

        changed.add(key);

        if has_new_pace {
            for node in others.group(Node::NOT_READY) {
                changed.add(node.metadata().key());
            }
        }
    });

    let reports = Arc::<LastHeartbeats>::default();
    let noted = Arc::clone(&reports);
    let renewed = queue.clone();
    let renewing = nodes.clone();

    leases.on_change(move |change| {
        let key = ObjectKey::new("", change.latest().metadata.name.clone());
        let is_usual = note_renewal(&noted, change);

        // A ready node is always queued for the end of its grace period, and is then postponed by the renewals since.
        if !is_usual || !renewing.get(&key).is_some_and(|node| node.is_ready()) {
            renewed.add(key);
        }
    });

    let placed = queue.clone();
    let tainted = nodes.clone();

    pods.on_change(move |change| {
        let Some(pod) = change.new.filter(|pod| !pod.spec.node_name.is_empty()) else {
            return;
        };

        let key = ObjectKey::new("", pod.spec.node_name.clone());

        let executes = tainted
            .get(&key)
            .is_some_and(|node| node.spec.taints.iter().any(|taint| taint.effect == "NoExecute"));

        if executes {
            placed.add(key);
        }
    });

    let namespace = format!("metadata.namespace={LEASE_NAMESPACE}");
    context.follow(&leases, WatchSource::all(&resources::LEASES).fields(&namespace));
    let client = context.client("node-controller");

    let controller = Arc::new(NodeLifecycleController {
        recorder: context.recorder(&client, "node-controller"),
        evictions: context.recorder(&client, "taint-eviction-controller"),
        client,
        reader: context.reader.clone(),
        nodes: nodes.clone(),
        leases: leases.clone(),
        pods: pods.clone(),
        reports,
        waits: Mutex::default(),
        turns: Mutex::default(),
        zones,
        ipam,
        grace: options.node_grace,
        lease_pace: options.lease_pace.clone(),
        registered_until: options.registered_until,
        startup_grace: context.settings.node_startup_grace,
        metrics: context.metrics.clone(),
        uptime: context.uptime.clone(),
    });

    context.work(
        controller,
        queue,
        4,
        vec![nodes.synced(), pods.synced(), leases.synced()],
    );
}

/// Records a renewal as a sign of life. Returns whether the node is known and its lease has kept its duration.
fn note_renewal(reports: &LastHeartbeats, change: &CacheChange<'_, Lease>) -> bool {
    // The deletion of the lease is no sign of life.
    let Some(new) = change.new else {
        return false;
    };

    let mut reports = reports.lock();

    let Some(report) = reports.get_mut(&new.metadata.name) else {
        return false;
    };

    let old = change.old.map(|old| &old.spec);

    if new.spec.renew_time.is_some() && new.spec.renew_time != old.and_then(|old| old.renew_time) {
        report.arrived = Instant::now();
    }

    old.is_some_and(|old| old.lease_duration_seconds == new.spec.lease_duration_seconds)
}

fn export(metrics: &ControllerMetrics, zones: &Arc<Mutex<ZoneHealth>>) {
    let gauge = |family: &'static MetricDescriptor, value: fn(NodeCount) -> f64| {
        let zones = Arc::clone(zones);

        metrics.gauge(family, move || {
            let zones = zones.lock();

            zones
                .counts()
                .iter()
                .map(|(zone, count)| (vec![zone.clone()], value(*count)))
                .collect()
        });
    };

    gauge(&metrics::ZONE_SIZE, |count| real(count.total));
    gauge(&metrics::ZONE_UNHEALTHY, |count| real(count.down));

    gauge(&metrics::ZONE_HEALTH, |count| {
        100.0 * real(count.total - count.down) / real(count.total)
    });

    metrics.count(&metrics::TAINT_DELETIONS, &[], 0);
}

impl Reconcile for NodeLifecycleController {
    fn name(&self) -> &'static str {
        "node-lifecycle"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let now = controller_runtime::clock::now();

        let Some(node) = self.nodes.get(key) else {
            self.forget(&key.name);
            return Ok(Action::AwaitChange);
        };

        if !self.lock().contains_key(&key.name) {
            if !(1..=self.registered_until).contains(&node.metadata.position()) {
                let text = format!("Node {0} event: Registered Node {0} in Controller", key.name);
                self.node_event(&node, "RegisteredNode", text);
            }

            self.metrics
                .count(&metrics::NODE_EVICTIONS, &[&zones::zone(&node)], 0);
        }

        let report = self.report(&node, now);

        // A plan from the state before the last write would repeat that write, and end in a conflict.
        if let Some((position, at)) = report.written
            && node.metadata.position() < position
            && at.elapsed() < LAG_MAX
        {
            return Ok(Action::RequeueAfter(LAG_MAX.saturating_sub(at.elapsed())));
        }

        let hold = self.hold(&node);

        let view = NodeHealthView {
            node: &node,
            reported: report.at,
            grace: self.grace.saturating_add(report.extension),
            startup_grace: self.startup_grace,
            may_evict: hold == EvictionHold::No,
            now,
        };

        let plan = health::plan(&view);

        if !plan.conditions.is_empty() && self.has_unseen_renewal(&key.name, &report).await? {
            return Ok(Action::RequeueAfter(LAG_MAX));
        }

        let version = self.write_conditions(&node, &plan).await?;

        // From here on, a step that fails does not prevent those that do not depend on it.
        let (tainted, enrolled) = self.write_node(&node, &plan, &version).await;
        let marked = self.mark_pods(&node, &plan, &report).await;
        tainted?;

        let evicted = self
            .evict(&key.name, plan.taints.as_deref().unwrap_or(&node.spec.taints))
            .await;

        enrolled.and(marked)?;

        let turn = match hold {
            EvictionHold::Until(at) => Some(at - Instant::now()),
            EvictionHold::No | EvictionHold::ForCluster => None,
        };

        let until = |at: Timestamp| Duration::try_from(at.duration_since(now)).unwrap_or_default();

        let pause = [plan.wake_at.map(until), evicted?, turn]
            .into_iter()
            .flatten()
            .min();

        Ok(pause.map_or(Action::AwaitChange, Action::RequeueAfter))
    }
}

impl NodeLifecycleController {
    /// Forgets a deleted node.
    fn forget(&self, name: &str) {
        self.waits.lock().remove(name);

        let Some(report) = self.lock().remove(name) else {
            return;
        };

        let metadata = ObjectMetadata {
            name: name.to_owned(),
            uid: report.uid,
            ..ObjectMetadata::default()
        };

        let text = format!("Node {name} event: Removing Node {name} from Controller");
        let regarding = ObjectReference::new(&resources::NODES, &metadata);

        self.recorder
            .event(regarding, EventType::Normal, "RemovingNode", text);
    }

    fn node_event(&self, node: &Node, reason: &'static str, text: String) {
        let regarding = ObjectReference::new(&resources::NODES, &node.metadata);
        self.recorder.event(regarding, EventType::Normal, reason, text);
    }

    /// Updates the time of the node's last report. It is the time of this process, because the node's clock
    /// may be wrong.
    fn report(&self, node: &Node, now: Timestamp) -> LastHeartbeat {
        let lease = self
            .leases
            .get(&ObjectKey::new(LEASE_NAMESPACE, node.metadata.name.clone()));

        let ready = node.condition("Ready");

        // Conditions that this controller writes keep the heartbeat, so that they do not count as a report.
        let times = (
            lease.as_ref().and_then(|lease| lease.spec.renew_time),
            ready.and_then(|ready| ready.last_heartbeat_time),
        );

        let mut all = self.lock();

        let report = all
            .entry(node.metadata.name.clone())
            .or_insert_with(|| LastHeartbeat {
                uid: node.metadata.uid.clone(),
                times,
                arrived: Instant::now(),
                at: now,
                extension: SignedDuration::ZERO,
                are_pods_marked: false,
                evictable_since: None,
                written: None,
            });

        // Renewals of the lease were noted when they arrived.
        if times.1.is_some() && times.1 != report.times.1 {
            report.arrived = Instant::now();
        }

        // As upstream, the duration of a lease means nothing for other nodes.
        if let Some(seconds) = lease.and_then(|lease| lease.spec.lease_duration_seconds)
            && self.lease_pace.applies_to(&node.metadata.name)
        {
            report.extension = SignedDuration::from_secs(seconds.saturating_sub(LEASE_SECONDS).max(0));
        }

        report.times = times;
        report.uid.clone_from(&node.metadata.uid);
        report.at = now - self.uptime.elapsed(report.arrived);
        report.clone()
    }

    /// Whether the server has a renewal that the cache lacked. The caches of an overloaded process can lag for longer than the
    /// grace period.
    async fn has_unseen_renewal(&self, node: &str, report: &LastHeartbeat) -> Result<bool, kube::Error> {
        if self.leases.is_unreadable(&ObjectKey::new(LEASE_NAMESPACE, node)) {
            return Ok(false);
        }

        // Upstream's role for the caches may list leases, but not get them.
        let selector = format!("metadata.name={node}");

        let leases = self
            .reader
            .list::<Lease>(
                &resources::LEASES,
                LEASE_NAMESPACE,
                &[("fieldSelector", &selector)],
            )
            .await?;

        let renewed = leases
            .items
            .iter()
            .find(|lease| lease.metadata.name == node)
            .and_then(|lease| lease.spec.renew_time);

        Ok(renewed.is_some() && renewed != report.times.0)
    }

    /// Marks a silent node, unless it has reported since it was read. Returns its resource version.
    async fn write_conditions(&self, node: &Node, plan: &NodeHealthPlan) -> Result<String, kube::Error> {
        let name = node.metadata.name.as_str();
        let version = &node.metadata.resource_version;

        if plan.conditions.is_empty() {
            return Ok(version.clone());
        }

        let patch = json!({ "metadata": { "resourceVersion": version }, "status": { "conditions": plan.conditions } });

        let written = self
            .patch_node(name, "status", PatchKind::Strategic, &patch)
            .await?;

        if node.is_ready() {
            self.node_event(
                node,
                "NodeNotReady",
                format!("Node {name} status is now: NodeNotReady"),
            );
        }

        Ok(written)
    }

    /// Writes the taints, and the labels, annotation and ranges that every node gets, with one request. Returns the outcome
    /// for the taints, which are written alone if that request fails, and the outcome for the rest.
    async fn write_node(
        &self,
        node: &Node,
        plan: &NodeHealthPlan,
        version: &str,
    ) -> (ApiWriteResult, ApiWriteResult) {
        let mut rest = enrollment::patch(&node.metadata, self.nodes.count());

        if let Some(ranges) = self.ipam.as_ref().and_then(|ipam| ipam.missing_spec(node)) {
            rest.get_or_insert_with(|| json!({ "metadata": { "uid": node.metadata.uid } }))["spec"] = ranges;
        }

        let mut enrolled = Ok(());

        if let Some(rest) = rest {
            match self.write_taints(node, plan, version, rest).await {
                Ok(()) => return (Ok(()), Ok(())),
                Err(error) if plan.taints.is_some() && failure::is_conflict(&error) => {
                    return (Err(error), Ok(()));
                }
                Err(error) => enrolled = Err(error),
            }
        }

        if plan.taints.is_none() {
            return (Ok(()), enrolled);
        }

        (self.write_taints(node, plan, version, json!({})).await, enrolled)
    }

    /// Adds the planned taints to a patch and sends it. They have the resource version as a precondition, because all of them
    /// are replaced.
    async fn write_taints(
        &self,
        node: &Node,
        plan: &NodeHealthPlan,
        version: &str,
        mut patch: Value,
    ) -> ApiWriteResult {
        if let Some(taints) = &plan.taints {
            patch["metadata"]["resourceVersion"] = version.into();
            patch["spec"]["taints"] = json!(taints);
        }

        self.patch_node(&node.metadata.name, "", PatchKind::Merge, &patch)
            .await?;

        if plan.taints.as_deref().is_some_and(health::is_evicting) && !health::is_evicting(&node.spec.taints)
        {
            self.metrics
                .count(&metrics::NODE_EVICTIONS, &[&zones::zone(node)], 1);
        }

        Ok(())
    }

    /// Returns the new resource version.
    async fn patch_node(
        &self,
        name: &str,
        part: &str,
        kind: PatchKind,
        patch: &Value,
    ) -> Result<String, kube::Error> {
        let written = self
            .client
            .patch(
                &resources::NODES,
                ObjectPath::cluster(name).subresource(part),
                kind,
                patch,
            )
            .await?
            .metadata;

        if let Some(report) = self.lock().get_mut(name) {
            report.written = Some((written.position(), Instant::now()));
        }

        Ok(written.resource_version)
    }

    /// Whether the eviction of the node's pods must wait. Only stored conditions count: a node that has just fallen
    /// silent is judged in the next pass, in which it is one of the nodes that are not ready.
    fn hold(&self, node: &Node) -> EvictionHold {
        // Nearly every call is for the heartbeat of a healthy node, which does not depend on the other nodes.
        let has_failed = node.condition("Ready").is_some() && !node.is_ready();

        let zone = if has_failed {
            zones::zone(node)
        } else {
            String::new()
        };

        let pace = has_failed.then(|| self.zones().pace(&zone));
        let name = node.metadata.name.as_str();
        let now = Instant::now();
        let mut reports = self.lock();

        let Some(report) = reports.get_mut(name) else {
            return EvictionHold::ForCluster;
        };

        let since = report.evictable_since.take().unwrap_or(now);

        let pause = match pace {
            None | Some(EvictionRate::Cancelled) => return EvictionHold::ForCluster,
            Some(_) if health::is_evicting(&node.spec.taints) => return EvictionHold::No,
            Some(EvictionRate::Stopped) => return EvictionHold::ForCluster,
            Some(EvictionRate::Every(pause)) => pause,
        };

        report.evictable_since = Some(since);
        drop(reports);
        let longest = self.zones().longest_pause();
        let mut turns = self.turns.lock();

        // A node keeps its turn if the write of its taint fails.
        let turn = turns
            .get(&zone)
            .filter(|(other, _)| other != name)
            .map_or(now, |(_, began)| *began + pause);

        let at = turn.max(since + JUDGEMENT_PAUSE);

        if now < at {
            return EvictionHold::Until(at);
        }

        turns.retain(|_, (_, began)| now - *began < longest);
        turns.insert(zone, (name.to_owned(), now));
        EvictionHold::No
    }

    /// Marks the pods of a node whose state is unknown as not ready, so that they are no longer endpoints. While the
    /// node reports, this happens once, and its agent has the last word. An agent that says that its node is not ready
    /// also knows the state of its pods.
    async fn mark_pods(
        &self,
        node: &Node,
        plan: &NodeHealthPlan,
        report: &LastHeartbeat,
    ) -> Result<(), kube::Error> {
        let name = node.metadata.name.as_str();
        let is_silent = plan.wake_at.is_none();

        let has_failed =
            is_silent || (plan.readiness == ReadyStatus::Unknown && node.condition("Ready").is_some());

        if has_failed && (is_silent || !report.are_pods_marked) {
            let mut outcome = Ok(());

            for pod in self.pods.group(&on_node(name)).iter().filter(|pod| pod.ready()) {
                outcome = outcome.and(self.mark_pod(pod).await);
            }

            outcome?;
        }

        if let Some(report) = self.lock().get_mut(name) {
            report.are_pods_marked = has_failed;
        }

        Ok(())
    }

    async fn mark_pod(&self, pod: &Pod) -> Result<(), kube::Error> {
        let condition = json!({
            "type": "Ready",
            "status": "False",
            "lastTransitionTime": time::format(controller_runtime::clock::now()),
        });

        // The agent may be back, and have written a newer status.
        let unchanged = json!({ "resourceVersion": pod.metadata.resource_version });
        self.patch_pod(pod, unchanged, condition).await?;
        let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);

        self.recorder.event(
            regarding,
            EventType::Warning,
            "NodeNotReady",
            "Node is not ready".to_owned(),
        );

        Ok(())
    }

    /// Evicts the pods whose tolerations have expired. Returns the time until the next one expires.
    ///
    /// A pod that is already being deleted also gets the condition, by which the failure policy of a Job excuses it.
    async fn evict(&self, node: &str, taints: &[Taint]) -> Result<Option<Duration>, kube::Error> {
        let mut before = self.waits.lock().remove(node).unwrap_or_default();

        if before.is_empty() && !taints.iter().any(|taint| taint.effect == "NoExecute") {
            return Ok(None);
        }

        before.begin_after(self.uptime.began());
        let pods = self.pods.group(&on_node(node));
        let now = Instant::now();
        let mut waits = TolerationTimers::default();
        let mut ends: Vec<(&Arc<Pod>, Instant)> = Vec::new();

        for pod in &pods {
            match waits.evict_at(&before, taints, pod, now) {
                Some(_) if waits.is_finished(pod) => {}
                Some(at) => ends.push((pod, at)),
                None if before.contains(pod) && !pod.metadata.deleting() => {
                    self.taint_event(pod, format!("Cancelling deletion of Pod {}", pod.metadata.key()));
                }
                None => {}
            }
        }

        if waits.is_empty() && ends.is_empty() {
            return Ok(None);
        }

        let mut outcome = Ok(());

        for (pod, due) in ends.iter().filter(|(_, at)| *at <= now) {
            outcome = outcome.and(self.evict_one(pod, *due).await.map(|()| waits.finish(pod)));
        }

        self.waits.lock().insert(node.to_owned(), waits);

        outcome?;

        Ok(ends
            .into_iter()
            .filter(|(_, at)| *at > now)
            .map(|(_, at)| at - now)
            .min())
    }

    async fn evict_one(&self, pod: &Pod, due: Instant) -> Result<(), kube::Error> {
        let key = pod.metadata.key();
        self.taint_event(pod, format!("Marking for deletion Pod {key}"));

        let condition = json!({
            "type": "DisruptionTarget",
            "status": "True",
            "observedGeneration": pod.metadata.generation,
            "reason": eviction::REASON,
            "message": "Taint manager: deleting due to NoExecute taint",
            "lastTransitionTime": time::format(controller_runtime::clock::now()),
        });

        self.patch_pod(pod, json!({ "uid": pod.metadata.uid }), condition)
            .await?;

        if pod.metadata.deleting() {
            return Ok(());
        }

        let options = DeleteOptions::of(&pod.metadata.uid);

        match self
            .client
            .delete(&resources::PODS, &key.namespace, &key.name, &options)
            .await
        {
            Err(error) if failure::is_not_found(&error) => return Ok(()),
            answer => answer?,
        }

        self.metrics.count(&metrics::TAINT_DELETIONS, &[], 1);
        let delay = due.elapsed().as_secs_f64();

        self.metrics
            .observe(&metrics::TAINT_DELAY, &metrics::TAINT_DELAY_BOUNDS, &[], delay);

        Ok(())
    }

    fn taint_event(&self, pod: &Pod, text: String) {
        let regarding = ObjectReference::new(&resources::PODS, &pod.metadata);

        self.evictions
            .event(regarding, EventType::Normal, "TaintManagerEviction", text);
    }

    async fn patch_pod(&self, pod: &Pod, precondition: Value, condition: Value) -> Result<(), kube::Error> {
        let metadata = &pod.metadata;
        let patch = json!({ "metadata": precondition, "status": { "conditions": [condition] } });
        let path = metadata.path().status();

        match self
            .client
            .patch(&resources::PODS, path, PatchKind::Strategic, &patch)
            .await
        {
            Err(error) if !failure::is_not_found(&error) => Err(error),
            _ => Ok(()),
        }
    }

    fn zones(&self) -> parking_lot::MutexGuard<'_, ZoneHealth> {
        self.zones.lock()
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<String, LastHeartbeat>> {
        self.reports.lock()
    }
}
