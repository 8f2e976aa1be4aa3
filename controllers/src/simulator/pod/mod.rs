//! Writes the status of the pods on simulated nodes, and completes their deletion.

mod containers;
mod plan;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use api_objects::tree::bool_at;
use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, PatchKind, Reconcile, WatchSource,
    WorkQueue, failure,
};
use json_tree::json;
use parking_lot::Mutex;

use self::plan::{SimulatedPodAction, SimulatedPodView};
use super::WORKERS;
use super::addresses::PodAddressAllocator;
use super::node::plan::{own_addresses, ranges};
use super::views::{Node, Pod, is_simulated};
use crate::views::pod::on_node;
use crate::{ControllerContext, resources};

/// Pause until a pod asks again for an address of a range that is full.
const FULL_PAUSE: Duration = Duration::from_secs(2);

struct SimulatedPodController {
    client: Client,
    nodes: Cache<Node>,
    pods: Cache<Pod>,
    addresses: Mutex<PodAddressAllocator>,
}

pub(super) fn start(context: &mut ControllerContext<'_>, nodes: &Cache<Node>) {
    let queue = WorkQueue::with_retry_max(Duration::from_secs(5));
    let pods = Cache::<Pod>::new();
    let due = queue.clone();
    pods.on_change(move |change| due.add(change.latest().metadata.key()));
    let due = queue.clone();
    let placed = pods.clone();

    nodes.on_change(move |change| {
        let facts = |node: &Arc<Node>| (is_simulated(node), ranges(&node.tree), own_addresses(&node.tree));

        if change.old.map(facts) != change.new.map(facts) {
            let pods = placed.group(&on_node(&change.latest().metadata.name));
            pods.iter().for_each(|pod| due.add(pod.metadata.key()));
        }
    });

    context.follow(
        &pods,
        WatchSource::all(&resources::PODS)
            .fields("spec.nodeName!=")
            .with_managed_fields(),
    );

    let ready = vec![nodes.synced(), pods.synced()];

    let runner = SimulatedPodController {
        client: context.reader.clone(),
        nodes: nodes.clone(),
        pods,
        addresses: Mutex::default(),
    };

    context.work(Arc::new(runner), queue, WORKERS, ready);
}

impl Reconcile for SimulatedPodController {
    fn name(&self) -> &'static str {
        "simulated-pods"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let pod = self.pods.get(key);

        if pod.as_ref().is_none_or(|pod| !pod.addresses().is_empty()) {
            self.addresses.lock().release(key);
        }

        let Some(pod) = pod else {
            return Ok(Action::AwaitChange);
        };

        let node_key = ObjectKey::new("", pod.node());
        let node = self.nodes.get(&node_key);
        let is_orphan = node.is_none() && !self.nodes.is_unreadable(&node_key) && containers::has_run(&pod);

        if !is_orphan && node.as_ref().is_none_or(|node| !is_simulated(node)) {
            return Ok(Action::AwaitChange);
        }

        let host = node
            .as_ref()
            .map_or_else(Vec::new, |node| own_addresses(&node.tree));

        let addresses = node.and_then(|node| self.addresses_of(&pod, &node, &host));
        let now = controller_runtime::clock::now();

        let view = SimulatedPodView {
            pod: &pod,
            host: &host,
            addresses: addresses.as_deref(),
            is_orphan,
            now,
        };

        let namespace = key.namespace.as_str();
        let name = key.name.as_str();

        let written = match plan::plan(&view) {
            SimulatedPodAction::Wait(_) if addresses.is_none() && plan::wants_addresses(&pod) => {
                return Ok(Action::RequeueAfter(FULL_PAUSE));
            }
            SimulatedPodAction::Wait(None) => return Ok(Action::AwaitChange),
            SimulatedPodAction::Wait(Some(at)) => {
                return Ok(Action::RequeueAfter(at.duration_since(now).unsigned_abs()));
            }
            SimulatedPodAction::Report(status) => {
                let patch =
                    json!({"metadata": {"resourceVersion": pod.metadata.resource_version}, "status": status});

                self.client
                    .patch(
                        &resources::PODS,
                        ObjectPath::namespaced(namespace, name).status(),
                        PatchKind::Merge,
                        &patch,
                    )
                    .await
                    .map(drop)
            }
            SimulatedPodAction::Delete => {
                let options = DeleteOptions {
                    grace_period_seconds: Some(0),
                    ..DeleteOptions::of(&pod.metadata.uid)
                };

                self.client
                    .delete(&resources::PODS, namespace, name, &options)
                    .await
            }
        };

        match written {
            // The change that has come in between queues the pod again.
            Err(error) if !failure::is_conflict(&error) && !failure::is_not_found(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

impl SimulatedPodController {
    /// The addresses that a pod has or is to get. `None` if it needs none, or its node has none for it.
    fn addresses_of(&self, pod: &Pod, node: &Node, host: &[String]) -> Option<Vec<String>> {
        let addresses = match pod.addresses() {
            own if !plan::wants_addresses(pod) => own,
            _ if host.is_empty() || bool_at(&pod.spec, "hostNetwork") == Some(true) => host.to_vec(),
            _ => {
                let mut all = self.addresses.lock();
                all.reserve(&self.pods, pod, &ranges(&node.tree))?
            }
        };

        (!addresses.is_empty()).then_some(addresses)
    }
}
