//! Follows the labels of the Node object. The scheduler may choose this node for a label that was added after
//! registration.

use std::collections::BTreeMap;
use std::sync::Arc;

use ::runtime::{Event, Resource, Source, Watch};
use k8s_openapi::api::core::v1::Node;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::shared::Shared;

pub type Labels = BTreeMap<String, String>;

/// Records the taints for which the node rejects new pods.
pub fn note_taints(shared: &Shared, node: &Node) {
    let all = node.spec.iter().flat_map(|spec| spec.taints.iter().flatten());
    let taints: Vec<_> = all.filter(|taint| taint.effect == "NoExecute").cloned().collect();
    if shared.node_pressure.borrow().taints != taints {
        shared.node_pressure.send_modify(|node_pressure| node_pressure.taints = taints);
    }
}

/// Keeps `labels` up to date until `shutdown`.
pub async fn follow(shared: Arc<Shared>, labels: watch::Sender<Option<Labels>>, shutdown: CancellationToken) {
    let own = format!("metadata.name={}", shared.options.node_name);
    let source = Source::all(&Resource::of::<Node>()).fields(&own);
    let mut nodes = Watch::<Node>::new(shared.objects.client().clone(), source);
    loop {
        let event = tokio::select! {
            () = shutdown.cancelled() => return,
            event = nodes.next() => event,
        };
        let node = match event {
            Event::Listed(nodes) => nodes.into_iter().next(),
            Event::Applied(node) => Some(node),
            // The labels apply until the node is registered again.
            Event::Deleted(_) => None,
        };
        let Some(node) = node else { continue };
        note_taints(&shared, &node);
        let now = Some(node.metadata.labels.unwrap_or_default());
        labels.send_if_modified(|known| {
            let changed = *known != now;
            *known = now;
            changed
        });
    }
}
