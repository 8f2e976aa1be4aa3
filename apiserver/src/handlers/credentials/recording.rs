//! Notes the grants that the users of certificates make, and writes the noted records. No request waits for these writes.

use super::{is_enabled, unchanged, write};
use crate::credentials::{self, CredentialRecord, GrantRecord};
use crate::resources::status::ApiResult;
use crate::state::ApiServerState;
use crate::state::context::RequestContext;
use api_objects::credentials::CREDENTIALS;
use jiff::Timestamp;
use mvcc::{Entry, Key, StoredObject, View, WriteOperation};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Number of records in one transaction.
pub(crate) const BATCH_MAX: usize = 256;

const BINDINGS: [&str; 2] = [
    "clusterrolebindings.rbac.authorization.k8s.io",
    "rolebindings.rbac.authorization.k8s.io",
];

/// Notes the bindings and the Secrets with tokens that a request has written.
pub(crate) fn note_writes(context: &RequestContext, written: &[Arc<Entry>]) {
    if context.sender.credential.is_none() {
        return;
    }

    for object in written.iter().map(|entry| &entry.object) {
        let resource = &*object.key.resource;

        let is_token = resource == "secrets"
            && object
                .attribute("type")
                .is_some_and(|kind| &**kind == "kubernetes.io/service-account-token");

        // A deletion has an entry too.
        if (is_token || BINDINGS.contains(&resource))
            && context.server.store.view().entry(&object.key).is_some()
        {
            note_grant(context, object, None);
        }
    }
}

/// Notes that the sender of a request has given access through an object, if it has shown the certificate of a person.
pub(crate) fn note_grant(context: &RequestContext, object: &StoredObject, expires: Option<Timestamp>) {
    let credential = context.sender.credential.as_ref();

    if let Some(certificate) = credential.and_then(|credential| credential.certificate.as_ref())
        && !certificate.user.starts_with("system:")
    {
        context
            .server
            .revocations
            .note(CredentialRecord::Grant(GrantRecord {
                author: certificate.user.clone(),
                resource: object.key.resource.to_string(),
                namespace: object.key.namespace.to_string(),
                name: object.key.name.to_string(),
                uid: object.uid.to_string(),
                expires,
            }));
    }
}

/// Writes what this server has noted. A server for tests keeps it in memory, so that only its clients change its store.
pub(crate) async fn flush(server: &ApiServerState) -> ApiResult<()> {
    if server.store.identity().is_none() || !is_enabled(server) {
        return Ok(());
    }

    for batch in server.revocations.unwritten().chunks(BATCH_MAX) {
        let view = server.store.view();
        let mut preconditions = Vec::new();
        let mut operations = Vec::new();

        for noted in batch {
            let record = merged_with_stored(&view, noted.clone());
            let object = record.to_object();

            if view.entry(&object.key).and_then(|entry| credentials::read(entry)) != Some(record) {
                preconditions.push(unchanged(&view, object.key.clone()));
                operations.push(WriteOperation::Put(object));
            }
        }

        if !operations.is_empty() {
            write(server, preconditions, operations).await?;
        }

        for noted in batch {
            server.revocations.forget(noted);
        }
    }

    Ok(())
}

/// The stored records together with those that this server has only noted.
pub(crate) fn all(server: &ApiServerState, view: &View) -> Vec<CredentialRecord> {
    let mut records: BTreeMap<String, CredentialRecord> = view
        .list(CREDENTIALS, None, None)
        .filter_map(|entry| Some((entry.object.key.name.to_string(), credentials::read(entry)?)))
        .collect();

    for noted in server.revocations.unwritten() {
        records.insert(noted.name(), merged_with_stored(view, noted));
    }

    records.into_values().collect()
}

fn merged_with_stored(view: &View, noted: CredentialRecord) -> CredentialRecord {
    let stored = view.entry(&Key::new(CREDENTIALS, "", noted.name()));

    match stored.and_then(|entry| credentials::read(entry)) {
        Some(stored) => noted.merged_with(stored),
        None => noted,
    }
}
