//! Writes the status of the simulated nodes.

pub(super) mod plan;

use std::sync::Arc;

use api_objects::directories::UNUSED;
use controller_runtime::{Action, Cache, Client, ObjectKey, ObjectPath, PatchKind, Reconcile, WorkQueue};
use json_tree::json;

use super::WORKERS;
use super::views::{Node, is_simulated};
use crate::{ControllerContext, resources};

struct SimulatedNodeController {
    client: Client,
    nodes: Cache<Node>,
}

pub(super) fn start(context: &mut ControllerContext<'_>, nodes: &Cache<Node>) {
    let queue = WorkQueue::new();
    let due = queue.clone();

    nodes.on_change(move |change| {
        if let Some(node) = change.new.filter(|node| is_simulated(node)) {
            due.add(node.metadata.key());
        }
    });

    let reporter = SimulatedNodeController {
        client: context.reader.clone(),
        nodes: nodes.clone(),
    };

    context.work(Arc::new(reporter), queue, WORKERS, vec![nodes.synced()]);
}

impl Reconcile for SimulatedNodeController {
    fn name(&self) -> &'static str {
        "simulated-nodes"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(node) = self.nodes.get(key).filter(|node| is_simulated(node)) else {
            return Ok(Action::AwaitChange);
        };

        let mut patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version}});

        let part = if let Some(status) = plan::status(&node.tree, controller_runtime::clock::now()) {
            patch["status"] = status;
            "status"
        } else if node.metadata.annotations.contains_key(UNUSED) {
            // The built-in volumes of a copied cluster are deleted when their node has set the data aside. There is none.
            patch["metadata"]["annotations"] = json!({UNUSED: null});
            ""
        } else {
            return Ok(Action::AwaitChange);
        };

        self.client
            .patch(
                &resources::NODES,
                ObjectPath::cluster(&key.name).subresource(part),
                PatchKind::Merge,
                &patch,
            )
            .await?;

        Ok(Action::AwaitChange)
    }
}
