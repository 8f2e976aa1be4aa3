//! Deletes pods that no other component deletes: pods of deleted nodes, terminating pods that have no node or whose
//! node is out of service, and the oldest terminal pods if there are too many.
//!
//! Upstream: `pkg/controller/podgc`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use controller_runtime::client::PartialObject;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, ObjectView as _, PatchKind, Reconcile,
    WorkQueue, failure,
};
use json_tree::json;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;
use values::time;

use super::metrics::{GC_DELETIONS, GC_ERRORS};
use crate::uptime::ClusterUptime;
use crate::views::pod::on_node;
use crate::views::{Node, Pod};
use crate::{ControllerContext, ControllerMetrics, resources};

/// Time in which a deleted node may be created again before its pods are deleted.
const QUARANTINE: Duration = Duration::from_secs(40);
/// Pause before terminal pods are counted, so that one count serves many changes. It is upstream's period, and also the
/// longest pause after a failure and the time that a deleted pod without a node has to lose its finalizers.
const COUNT_PAUSE: Duration = Duration::from_secs(20);

/// A key is a pod, a node (without a namespace), or all terminal pods (the empty key).
struct PodGcController {
    client: Client,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    missing: MissingNodes,
    uptime: ClusterUptime,
    /// Number of terminal pods that are kept. With zero, all are.
    terminal_max: usize,
    metrics: ControllerMetrics,
}

/// Since when the nodes that still have pods do not exist, by name.
type MissingNodes = Arc<Mutex<BTreeMap<String, Instant>>>;

fn lock(missing: &MissingNodes) -> MutexGuard<'_, BTreeMap<String, Instant>> {
    missing.lock()
}

pub(crate) fn start(context: &mut ControllerContext<'_>, pods: &Cache<Pod>, nodes: &Cache<Node>) {
    let queue = WorkQueue::with_retry_max(COUNT_PAUSE);
    let missing = MissingNodes::default();
    let deleted = queue.clone();
    let all = pods.clone();
    let absent = Arc::clone(&missing);

    nodes.on_change(move |change| {
        // A node that is deleted a second time gets the whole time again.
        if change.old.is_none() || change.new.is_none() {
            lock(&absent).remove(&change.latest().metadata.name);
        }

        if change.new.is_none() {
            deleted.add(change.latest().metadata().key());
        }

        if let Some(node) = change.new.filter(|node| node.is_out_of_service()) {
            all.group(&on_node(&node.metadata.name))
                .iter()
                .for_each(|pod| deleted.add(pod.metadata.key()));
        }
    });

    let changed = queue.clone();
    let known = nodes.clone();

    pods.on_change(move |change| {
        let Some(pod) = change.new else { return };
        let node = ObjectKey::new("", pod.spec.node_name.clone());

        if is_stranded(pod, &known) {
            let pause = if node.name.is_empty() {
                COUNT_PAUSE
            } else {
                Duration::ZERO
            };

            changed.add_after(pod.metadata.key(), pause);
        } else if !node.name.is_empty() && known.get(&node).is_none() {
            changed.add(node);
        }

        if pod.terminal() && change.old.is_none_or(|old| !old.terminal()) {
            changed.add_after(ObjectKey::default(), COUNT_PAUSE);
        }
    });

    let controller = Arc::new(PodGcController {
        client: context.client("pod-garbage-collector"),
        nodes: nodes.clone(),
        pods: pods.clone(),
        missing,
        terminal_max: context.settings.terminal_pods_max,
        metrics: context.metrics.clone(),
        uptime: context.uptime.clone(),
    });

    context.work(controller, queue, 1, vec![nodes.synced(), pods.synced()]);
}

/// Whether the pod is being deleted, and no node agent will complete that.
fn is_stranded(pod: &Pod, nodes: &Cache<Node>) -> bool {
    let is_off = |node: Arc<Node>| node.is_out_of_service() && !node.is_ready();
    let name = pod.spec.node_name.as_str();
    pod.metadata.deleting() && (name.is_empty() || nodes.get(&ObjectKey::new("", name)).is_some_and(is_off))
}

/// The terminal pods beyond the limit: those that their node has evicted first, and then the oldest.
fn surplus(pods: &[Arc<Pod>], max: usize) -> Vec<&Arc<Pod>> {
    let mut terminal: Vec<&Arc<Pod>> = pods
        .iter()
        .filter(|pod| pod.terminal() && !pod.metadata.deleting())
        .collect();

    terminal.sort_by_key(|pod| {
        (
            !is_evicted(pod),
            pod.metadata.creation_timestamp,
            pod.metadata.key(),
        )
    });

    let surplus = terminal.len().saturating_sub(max);
    terminal.truncate(surplus);
    terminal
}

fn is_evicted(pod: &Pod) -> bool {
    pod.status.phase == "Failed" && &*pod.status.reason == "Evicted"
}

