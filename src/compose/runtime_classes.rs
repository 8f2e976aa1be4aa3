//! Creates a RuntimeClass for each known handler, and for each handler of a drop-in, as soon as a node has it. It never changes
//! or deletes a class.

use std::collections::BTreeSet;
use std::time::Duration;

use controller_runtime::failure::is_already_exists;
use controller_runtime::{Client, ObjectPath, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::Node;
use nodeagent::runtime::report::{
    DROP_INS_LABEL, HANDLER_LABEL_PREFIX, HANDLERS, handler_label, is_handler_name,
};
use tasks::retry::{self, Retryable as _};
use tokio::task::JoinSet;

static CLASSES: ResourceType = ResourceType::cluster("node.k8s.io", "v1", "runtimeclasses", "RuntimeClass");
/// A policy of the cluster may refuse a class for good.
const RETRY_MAX: Duration = Duration::from_secs(300);
/// Number of classes for the handlers of drop-ins. A node chooses its labels, and Kata alone has about 15 handlers.
const DROP_IN_CLASSES_MAX: usize = 64;

/// Runs on the leader.
pub(super) async fn create(client: Client) {
    let known = HANDLERS.map(|(handler, _)| create_known(client.clone(), handler));
    tokio::join!(futures::future::join_all(known), create_for_drop_ins(client));
}

async fn create_known(client: Client, handler: &str) {
    let mut nodes = nodes_with(client.clone(), &handler_label(handler));
    while next_nodes(&mut nodes).await.is_empty() {}
    drop(nodes);

    create_class(client, handler.to_owned()).await;
}

async fn create_for_drop_ins(client: Client) {
    let mut nodes = nodes_with(client.clone(), DROP_INS_LABEL);
    let mut seen = BTreeSet::new();
    let mut creations = JoinSet::new();

    while seen.len() < DROP_IN_CLASSES_MAX {
        let changed = next_nodes(&mut nodes).await;

        let handlers = changed
            .iter()
            .flat_map(|node| node.metadata.labels.iter().flatten())
            .filter_map(|(label, _)| label.strip_prefix(HANDLER_LABEL_PREFIX))
            .filter(|handler| is_handler_name(handler));

        for handler in handlers {
            if seen.len() < DROP_IN_CLASSES_MAX && seen.insert(handler.to_owned()) {
                creations.spawn(create_class(client.clone(), handler.to_owned()));
            }
        }
    }

    tracing::warn!(
        limit = DROP_IN_CLASSES_MAX,
        "further handlers of drop-ins get no RuntimeClass"
    );

    creations.join_all().await;
}

async fn create_class(client: Client, handler: String) {
    let label = handler_label(&handler);
    let handler = handler.as_str();

    let class = json!({
        "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass",
        "metadata": {"name": handler, "labels": {"app.kubernetes.io/managed-by": "kontiki"}},
        "handler": handler, "scheduling": {"nodeSelector": {label: "true"}},
    });

    // A class that exists stays as it is.
    let _ = (|| client.create(&CLASSES, ObjectPath::COLLECTION, &class))
        .retry(retry::doubling(Duration::from_secs(1), RETRY_MAX))
        .when(|error| !is_already_exists(error))
        .notify(|error, _| {
            let error = controller_runtime::failure::message(error);
            tracing::warn!(%error, handler, "failed to create a RuntimeClass, retrying");
        })
        .await;
}

fn nodes_with(client: Client, label: &str) -> TypedWatcher<Node> {
    let source = WatchSource::all(&ResourceType::of::<Node>()).labels(&format!("{label}=true"));
    TypedWatcher::new(client, source)
}

/// The nodes that the next event adds or changes.
async fn next_nodes(nodes: &mut TypedWatcher<Node>) -> Vec<Node> {
    match nodes.next().await {
        WatcherEvent::Listed(nodes) => nodes,
        WatcherEvent::Applied(node) => vec![node],
        WatcherEvent::Deleted(_) => Vec::new(),
    }
}
