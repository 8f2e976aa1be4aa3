//! Renews the Leases of the simulated nodes.

use std::sync::Arc;
use std::time::Duration;

use controller_runtime::{
    Action, Cache, Client, ObjectKey, ObjectPath, PatchKind, Reconcile, WatchSource, WorkQueue, failure,
};
use json_tree::json;
use tokio::time::Instant;
use values::time;

use super::WORKERS;
use super::views::{Node, is_simulated};
use crate::views::Lease;
use crate::{ControllerContext, NODE_GRACE, resources};

pub(super) const NAMESPACE: &str = "kube-node-lease";
/// Half of the time after which a silent node is not ready. The renewals are all the work of idle nodes.
const RENEW_EVERY: Duration = Duration::from_secs(20);
/// The Leases that are overdue at a start are renewed within this number of seconds, so that a reset is not followed by a write
/// for each node.
const SPREAD_SECONDS: u64 = 15;

struct SimulatedLeaseController {
    client: Client,
    nodes: Cache<Node>,
    leases: Cache<Lease>,
    began: Instant,
}

pub(super) fn start(context: &mut ControllerContext<'_>, nodes: &Cache<Node>) {
    let queue = WorkQueue::with_retry_max(Duration::from_secs(5));
    let leases = Cache::<Lease>::new();
    let due = queue.clone();

    nodes.on_change(move |change| {
        if let Some(node) = change.new.filter(|node| is_simulated(node)) {
            due.add(node.metadata.key());
        }
    });

    let due = queue.clone();

    leases.on_change(move |change| {
        if change.new.is_none() {
            due.add(ObjectKey::new("", change.latest().metadata.name.as_str()));
        }
    });

    context.follow(&leases, WatchSource::all(&resources::LEASES).namespace(NAMESPACE));
    let ready = vec![nodes.synced(), leases.synced()];

    let renewer = SimulatedLeaseController {
        client: context.reader.clone(),
        nodes: nodes.clone(),
        leases,
        began: Instant::now(),
    };

    context.work(Arc::new(renewer), queue, WORKERS, ready);
}

impl Reconcile for SimulatedLeaseController {
    fn name(&self) -> &'static str {
        "simulated-leases"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(node) = self.nodes.get(key).filter(|node| is_simulated(node)) else {
            return Ok(Action::AwaitChange);
        };

        let name = key.name.as_str();
        let now = controller_runtime::clock::now();
        let stored = self.leases.get(&ObjectKey::new(NAMESPACE, name));

        if let Some(lease) = &stored {
            let age = lease
                .spec
                .renew_time
                .and_then(|renewed| Duration::try_from(now.duration_since(renewed)).ok());

            let turn = Duration::from_secs(2 + name.bytes().map(u64::from).sum::<u64>() % SPREAD_SECONDS);
            let left = RENEW_EVERY.saturating_sub(age.unwrap_or(RENEW_EVERY));
            let left = left.max(turn.saturating_sub(self.began.elapsed()));

            if !left.is_zero() {
                return Ok(Action::RequeueAfter(left));
            }
        }

        let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": node.metadata.uid});

        let lease = json!({
            "apiVersion": "coordination.k8s.io/v1",
            "kind": "Lease",
            "metadata": {"name": name, "ownerReferences": [owner]},
            "spec": {
                "holderIdentity": name, "leaseDurationSeconds": NODE_GRACE.as_secs(), "renewTime": time::format_micro(now),
            },
        });

        let written = match stored {
            Some(_) => {
                self.client
                    .patch(
                        &resources::LEASES,
                        ObjectPath::namespaced(NAMESPACE, name),
                        PatchKind::Merge,
                        &lease,
                    )
                    .await
            }
            None => {
                self.client
                    .create(&resources::LEASES, ObjectPath::collection_in(NAMESPACE), &lease)
                    .await
            }
        };

        match written {
            Err(error) if !failure::is_already_exists(&error) => Err(error),
            _ => Ok(Action::RequeueAfter(RENEW_EVERY)),
        }
    }
}