impl Reconcile for PodGcController {
    fn name(&self) -> &'static str {
        "pod-gc"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        if key.name.is_empty() {
            if self.terminal_max == 0 || self.pods.count_group(Pod::TERMINAL) <= self.terminal_max {
                return Ok(Action::AwaitChange);
            }

            let pods = self.pods.group(Pod::TERMINAL);
            let mut outcome = Ok(());

            for pod in surplus(&pods, self.terminal_max) {
                outcome = outcome.and(self.collect(pod, "terminated", None).await);
            }

            outcome?;
        } else if key.namespace.is_empty() {
            return self.collect_orphans(key).await;
        } else if let Some(pod) = self.pods.get(key)
            && is_stranded(&pod, &self.nodes)
        {
            let reason = if pod.spec.node_name.is_empty() {
                "unscheduled"
            } else {
                "out-of-service"
            };

            self.collect(&pod, reason, None).await?;
        }

        Ok(Action::AwaitChange)
    }
}

impl PodGcController {
    async fn collect_orphans(&self, node: &ObjectKey) -> Result<Action, kube::Error> {
        let pods = self.pods.group(&on_node(&node.name));

        if self.nodes.get(node).is_some() || pods.is_empty() {
            lock(&self.missing).remove(&node.name);
            return Ok(Action::AwaitChange);
        }

        let since = *lock(&self.missing)
            .entry(node.name.clone())
            .or_insert_with(Instant::now);

        let left = QUARANTINE.saturating_sub(self.uptime.elapsed(since));

        if !left.is_zero() {
            return Ok(Action::RequeueAfter(left));
        }

        match self.client.get_metadata(&resources::NODES, "", &node.name).await {
            Ok(PartialObject { .. }) => return Ok(Action::AwaitChange),
            Err(error) if !failure::is_not_found(&error) => return Err(error),
            Err(_) => {}
        }

        let mut outcome = Ok(());

        for pod in &pods {
            outcome = outcome.and(
                self.collect(pod, "orphaned", Some("PodGC: node no longer exists"))
                    .await,
            );
        }

        outcome?;

        // The next pass forgets the node if it has no pods left.
        Ok(Action::RequeueAfter(QUARANTINE))
    }

    /// Deletes a pod, and counts the attempt with a reason.
    async fn collect(&self, pod: &Pod, reason: &str, disruption: Option<&str>) -> Result<(), kube::Error> {
        let outcome = self.delete(pod, disruption).await;
        let labels = [pod.metadata.namespace.as_str(), reason];

        // The cache may still have a pod that an earlier pass has deleted.
        if outcome.as_ref().is_err_and(failure::is_not_found) {
            return Ok(());
        }

        self.metrics.count(&GC_DELETIONS, &labels, 1);

        self.metrics
            .count(&GC_ERRORS, &labels, usize::from(outcome.is_err()));

        outcome
    }

    /// Deletes a pod without a grace period. A pod that is not terminal is marked as failed before, because a Job may wait
    /// for that. `disruption` is the message of the condition that it gets.
    async fn delete(&self, pod: &Pod, disruption: Option<&str>) -> Result<(), kube::Error> {
        let metadata = &pod.metadata;
        let namespace = metadata.namespace.as_str();
        let name = metadata.name.as_str();

        if !pod.terminal() {
            let mut patch = json!({ "metadata": { "uid": metadata.uid }, "status": { "phase": "Failed" } });

            if let Some(message) = disruption {
                patch["status"]["conditions"] = json!([{
                    "type": "DisruptionTarget",
                    "status": "True",
                    "observedGeneration": metadata.generation,
                    "reason": "DeletionByPodGC",
                    "message": message,
                    "lastTransitionTime": time::format(controller_runtime::clock::now()),
                }]);
            }

            let path = ObjectPath::namespaced(namespace, name).status();

            self.client
                .patch(&resources::PODS, path, PatchKind::Strategic, &patch)
                .await?;
        }

        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            ..DeleteOptions::of(&metadata.uid)
        };

        self.client
            .delete(&resources::PODS, namespace, name, &options)
            .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_terminal_pods_are_deleted() {
        let pod = |name: &str, phase: &str, created: &str| -> Arc<Pod> {
            Arc::new(
                json_tree::from_value(json!({
                    "metadata": { "name": name, "creationTimestamp": created },
                    "status": { "phase": phase },
                }))
                .unwrap(),
            )
        };

        let pods = [
            pod("a", "Succeeded", "2026-01-03T00:00:00Z"),
            pod("b", "Running", "2026-01-01T00:00:00Z"),
            pod("c", "Failed", "2026-01-02T00:00:00Z"),
        ];

        let names = |max| {
            surplus(&pods, max)
                .iter()
                .map(|pod| pod.metadata.name.clone())
                .collect::<Vec<String>>()
        };

        assert_eq!(names(1), ["c"]);
        assert_eq!(names(0), ["c", "a"]);
        assert!(names(2).is_empty());
        let mut evicted = Pod::clone(&pod("d", "Failed", "2026-01-04T00:00:00Z"));
        evicted.status.reason = "Evicted".into();
        let pods = [pods[2].clone(), Arc::new(evicted)];
        assert_eq!(surplus(&pods, 1)[0].metadata.name, "d");
    }
}
