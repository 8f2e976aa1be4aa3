//! Creates a RuntimeClass for each known handler as soon as a node has it. It never changes or deletes a class.

use std::time::Duration;

use controller_runtime::failure::is_already_exists;
use controller_runtime::{Client, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::Node;
use nodeagent::runtime::report::{HANDLERS, handler_label};

static CLASSES: ResourceType = ResourceType::cluster("node.k8s.io", "v1", "runtimeclasses", "RuntimeClass");
/// A policy of the cluster may refuse a class for good.
const RETRY_MAX: Duration = Duration::from_secs(300);

/// Runs on the leader. Returns when all classes have existed.
pub(super) async fn create(client: Client) {
    futures::future::join_all(HANDLERS.map(|(handler, _)| create_one(client.clone(), handler))).await;
}

async fn create_one(client: Client, handler: &str) {
    let label = handler_label(handler);
    until_a_node_has(client.clone(), &label).await;

    let class = json!({
        "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass",
        "metadata": {"name": handler, "labels": {"app.kubernetes.io/managed-by": "kontiki"}},
        "handler": handler, "scheduling": {"nodeSelector": {label: "true"}},
    });

    let mut pause = Duration::from_secs(1);

    loop {
        match client.create(&CLASSES, ("", "", ""), &class).await {
            Err(error) if !is_already_exists(&error) => {
                tracing::warn!(error = %controller_runtime::failure::message(&error), handler, "failed to create a RuntimeClass, retrying");
            }
            _ => return,
        }

        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(RETRY_MAX);
    }
}

async fn until_a_node_has(client: Client, label: &str) {
    let source = WatchSource::all(&ResourceType::of::<Node>()).labels(&format!("{label}=true"));
    let mut nodes = TypedWatcher::<Node>::new(client, source);

    loop {
        match nodes.next().await {
            WatcherEvent::Listed(nodes) if nodes.is_empty() => {}
            WatcherEvent::Deleted(_) => {}
            WatcherEvent::Listed(_) | WatcherEvent::Applied(_) => return,
        }
    }
}
