//! The certificate of the authority in the objects from which joining nodes read it. They are created once, and the
//! certificate changes if it was not valid yet or its key was given up.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, ObjectPath, PatchKind, ResourceType, failure};
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::ConfigMap;
use tasks::retry::{self, Retryable as _};

use crate::joining::{AUTHORITY, CONFIG_MAP};
use crate::keys::signing::LINKS;

const RETRY: Duration = Duration::from_secs(5);

/// Ends when the objects have the certificate `pem`.
pub(super) async fn publish(client: Client, pem: String) {
    // An object that does not exist needs no certificate.
    let _ = (|| correct(&client, &pem))
        .retry(retry::every(RETRY))
        .when(|error| !failure::is_not_found(error))
        .notify(|error, _| tracing::debug!(%error, "cannot publish the CA certificate, retrying"))
        .await;
}

async fn correct(client: &Client, pem: &str) -> Result<(), kube::Error> {
    let maps = ResourceType::of::<ConfigMap>();
    let nodes: Value = client.get(&maps, "kube-system", CONFIG_MAP).await?;
    let before = nodes["data"][AUTHORITY].as_str().unwrap_or(pem);

    // From the first rotation on, the leader publishes the authorities.
    if nodes["data"][LINKS].is_string() || before.contains(pem) {
        return Ok(());
    }

    match client.get::<Value>(&maps, "kube-public", "cluster-info").await {
        Ok(info) => {
            let replaced = |text: &str| text.replace(&STANDARD.encode(before), &STANDARD.encode(pem));
            let kubeconfig = info["data"]["kubeconfig"].as_str().map(replaced);
            let patch = json!({"metadata": version(&info), "data": {"kubeconfig": kubeconfig}});

            client
                .patch(
                    &maps,
                    ObjectPath::namespaced("kube-public", "cluster-info"),
                    PatchKind::Merge,
                    &patch,
                )
                .await?;
        }
        Err(error) if failure::is_not_found(&error) => {}
        Err(error) => return Err(error),
    }

    let patch = json!({"metadata": version(&nodes), "data": {AUTHORITY: pem}});

    client
        .patch(
            &maps,
            ObjectPath::namespaced("kube-system", CONFIG_MAP),
            PatchKind::Merge,
            &patch,
        )
        .await
        .map(drop)
}

fn version(object: &Value) -> Value {
    json!({"resourceVersion": object["metadata"]["resourceVersion"]})
}
