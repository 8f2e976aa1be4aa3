//! Creates the nodes of `--nodes` at the start of a server. A node that a test deletes later stays deleted.

use std::collections::BTreeSet;
use std::time::Duration;

use api_objects::simulated::{GENERATED, LABEL};
use api_objects::tree::{list_at, str_at};
use controller_runtime::{Cache, Client, DeleteOptions, ObjectKey, ObjectPath, WatchSource};
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio_util::sync::CancellationToken;

use super::node::plan;
use super::views::{Node, is_simulated};
use super::{WORKERS, leases, volumes};
use crate::resources;
use crate::views::MetadataOnly;

/// The size of the largest supported cluster.
pub const NODES_MAX: u32 = 5000;
/// Pause between two looks at the nodes that are not ready yet.
const LOOK: Duration = Duration::from_millis(5);
/// The taints that the lifecycle controller removes from a ready node.
const TAINTS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

/// Creates and deletes generated nodes until there are `count` of them, and waits until pods can be scheduled to all simulated
/// nodes. Without a count, the nodes stay as they are. The simulator and the controllers must be running.
///
/// # Errors
/// The server has refused a write.
pub fn populate(
    client: kube::Client,
    count: Option<u32>,
    cluster_cidrs: Vec<String>,
) -> BoxFuture<'static, Result<(), kube::Error>> {
    Box::pin(async move {
        let client = Client::new(client);
        volumes::create_class(&client).await?;

        if let Some(count) = count {
            resize(&client, count, &cluster_cidrs).await?;
        }

        let nodes = Cache::<Node>::new();
        let leases = Cache::<MetadataOnly>::new();
        let of_nodes = WatchSource::metadata(&resources::LEASES).namespace(leases::NAMESPACE);

        tokio::select! {
            () = nodes.follow(client.clone(), WatchSource::all(&resources::NODES), CancellationToken::new()) => {}
            () = leases.follow(client.clone(), of_nodes, CancellationToken::new()) => {}
            () = until_ready(&nodes, &leases) => {}
        }

        Ok(())
    })
}

async fn resize(client: &Client, count: u32, cluster_cidrs: &[String]) -> Result<(), kube::Error> {
    let cluster: Vec<_> = cluster_cidrs
        .iter()
        .filter_map(|range| values::cidr::parse(range).ok())
        .collect();

    let present = client.list_metadata(&resources::NODES, "").await?.items;
    let wanted: BTreeSet<String> = (0..count).map(plan::name).collect();

    for node in present.iter().map(|node| &node.metadata) {
        if node.labels.get(LABEL).is_some_and(|value| value == GENERATED) && !wanted.contains(&node.name) {
            client
                .delete(&resources::NODES, "", &node.name, &DeleteOptions::of(&node.uid))
                .await?;
        }
    }

    let names: BTreeSet<String> = present.into_iter().map(|node| node.metadata.name).collect();

    let missing: Vec<u32> = (0..count)
        .filter(|number| !names.contains(&plan::name(*number)))
        .collect();

    let create = |number| {
        let node = plan::generated(number, &cluster, controller_runtime::clock::now());
        client.create(&resources::NODES, ObjectPath::COLLECTION, &node)
    };

    let created = futures::stream::iter(missing)
        .map(create)
        .buffer_unordered(WORKERS);

    created.try_for_each(|_| std::future::ready(Ok(()))).await
}

async fn until_ready(nodes: &Cache<Node>, leases: &Cache<MetadataOnly>) {
    nodes.synced().await;
    let keys: Vec<ObjectKey> = nodes.all().iter().map(|node| node.metadata.key()).collect();

    for key in keys {
        let lease = ObjectKey::new(leases::NAMESPACE, key.name.as_str());

        let is_awaited =
            |node: &Node| is_simulated(node) && (leases.get(&lease).is_none() || is_starting(node));

        while nodes.get(&key).is_some_and(|node| is_awaited(&node)) {
            tokio::time::sleep(LOOK).await;
        }
    }
}

/// A node that a test has made unready stays so, and is not waited for.
fn is_starting(node: &Node) -> bool {
    let mut conditions = list_at(&node.tree, "status.conditions").iter();
    let is_ready = conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");

    let is_tainted = list_at(&node.tree, "spec.taints")
        .iter()
        .any(|taint| TAINTS.contains(&str_at(taint, "key")));

    (is_ready && is_tainted) || plan::status(&node.tree, controller_runtime::clock::now()).is_some()
}
