//! Writes the trusted authorities into the objects that servers create only once. Controllers write them into the namespaces
//! and into the Secrets of service accounts.

use access::pki::SigningLineages;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, ObjectPath, PatchKind, ResourceType, failure};
use json_tree::{Value, json};
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Secret};

/// The entry of the ConfigMap for worker nodes in which each authority signs its successor.
pub const LINKS: &str = "links.crt";
/// The Secret in kube-system with the authority of the front proxy.
pub(super) const FRONT_PROXY: &str = "front-proxy-ca";
const AUTHORITY_DATA: &str = "certificate-authority-data: ";

pub(super) async fn all(client: &Client, succession: &SigningLineages) -> Result<(), kube::Error> {
    let SigningLineages {
        cluster, front_proxy, ..
    } = succession;

    let maps = ResourceType::of::<ConfigMap>();
    let secrets = ResourceType::of::<Secret>();
    let bundle = cluster.bundle();
    let nodes = |_: &Value| json!({"ca.crt": bundle, LINKS: cluster.links()});

    let aggregated =
        |_: &Value| json!({"client-ca-file": bundle, "requestheader-client-ca-file": front_proxy.bundle()});

    let proxy = |_: &Value| {
        let signing = &front_proxy.signing;
        json!({"tls.crt": STANDARD.encode(&signing.certificate), "tls.key": STANDARD.encode(&signing.key)})
    };

    let public = |data: &Value| json!({"kubeconfig": data["kubeconfig"].as_str().map(|text| with_authority(text, &bundle))});

    let results = [
        set(
            client,
            (&maps, "kube-system", "extension-apiserver-authentication"),
            aggregated,
        )
        .await,
        set(client, (&secrets, "kube-system", FRONT_PROXY), proxy).await,
        set(client, (&maps, "kube-public", "cluster-info"), public).await,
        set(client, (&maps, "kube-system", "kontiki-cluster"), nodes).await,
    ];

    results.into_iter().collect()
}

/// Sets the entries that `wanted` computes from the present data, if the object exists.
async fn set(
    client: &Client,
    (resource, namespace, name): (&ResourceType, &str, &str),
    wanted: impl FnOnce(&Value) -> Value,
) -> Result<(), kube::Error> {
    let object: Value = match client.get(resource, namespace, name).await {
        Err(error) if failure::is_not_found(&error) => return Ok(()),
        found => found?,
    };

    let wanted = wanted(&object["data"]);

    if wanted
        .as_object()
        .into_iter()
        .flatten()
        .all(|(key, value)| object["data"][key] == *value)
    {
        return Ok(());
    }

    client
        .patch(
            resource,
            ObjectPath::namespaced(namespace, name),
            PatchKind::Merge,
            &json!({"data": wanted}),
        )
        .await
        .map(drop)
}

/// A kubeconfig with other authorities. Its other lines stay as an administrator may have changed them.
fn with_authority(kubeconfig: &str, bundle: &str) -> String {
    let line = |line: &str| match line.split_once(AUTHORITY_DATA) {
        Some((indent, _)) => format!("{indent}{AUTHORITY_DATA}{}\n", STANDARD.encode(bundle)),
        None => format!("{line}\n"),
    };

    kubeconfig.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_info_is_that_of_a_new_cluster_with_these_authorities() {
        let created = |bundle| {
            let objects = access::bootstrap::installed("https://10.0.0.1:6443", bundle);
            objects[0]["data"]["kubeconfig"].as_str().unwrap().to_owned()
        };

        assert_eq!(
            with_authority(&created("old"), "new and old"),
            created("new and old")
        );
    }
}
