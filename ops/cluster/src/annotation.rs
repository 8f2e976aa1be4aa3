//! Annotations that a worker node keeps in its Node object.

use std::time::Duration;

use controller_runtime::failure::is_not_found;
use controller_runtime::{ObjectPath, PatchKind, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::Node;
use tasks::retry::{self, Retryable as _};

/// Pause between two writes. Two hosts that have one name would otherwise write without end.
const PAUSE: Duration = Duration::from_secs(5);

/// Keeps an annotation for as long as it is polled, also after the Node was deleted and registered again.
pub async fn keep(client: kube::Client, name: &str, key: &str, value: &str) {
    let client = controller_runtime::Client::new(client);
    let source = WatchSource::all(&ResourceType::of::<Node>()).fields(&format!("metadata.name={name}"));
    let mut nodes = TypedWatcher::<Node>::new(client.clone(), source);
    let differs = |node: &Node| value_of(node, key) != Some(value);

    loop {
        let is_due = match nodes.next().await {
            WatcherEvent::Listed(nodes) => nodes.iter().any(differs),
            WatcherEvent::Applied(node) => differs(&node),
            WatcherEvent::Deleted(_) => false,
        };

        if is_due {
            write(&client, name, key, Some(value)).await;
            tokio::time::sleep(PAUSE).await;
        }
    }
}

/// Removes an annotation. It writes nothing if the Node has none.
pub async fn remove(client: kube::Client, name: &str, key: &str) {
    let client = controller_runtime::Client::new(client);
    let resource = ResourceType::of::<Node>();

    let node = (|| client.get::<Node>(&resource, "", name))
        .retry(retry::every(PAUSE))
        .when(|error| !is_not_found(error))
        .await;

    if node.is_ok_and(|node| value_of(&node, key).is_some()) {
        write(&client, name, key, None).await;
    }
}

fn value_of<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    Some(node.metadata.annotations.as_ref()?.get(key)?)
}

async fn write(client: &controller_runtime::Client, name: &str, key: &str, value: Option<&str>) {
    let resource = ResourceType::of::<Node>();
    let patch = json!({"metadata": {"annotations": {key: value}}});

    // A Node that does not exist needs no annotation.
    let _ = (|| client.patch(&resource, ObjectPath::cluster(name), PatchKind::Merge, &patch))
        .retry(retry::every(PAUSE))
        .when(|error| !is_not_found(error))
        .notify(|error, _| {
            tracing::warn!(annotation = key, %error, "cannot write an annotation of this node, retrying");
        })
        .await;
}
