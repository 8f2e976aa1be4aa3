//! Follows the labels of the Node object. The scheduler may choose this node for a label that was added after
//! registration.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::controller_runtime::{ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::context::AgentContext;

pub type NodeLabels = BTreeMap<String, String>;

/// Records the taints for which the node rejects new pods.
pub fn note_taints(context: &AgentContext, node: &Node) {
    let all = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let taints: Vec<_> = all.filter(|taint| taint.effect == "NoExecute").cloned().collect();

    if context.node_pressure.borrow().taints != taints {
        context
            .node_pressure
            .send_modify(|node_pressure| node_pressure.taints = taints);
    }
}

/// Keeps `labels` up to date until `shutdown`.
pub async fn follow(
    context: Arc<AgentContext>,
    labels: watch::Sender<Option<NodeLabels>>,
    shutdown: CancellationToken,
) {
    let own = format!("metadata.name={}", context.options.node_name);
    let source = WatchSource::all(&ResourceType::of::<Node>()).fields(&own);
    let mut nodes = TypedWatcher::<Node>::new(context.objects.client().clone(), source);

    loop {
        let event = tokio::select! {
            () = shutdown.cancelled() => return,
            event = nodes.next() => event,
        };

        let node = match event {
            WatcherEvent::Listed(nodes) => nodes.into_iter().next(),
            WatcherEvent::Applied(node) => Some(node),
            // The labels apply until the node is registered again.
            WatcherEvent::Deleted(_) => None,
        };

        let Some(node) = node else { continue };
        note_taints(&context, &node);
        let now = Some(node.metadata.labels.unwrap_or_default());

        labels.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
    }
}
