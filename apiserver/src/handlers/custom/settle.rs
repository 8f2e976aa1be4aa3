//! Writes the status of definitions.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/controller/status`,
//! `k8s.io/apiextensions-apiserver/pkg/controller/establish`.

use super::definitions::{DefinitionIndex, stored};
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::resources::storage::managed::record_status;
use crate::state::ApiServerState;
use kinds::apiextensions;
use kinds::tree;
use mvcc::{CommandOutcome, Entry, Precondition, Transaction, WriteOperation};
use schema::Tree;

/// The field manager of the status.
const MANAGER: &str = "kube-apiserver";

/// Decides the names of all definitions that have changed. Returns whether each of them was written; the others are open
/// again.
pub(super) async fn all(server: &ApiServerState, definitions: &mut DefinitionIndex) -> bool {
    let mut unwritten = Vec::new();

    while let Some(name) = definitions.next_open() {
        let Some((kind, entry, definition)) = stored(server, &name) else {
            continue;
        };

        let now = clock::seconds(clock::now(&server.env));
        let others = definitions.others(&name, tree::str_at(&definition, "spec.group"));

        let Some(settled) = apiextensions::settle(&definition, others, &now) else {
            continue;
        };

        if write(server, &kind, &entry, &definition, settled.clone()).await {
            definitions.set_status(&name, &settled);
        } else {
            unwritten.push(name);
        }
    }

    let is_finished = unwritten.is_empty();
    definitions.open_again(unwritten);
    is_finished
}

/// Replaces an object by one with another status, if it has not changed. Returns whether it was written.
pub(crate) async fn write(
    server: &ApiServerState,
    kind: &ServedKind,
    entry: &Entry,
    old: &Tree,
    mut new: Tree,
) -> bool {
    record_status(kind, MANAGER, clock::now(&server.env), &mut new, old);
    let key = entry.object.key.clone();
    let is_finished = kinds::deletion::finished_by_update(&new, old);

    let operation = if is_finished {
        WriteOperation::Delete(key.clone())
    } else {
        match server.codec.object(kind, key.clone(), &new) {
            Ok(object) => WriteOperation::Put(object),
            Err(error) => {
                tracing::warn!(%key, %error, "failed to encode an object");
                return false;
            }
        }
    };

    let transaction = Transaction {
        preconditions: vec![Precondition::AtRevision(key.clone(), entry.revision)],
        operations: vec![operation],
        fence: server.store.term(),
        origin: server.origin("update status"),
    };

    match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { .. }) => true,
        Ok(CommandOutcome::Refused { .. }) => false,
        Err(error) => {
            tracing::debug!(%key, %error, "failed to write a status, retrying");
            false
        }
    }
}
