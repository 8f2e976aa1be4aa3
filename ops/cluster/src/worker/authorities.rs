//! The authorities that a worker node trusts. It follows a rotation through the ConfigMap from which it got the first one, and
//! reports in its Node object when it no longer needs the old one.

use std::path::{Path, PathBuf};
use std::time::Duration;

use access::pki::{IssuedCertificate, certificates, is_endorsed, is_signed_by, subject_name, trusting};
use command::failure::{Failure, FailureContext};
use command::private_file::write_private;
use controller_runtime::{
    Client, ObjectPath, PatchKind, ResourceType, TypedWatcher, WatchSource, WatcherEvent,
};
use jiff::Timestamp;
use json_tree::json;
use k8s::k8s_openapi::api::core::v1::{ConfigMap, Node};
use tokio::sync::watch;

use super::certificates::{NodeCertificate, NodeCertificateKind};
use crate::joining;
use crate::keys::signing::{LINKS, NODE_AUTHORITY};

/// Pause before a step is repeated.
const RETRY: Duration = Duration::from_secs(3);
/// Intervals between two looks at the certificates during a rotation, before and after they were reported.
const UNREPORTED_EVERY: Duration = Duration::from_millis(250);
const REPORTED_EVERY: Duration = Duration::from_secs(30);

/// The certificates of the trusted authorities in PEM format, and their file. The first one signs.
pub(super) struct TrustedAuthorities {
    path: PathBuf,
    bundle: watch::Sender<String>,
}

impl TrustedAuthorities {
    pub(super) fn new(path: &Path, bundle: String) -> Self {
        Self {
            path: path.to_owned(),
            bundle: watch::Sender::new(bundle),
        }
    }

    pub(super) fn pem(&self) -> String {
        self.bundle.borrow().clone()
    }

    /// The TLS settings of the node as a client.
    pub(super) fn tls(&self, client: &IssuedCertificate) -> Result<rustls::ClientConfig, Failure> {
        let identity = (vec![client.certificate.clone()], client.key());
        trusting(certificates(&self.pem()), Some(identity)).step("cannot use the certificate of this node")
    }

    /// Waits until a certificate has to be renewed, also because another authority signs.
    pub(super) async fn due(&self, current: Option<&NodeCertificate>) {
        let replaced = async {
            let mut bundle = self.bundle.subscribe();
            let is_replaced = |bundle: &String| current.is_none_or(|current| !has_signed(bundle, current));

            // The leader may have signed the last request before it switched.
            if is_replaced(&self.pem()) {
                tokio::time::sleep(RETRY).await;
            }

            // The sender lives as long as `self`.
            let _ = bundle.wait_for(is_replaced).await;
        };

        tokio::select! {
            () = NodeCertificate::due(current) => {}
            () = replaced => {}
        }
    }

    /// Takes over the authorities that the cluster publishes, for as long as it is polled. `changed` applies them.
    pub(super) async fn follow(&self, client: kube::Client, changed: impl Fn()) {
        let source = WatchSource::all(&ResourceType::of::<ConfigMap>()).namespace("kube-system");
        let source = source.fields(&format!("metadata.name={}", joining::CONFIG_MAP));
        let mut maps = TypedWatcher::<ConfigMap>::new(Client::new(client), source);

        loop {
            let data = match maps.next().await {
                WatcherEvent::Listed(found) => found.into_iter().next().and_then(|map| map.data),
                WatcherEvent::Applied(map) => map.data,
                WatcherEvent::Deleted(_) => continue,
            };

            let data = data.unwrap_or_default();

            let Some(offered) = data.get(joining::AUTHORITY) else {
                continue;
            };

            let Some(links) = data.get(LINKS) else {
                continue;
            };

            if *offered == self.pem() {
                continue;
            }

            if !is_endorsed(&self.pem(), offered, links) {
                tracing::warn!("ignoring published CAs that no trusted CA has signed");
                continue;
            }

            while let Err(failure) = write_private(&self.path, offered) {
                tracing::warn!(%failure, "cannot store the CAs of the cluster, retrying");
                tokio::time::sleep(RETRY).await;
            }

            self.bundle.send_replace(offered.clone());
            changed();

            tracing::info!(
                trusted = certificates(offered).len(),
                "the CAs of the cluster have changed"
            );
        }
    }

    /// While two authorities are trusted, keeps the name of the one that has signed both certificates in the Node object.
    pub(super) async fn report(&self, client: kube::Client, dir: &Path, node: &str) {
        let client = Client::new(client);
        let mut bundle = self.bundle.subscribe();

        loop {
            let pem = bundle.borrow_and_update().clone();
            let roots = certificates(&pem);

            let is_signed = |purpose| {
                NodeCertificate::load(dir, purpose, Timestamp::now())
                    .is_some_and(|own| has_signed(&pem, &own))
            };

            let pause = if roots.len() < 2 {
                None
            } else if is_signed(NodeCertificateKind::Client) && is_signed(NodeCertificateKind::Serving) {
                let patch = json!({"metadata": {"annotations": {NODE_AUTHORITY: subject_name(&roots[0])}}});

                let patched = client
                    .patch(
                        &ResourceType::of::<Node>(),
                        ObjectPath::cluster(node),
                        PatchKind::Merge,
                        &patch,
                    )
                    .await;

                Some(if patched.is_ok() { REPORTED_EVERY } else { RETRY })
            } else {
                Some(UNREPORTED_EVERY)
            };

            tokio::select! {
                _ = bundle.changed() => {}
                () = tokio::time::sleep(pause.unwrap_or_default()), if pause.is_some() => {}
            }
        }
    }
}

/// Whether the first authority of a bundle has signed a certificate.
fn has_signed(bundle: &str, own: &NodeCertificate) -> bool {
    certificates(bundle)
        .first()
        .is_some_and(|signing| is_signed_by(&own.issued.certificate, signing))
}
