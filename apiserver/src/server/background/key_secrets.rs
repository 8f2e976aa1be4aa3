//! Labels the Secrets with the keys of the cluster that have not passed the admission of this version: those of an upgraded,
//! imported or restored cluster.

use crate::handlers::admission::key_secrets;
use crate::resources::status::{ApiError, ApiResult};
use crate::server::background::objects::{RETRY_MS, replace};
use crate::state::ApiServerState;
use mvcc::{Key, WriteOperation};
use std::time::Duration;

pub(super) async fn label_all(server: &ApiServerState) {
    let unlabelled: Vec<Key> = server
        .store
        .view()
        .list("secrets", Some(key_secrets::NAMESPACE), None)
        .map(|entry| &entry.object)
        .filter(|secret| key_secrets::has_key(&secret.key.name) && secret.label(key_secrets::LABEL).is_none())
        .map(|secret| secret.key.clone())
        .collect();

    for key in unlabelled {
        while let Err(error) = label(server, &key).await {
            let is_temporary = matches!(error, ApiError::Unavailable(_));

            if !is_temporary || server.stopping.is_cancelled() {
                tracing::warn!(name = %key.name, %error, "cannot exclude a Secret from the backups of Velero");
                break;
            }

            tokio::time::sleep(Duration::from_millis(RETRY_MS)).await;
        }
    }
}

async fn label(server: &ApiServerState, key: &Key) -> ApiResult<()> {
    let catalog = server.catalog();

    let Some(kind) = catalog.find("", "v1", "secrets") else {
        return Ok(());
    };

    let Some(entry) = server.store.view().get(key) else {
        return Ok(());
    };

    // Another server may have been faster.
    if entry.object.label(key_secrets::LABEL).is_some() {
        return Ok(());
    }

    let mut secret = server.codec.tree(kind, &entry, entry.revision)?;
    key_secrets::label(&mut secret);

    let labelled = server.codec.object(kind, key.clone(), &secret)?;
    replace(server, &entry, WriteOperation::Put(labelled)).await
}
