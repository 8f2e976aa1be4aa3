//! What follows a server to its new address besides the membership: worker nodes, and the address in `cluster-info`.
//!
//! A worker node learns addresses from the endpoints of the `kubernetes` Service, for which it needs a server that it still
//! reaches. After the only server has moved there is none, so the server calls the node.

use std::net::SocketAddr;
use std::time::Duration;

use apiserver::signing::HOST_KEY;
use controller_runtime::{ObjectPath, PatchKind, ResourceType, failure};
use futures::StreamExt as _;
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Node};
use tasks::retry;

/// The number of nodes that are called at the same time.
const CALLS_MAX: usize = 16;
const CALL_MAX: Duration = Duration::from_secs(5);
/// The pause before nodes that did not answer are called again. It doubles, because a node may be off for long.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Ends when all worker nodes know the address `to`.
pub(super) async fn tell(client: kube::Client, from: SocketAddr, to: SocketAddr) {
    if to.ip().is_loopback() {
        return;
    }

    let api = controller_runtime::Client::new(client.clone());
    let mut pause = PAUSE_MIN;

    let (mut untold, ()) = retry::until_ok(
        retry::every(PAUSE_MAX),
        || futures::future::try_join(agents(&api), correct_cluster_info(&api, from, to)),
        |error| tracing::debug!(%error, "cannot announce the new address of this server, retrying"),
    )
    .await;

    while !untold.is_empty() {
        let calls = futures::stream::iter(untold).map(|name| call(client.clone(), name, to));

        untold = calls
            .buffer_unordered(CALLS_MAX)
            .filter_map(std::future::ready)
            .collect()
            .await;

        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// The names of the nodes that run `kontiki agent`.
async fn agents(api: &controller_runtime::Client) -> Result<Vec<String>, kube::Error> {
    let nodes = api
        .list::<Node>(&ResourceType::of::<Node>(), "", &[])
        .await?
        .items;

    let is_agent = |node: &Node| {
        node.metadata
            .annotations
            .as_ref()
            .is_some_and(|all| all.contains_key(HOST_KEY))
    };

    Ok(nodes
        .into_iter()
        .filter(is_agent)
        .filter_map(|node| node.metadata.name)
        .collect())
}

/// Returns the name if the node has to be called again. For a deleted node, the answer is 404.
async fn call(client: kube::Client, name: String, address: SocketAddr) -> Option<String> {
    let request = http::Request::post(format!("/api/v1/nodes/{name}/proxy/kontiki/server"));
    let request = request.body(address.to_string().into_bytes()).ok()?;

    match tokio::time::timeout(CALL_MAX, client.request_text(request)).await {
        Ok(Ok(_)) => None,
        Ok(Err(error)) if failure::is_not_found(&error) => None,
        Ok(Err(_)) | Err(_) => Some(name),
    }
}

/// Another address than `from`, such as that of a load balancer, stays.
async fn correct_cluster_info(
    api: &controller_runtime::Client,
    from: SocketAddr,
    to: SocketAddr,
) -> Result<(), kube::Error> {
    let resource = ResourceType::of::<ConfigMap>();
    let namespace = "kube-public";
    let name = "cluster-info";

    let info: Value = match api.get(&resource, namespace, name).await {
        Err(error) if failure::is_not_found(&error) => return Ok(()),
        found => found?,
    };

    let before = info["data"]["kubeconfig"].as_str().unwrap_or_default();
    let text = before.replace(&format!("https://{from}\n"), &format!("https://{to}\n"));

    if text == before {
        return Ok(());
    }

    let patch = json!({"metadata": {"resourceVersion": info["metadata"]["resourceVersion"]}, "data": {"kubeconfig": text}});

    api.patch(
        &resource,
        ObjectPath::namespaced(namespace, name),
        PatchKind::Merge,
        &patch,
    )
    .await
    .map(drop)
}
