//! Signs the kubeconfig in `kube-public/cluster-info` with every token that allows it. A client with a token
//! can then read the ConfigMap anonymously and verify that it comes from the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use controller_runtime::{Action, Cache, Client, ObjectKey, ObjectPath, Reconcile, WorkQueue, failure};
use jiff::Timestamp;
use json_tree::json;

use super::secret::{BootstrapTokenSecret, NAMESPACE};
use crate::views::{ConfigMap, WithTree};
use crate::{ControllerContext, resources};

const PUBLIC: &str = "kube-public";
const NAME: &str = "cluster-info";
const CONTENT: &str = "kubeconfig";
const SIGNATURE_PREFIX: &str = "jws-kubeconfig-";

struct BootstrapSigner {
    client: Client,
    secrets: Cache<BootstrapTokenSecret>,
    maps: Cache<WithTree<ConfigMap>>,
}

pub(super) fn start(
    context: &mut ControllerContext<'_>,
    secrets: &Cache<BootstrapTokenSecret>,
    maps: &Cache<WithTree<ConfigMap>>,
) {
    let queue = WorkQueue::new();
    let map_key = || ObjectKey::new(PUBLIC, NAME);
    let by_map = queue.clone();
    let by_secret = queue.clone();

    maps.on_change(move |change| {
        if change.new.is_some_and(|map| map.metadata.key() == map_key()) {
            by_map.add(map_key());
        }
    });

    secrets.on_change(move |_| by_secret.add(map_key()));

    let controller = Arc::new(BootstrapSigner {
        client: context.client("bootstrap-signer"),
        secrets: secrets.clone(),
        maps: maps.clone(),
    });

    context.work(controller, queue, 1, vec![secrets.synced(), maps.synced()]);
}

impl Reconcile for BootstrapSigner {
    fn name(&self) -> &'static str {
        "bootstrap-signer"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(map) = self.maps.get(key) else {
            return Ok(Action::AwaitChange);
        };

        let secrets = self.secrets.in_namespace(NAMESPACE);

        let Some(data) = plan(&map.data, &secrets, controller_runtime::clock::now()) else {
            return Ok(Action::AwaitChange);
        };

        let mut tree = map.tree.clone();
        tree["data"] = json!(data);

        match self
            .client
            .update(
                &resources::CONFIG_MAPS,
                ObjectPath::namespaced(PUBLIC, NAME),
                &tree,
            )
            .await
        {
            Err(error) if !failure::is_overtaken(&error) => Err(error),
            _ => Ok(Action::AwaitChange),
        }
    }
}

/// The data with the right signatures. `None` if it has them or contains no kubeconfig.
fn plan(
    data: &BTreeMap<String, String>,
    secrets: &[Arc<BootstrapTokenSecret>],
    now: Timestamp,
) -> Option<BTreeMap<String, String>> {
    let content = data.get(CONTENT)?;

    let mut wanted: BTreeMap<String, String> = data
        .iter()
        .filter(|(key, _)| !key.starts_with(SIGNATURE_PREFIX))
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect();

    for (id, secret) in secrets.iter().filter_map(|secret| secret.signing(now)) {
        wanted.insert(
            format!("{SIGNATURE_PREFIX}{id}"),
            signature(content, &id, &secret),
        );
    }

    (wanted != *data).then_some(wanted)
}

/// A JWS with a detached payload (RFC 7515, appendix F).
fn signature(content: &str, id: &str, secret: &str) -> String {
    let header = URL_SAFE_NO_PAD.encode(format!("{{\"alg\":\"HS256\",\"kid\":{}}}", json!(id)));
    let input = format!("{header}.{}", URL_SAFE_NO_PAD.encode(content));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());

    format!(
        "{header}..{}",
        URL_SAFE_NO_PAD.encode(hmac::sign(&key, input.as_bytes()))
    )
}

#[cfg(test)]
mod tests {
    use super::super::secret::tests::{now, secret};
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
            .collect()
    }

    /// The expected value comes from another implementation of RFC 7515.
    #[test]
    fn a_signature_has_a_detached_payload() {
        assert_eq!(
            signature("apiVersion: v1\nkind: Config\n", "abcdef", "0123456789abcdef"),
            "eyJhbGciOiJIUzI1NiIsImtpZCI6ImFiY2RlZiJ9..vH_kT4yiol-nrAWgjfCYqvum5wsKETXe0S7OOp1VgnE",
        );
    }

    #[test]
    fn each_token_has_one_signature() {
        let token = "token-secret=0123456789abcdef usage-bootstrap-signing=true";
        let good = Arc::new(secret(&format!("bootstrap-token-abcdef token-id=abcdef {token}")));
        let unsigned = map(&[("kubeconfig", "x"), ("other", "y")]);
        let signed = plan(&unsigned, std::slice::from_ref(&good), now()).expect("a signature is missing");

        assert_eq!(
            signed.keys().collect::<Vec<_>>(),
            ["jws-kubeconfig-abcdef", "kubeconfig", "other"]
        );

        assert_eq!(plan(&signed, std::slice::from_ref(&good), now()), None);

        assert_eq!(
            plan(&signed, &[], now()),
            Some(unsigned.clone()),
            "the token was deleted"
        );

        assert_eq!(plan(&unsigned, &[], now()), None);

        assert_eq!(
            plan(&map(&[("other", "y")]), std::slice::from_ref(&good), now()),
            None,
            "nothing to sign"
        );

        let mut changed = signed.clone();
        changed.insert("kubeconfig".to_owned(), "z".to_owned());
        let again = plan(&changed, &[good], now()).expect("another content");
        assert_ne!(again["jws-kubeconfig-abcdef"], signed["jws-kubeconfig-abcdef"]);
    }
}
