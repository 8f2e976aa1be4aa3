//! Deletes expired bootstrap tokens.

use std::sync::Arc;

use controller_runtime::{
    Action, Cache, Client, DeleteOptions, ObjectKey, ObjectView as _, Reconcile, WorkQueue, failure,
};

use super::secret::{BootstrapTokenSecret, NAMESPACE, TokenExpiry};
use crate::{ControllerContext, resources};

struct BootstrapTokenCleaner {
    client: Client,
    secrets: Cache<BootstrapTokenSecret>,
}

pub(super) fn start(context: &mut ControllerContext<'_>, secrets: &Cache<BootstrapTokenSecret>) {
    let queue = WorkQueue::new();
    let changed = queue.clone();

    secrets.on_change(move |change| {
        if let Some(secret) = change.new.filter(|secret| secret.metadata.namespace == NAMESPACE) {
            changed.add(secret.metadata().key());
        }
    });

    let controller = Arc::new(BootstrapTokenCleaner {
        client: context.client("token-cleaner"),
        secrets: secrets.clone(),
    });

    context.work(controller, queue, 1, vec![secrets.synced()]);
}

impl Reconcile for BootstrapTokenCleaner {
    fn name(&self) -> &'static str {
        "token-cleaner"
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, kube::Error> {
        let Some(secret) = self.secrets.get(key) else {
            return Ok(Action::AwaitChange);
        };

        match secret.expiry(controller_runtime::clock::now()) {
            TokenExpiry::Never => Ok(Action::AwaitChange),
            TokenExpiry::In(left) => Ok(Action::RequeueAfter(left)),
            TokenExpiry::Expired => {
                let options = DeleteOptions::of(&secret.metadata.uid);

                let deleted = self
                    .client
                    .delete(&resources::SECRETS, &key.namespace, &key.name, &options)
                    .await;

                match deleted {
                    Err(error) if !failure::is_overtaken(&error) && !failure::is_not_found(&error) => {
                        Err(error)
                    }
                    _ => Ok(Action::AwaitChange),
                }
            }
        }
    }
}
