//! The node's Lease, a cheap heartbeat.
//!
//! Upstream: `k8s.io/component-helpers/apimachinery/lease`.

use std::time::Duration;

use ::controller_runtime::failure::is_not_found;
use ::controller_runtime::{Client, LeasePace, ResourceType};
use controller_runtime::ObjectPath;
use jiff::Timestamp;
use json_tree::{Value, json};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use tokio_util::sync::CancellationToken;

use crate::request;

/// Pause after a failed renewal.
const RETRY: Duration = Duration::from_secs(1);
/// Time without a renewal after which the node counts as lost; upstream's value.
const DURATION: Duration = Duration::from_secs(40);
/// Namespace of all nodes' leases.
const NAMESPACE: &str = "kube-node-lease";

/// Renews the lease until `shutdown`.
pub async fn run(
    client: Client,
    node: Node,
    pace: LeasePace,
    until_renewal: fn(Duration) -> Duration,
    shutdown: CancellationToken,
) {
    let mut last: Option<Value> = None;

    loop {
        let extension = pace.extension();
        let renewing = renew(&client, &node, DURATION + extension, last.take());
        let renewed = request::within(request::SHORT, renewing).await;

        let pause = async {
            match renewed {
                Ok(lease) => {
                    last = Some(lease);
                    pace.until_due(extension, until_renewal, || {}).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "failed to renew node lease, retrying");
                    tokio::time::sleep(RETRY).await;
                }
            }
        };

        tokio::select! {
            () = shutdown.cancelled() => return,
            () = pause => {}
        }
    }
}

/// Renews the lease, or creates it. Fields that other clients have set are kept.
async fn renew(
    client: &Client,
    node: &Node,
    duration: Duration,
    last: Option<Value>,
) -> Result<Value, kube::Error> {
    let resource = ResourceType::of::<Lease>();
    let name = node.metadata.name.as_deref().unwrap_or_default();

    let lease = match last {
        Some(lease) => Ok(lease),
        None => client.get::<Value>(&resource, NAMESPACE, name).await,
    };

    match lease {
        Ok(mut lease) => {
            lease["spec"] = spec(name, duration);
            let owners = &mut lease["metadata"]["ownerReferences"];

            if owners.is_null() {
                *owners = json!([owner(node)]);
            }

            client
                .update_whole(&resource, ObjectPath::namespaced(NAMESPACE, name), &lease)
                .await
        }
        Err(error) if is_not_found(&error) => {
            let lease = json!({
                "apiVersion": resource.api_version(),
                "kind": resource.kind,
                "metadata": { "name": name, "namespace": NAMESPACE, "ownerReferences": [owner(node)] },
                "spec": spec(name, duration),
            });

            client
                .create_whole(&resource, ObjectPath::collection_in(NAMESPACE), &lease)
                .await
        }
        Err(error) => Err(error),
    }
}

fn spec(holder: &str, duration: Duration) -> Value {
    json!({
        "holderIdentity": holder,
        "leaseDurationSeconds": duration.as_secs(),
        "renewTime": MicroTime(Timestamp::now()),
    })
}

fn owner(node: &Node) -> Value {
    json!({ "apiVersion": "v1", "kind": "Node", "name": node.metadata.name, "uid": node.metadata.uid })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_without_an_answer_is_repeated() {
        let (asked, mut requests) = tokio::sync::mpsc::unbounded_channel();

        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            asked.send(tokio::time::Instant::now()).expect("the test listens");
            std::future::pending::<Result<http::Response<kube::client::Body>, std::convert::Infallible>>()
        });

        let mut node = Node::default();
        node.metadata.name = Some("n".into());

        tokio::spawn(run(
            Client::new(kube::Client::new(service, "default")),
            node,
            LeasePace::default(),
            |every| every,
            CancellationToken::new(),
        ));

        let first = requests.recv().await.expect("a request");
        let second = tokio::time::timeout(Duration::from_secs(12), requests.recv()).await;

        assert!(
            second
                .ok()
                .flatten()
                .is_some_and(|second| second - first >= request::SHORT)
        );
    }
}
