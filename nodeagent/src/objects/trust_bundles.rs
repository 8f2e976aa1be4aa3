//! The ClusterTrustBundles that pods mount. They are watched from the first such pod on, because most clusters do not serve them.
//!
//! Upstream: `pkg/kubelet/clustertrustbundle`.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use ::controller_runtime::{
    Cache, Client, LabelSelector, ObjectKey, ObjectMetadata, ObjectView, ResourceType, WatchSource,
};
use api_objects::pem;
use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;
use serde::Deserialize;
use tokio_util::sync::CancellationToken;

use crate::request::SHORT;

static BUNDLES: ResourceType = ResourceType::cluster(
    "certificates.k8s.io",
    "v1beta1",
    "clustertrustbundles",
    "ClusterTrustBundle",
);

#[derive(Debug, thiserror::Error)]
pub enum TrustBundleError {
    #[error(
        "cannot list the ClusterTrustBundles; they need the API server and the feature gate ClusterTrustBundle"
    )]
    Unlisted,
    #[error("clustertrustbundle {0:?} not found")]
    NotFound(String),
    #[error("combination of signerName and labelSelector matched zero ClusterTrustBundles")]
    NoMatch,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ClusterTrustBundle {
    metadata: ObjectMetadata,
    spec: ClusterTrustBundleSpec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ClusterTrustBundleSpec {
    signer_name: String,
    trust_bundle: String,
}

impl ObjectView for ClusterTrustBundle {
    fn metadata(&self) -> &ObjectMetadata {
        &self.metadata
    }

    fn groups(&self) -> Vec<String> {
        vec![self.spec.signer_name.clone()]
    }
}

#[derive(Clone)]
pub struct TrustBundleCache {
    client: Client,
    shutdown: CancellationToken,
    cache: Arc<OnceLock<Cache<ClusterTrustBundle>>>,
}

impl TrustBundleCache {
    pub(super) fn new(client: Client, shutdown: CancellationToken) -> Self {
        Self {
            client,
            shutdown,
            cache: Arc::default(),
        }
    }

    /// The content of the file.
    pub async fn anchors(&self, source: &ClusterTrustBundleProjection) -> Result<String, TrustBundleError> {
        let cache = self.cache.get_or_init(|| {
            let cache = Cache::new();

            tasks::spawn(cache.follow(
                self.client.clone(),
                WatchSource::all(&BUNDLES),
                self.shutdown.clone(),
            ));

            cache
        });

        // Also for an optional source: an empty file would replace the certificates that a running pod has.
        tokio::time::timeout(SHORT, cache.synced())
            .await
            .map_err(|_| TrustBundleError::Unlisted)?;

        selected(cache, source)
    }
}

/// Each certificate once, without the comments between them. Without a selector, a signer has no bundles.
fn selected(
    cache: &Cache<ClusterTrustBundle>,
    source: &ClusterTrustBundleProjection,
) -> Result<String, TrustBundleError> {
    let selector = source
        .label_selector
        .as_ref()
        .and_then(|selector| json_tree::to_value(selector).ok());

    let selector = selector.and_then(|selector| json_tree::from_value::<LabelSelector>(selector).ok());

    let bundles = match (&source.name, &source.signer_name, selector) {
        (Some(name), ..) => cache
            .get(&ObjectKey::new("", name))
            .into_iter()
            .collect::<Vec<_>>(),
        (None, Some(signer), Some(selector)) => cache
            .group(signer)
            .into_iter()
            .filter(|bundle| selector.matches(&bundle.metadata.labels))
            .collect(),
        _ => Vec::new(),
    };

    if bundles.is_empty() && source.optional != Some(true) {
        return Err(source
            .name
            .clone()
            .map_or(TrustBundleError::NoMatch, TrustBundleError::NotFound));
    }

    let blocks = bundles
        .iter()
        .flat_map(|bundle| pem::blocks(bundle.spec.trust_bundle.as_bytes()));

    Ok(blocks
        .map(|block| block.to_string())
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect())
}

#[test]
fn a_source_gets_each_selected_certificate_once() {
    use json_tree::json;

    let text = |contents: &[&str]| {
        let blocks = contents
            .iter()
            .map(|one| format!("-----BEGIN CERTIFICATE-----\n{one}\n-----END CERTIFICATE-----\n"));

        blocks.into_iter().collect::<Vec<_>>().concat()
    };

    let cache = Cache::<ClusterTrustBundle>::new();

    for (name, signer, contents) in [
        ("a", "s", ["BBBB", "AAAA"]),
        ("b", "s", ["BBBB", "CCCC"]),
        ("c", "t", ["DDDD", "EEEE"]),
    ] {
        let spec = json!({ "signerName": signer, "trustBundle": format!("a comment\n{}", text(&contents)) });
        let bundle = json!({ "metadata": { "name": name, "labels": { "is": name } }, "spec": spec });
        cache.insert(json_tree::from_value(bundle).unwrap());
    }

    for (source, expected) in [
        (json!({ "name": "c" }), Some(&["DDDD", "EEEE"][..])),
        (
            json!({ "signerName": "s", "labelSelector": {} }),
            Some(&["AAAA", "BBBB", "CCCC"]),
        ),
        (
            json!({ "signerName": "s", "labelSelector": { "matchLabels": { "is": "b" } } }),
            Some(&["BBBB", "CCCC"]),
        ),
        (json!({ "signerName": "s" }), None),
        (json!({ "name": "d" }), None),
        (json!({ "name": "d", "optional": true }), Some(&[])),
    ] {
        let found = selected(&cache, &json_tree::from_value(source.clone()).unwrap());
        assert_eq!(found.ok(), expected.map(text), "{source}");
    }
}
