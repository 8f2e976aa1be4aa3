//! Publishes the CAs of the API server as a ClusterTrustBundle. Its name has a hash of its content, so a new CA gets a new
//! bundle before the old one is deleted.
//!
//! Upstream: `pkg/controller/certificates/clustertrustbundlepublisher`.

use std::sync::Arc;

use api_objects::tree::str_at;
use controller_runtime::{Action, Cache, Client, DeleteOptions, ObjectKey, ObjectPath, Reconcile, WorkQueue};
use json_tree::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::ControllerContext;
use crate::gated::GatedResources;
use crate::resources::TRUST_BUNDLES;
use crate::views::tree::{IndexedTree, TreeIndexer};

const SIGNER: &str = "kubernetes.io/kube-apiserver-serving";

struct BySigner;

impl TreeIndexer for BySigner {
    fn groups(bundle: &Value) -> Vec<String> {
        vec![str_at(bundle, "spec.signerName").to_owned()]
    }
}

struct TrustBundlePublisher {
    client: Client,
    bundles: Cache<IndexedTree<BySigner>>,
    pem: String,
}

pub(crate) fn start(context: &mut ControllerContext<'_>, gated: &GatedResources, pem: String) {
    let hash = Sha256::digest(&pem)
        .iter()
        .take(12)
        .map(|byte| format!("{byte:02x}"))
        .collect::<Vec<_>>()
        .concat();

    let queue = WorkQueue::new();
    let bundles = Cache::new();
    let changed = queue.clone();
    let key = ObjectKey::new("", format!("{}:{hash}", SIGNER.replace('/', ":")));
    let check = move || changed.add(key.clone());
    let first = check.clone();
    let listed = context.cancel.clone().run_until_cancelled_owned(bundles.synced());
    bundles.on_change(move |_| check());

    // Without the gate, a key in the queue would look like work that is stuck.
    context.spawn(Box::pin(async move {
        listed.await;
        first();
    }));

    gated.follow(context, &bundles, &TRUST_BUNDLES);
    let client = context.client("kube-apiserver-serving-clustertrustbundle-publisher");

    context.work(
        Arc::new(TrustBundlePublisher { client, bundles, pem }),
        queue,
        1,
        Vec::new(),
    );
}

impl Reconcile for TrustBundlePublisher {
    fn name(&self) -> &'static str {
        "kube-apiserver-serving-clustertrustbundle-publisher"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        self.bundles.synced().await;
        let spec = json!({ "signerName": SIGNER, "trustBundle": self.pem });

        match self.bundles.get(key) {
            Some(known) if known.tree["spec"] == spec => {}
            Some(known) => {
                let object = json!({ "metadata": known.tree["metadata"], "spec": spec });

                self.client
                    .update(&TRUST_BUNDLES, ObjectPath::cluster(&key.name), &object)
                    .await?;
            }
            None => {
                let object = json!({ "metadata": { "name": key.name }, "spec": spec });
                self.client
                    .create(&TRUST_BUNDLES, ObjectPath::COLLECTION, &object)
                    .await?;
            }
        }

        for other in self.bundles.group(SIGNER) {
            let other = &other.metadata;

            if other.name != key.name && !other.deleting() {
                self.client
                    .delete(&TRUST_BUNDLES, "", &other.name, &DeleteOptions::of(&other.uid))
                    .await?;
            }
        }

        Ok(Action::AwaitChange)
    }
}
