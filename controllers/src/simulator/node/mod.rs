//! Writes the status of the simulated nodes.

pub(super) mod plan;

use std::sync::Arc;

use api_objects::directories::UNUSED;
use json_tree::json;
use runtime::{Cache, Client, Key, Next, PatchKind, Queue, Reconcile};

use super::WORKERS;
use super::views::{Node, is_simulated};
use crate::{Starter, resources};

struct Reporter {
    client: Client,
    nodes: Cache<Node>,
}

pub(super) fn start(starter: &mut Starter<'_>, nodes: &Cache<Node>) {
    let queue = Queue::new();
    let due = queue.clone();
    nodes.on_change(move |change| {
        if let Some(node) = change.new.filter(|node| is_simulated(node)) {
            due.add(node.metadata.key());
        }
    });
    let reporter = Reporter { client: starter.reader.clone(), nodes: nodes.clone() };
    starter.work(Arc::new(reporter), queue, WORKERS, vec![nodes.synced()]);
}

impl Reconcile for Reporter {
    fn name(&self) -> &'static str {
        "simulated-nodes"
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, kube::Error> {
        let Some(node) = self.nodes.get(key).filter(|node| is_simulated(node)) else {
            return Ok(Next::Change);
        };
        let mut patch = json!({"metadata": {"resourceVersion": node.metadata.resource_version}});
        let part = if let Some(status) = plan::status(&node.tree, runtime::clock::now()) {
            patch["status"] = status;
            "status"
        } else if node.metadata.annotations.contains_key(UNUSED) {
            // The built-in volumes of a copied cluster are deleted when their node has set the data aside. There is none.
            patch["metadata"]["annotations"] = json!({UNUSED: null});
            ""
        } else {
            return Ok(Next::Change);
        };
        self.client.patch(&resources::NODES, ("", &key.name, part), PatchKind::Merge, &patch).await?;
        Ok(Next::Change)
    }
}
