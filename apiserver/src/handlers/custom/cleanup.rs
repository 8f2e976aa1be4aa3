//! Deletes the objects of a deleted definition, then the definition.
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/controller/finalizer`.

use super::definitions::{DefinitionIndex, is_terminating, stored};
use super::settle::write;
use crate::resources::catalog::ServedKind;
use crate::resources::clock;
use crate::state::ApiServerState;
use kinds::apiextensions::{self, CustomDefinition, CustomStrategy, DefinitionLoader};
use kinds::deletion::{self, DeleteAction, DeletionOptions};
use kinds::tree;
use mvcc::{Entry, Interest, Precondition, Transaction, WriteOperation};
use schema::Tree;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Shortest pause between two looks at the objects, so that many changes are one look.
const LOOK: Duration = Duration::from_millis(200);
/// Longest time without a look, in case this server is no longer the leader.
const LOOK_MAX: Duration = Duration::from_secs(10);

/// Starts the deletion for each definition that is marked for it. A task ends with its definition, or when this server is no
/// longer the leader.
pub(super) fn begin(server: &Arc<ApiServerState>, definitions: &mut DefinitionIndex) {
    for name in definitions.terminating() {
        if definitions.cleaned.insert(name.clone()) {
            let server = server.clone();

            tasks::spawn(panics::retrying(super::definitions::COMPONENT, move || {
                run(server.clone(), name.clone())
            }));
        }
    }
}

async fn run(server: Arc<ApiServerState>, name: Arc<str>) {
    while server
        .store
        .until_rewind(delete_all(server.clone(), name.clone()))
        .await
        .is_none()
    {}
}

async fn delete_all(server: Arc<ApiServerState>, name: Arc<str>) {
    while !server.stopping.is_cancelled() && server.store.term().is_some() {
        let Some((kind, entry, definition)) = stored(&server, &name) else {
            return;
        };

        if !is_terminating(&definition) {
            return;
        }

        let now = clock::seconds(clock::now(&server.env));

        let (count, seen) = {
            let view = server.store.view();
            (view.count(&name, None), view.revision())
        };

        if count == 0 {
            let finished = apiextensions::finish(&definition, &now);

            if write(&server, &kind, &entry, &definition, finished).await {
                return;
            }
        } else {
            if let Some(noted) = apiextensions::proceed(&definition, &now) {
                write(&server, &kind, &entry, &definition, noted).await;
            }

            delete_objects(&server, &name, &definition).await;

            // Objects may wait for their finalizers for days.
            if let Ok(mut watcher) = server.store.watch(Interest::Resource(name.clone()), seen) {
                let _ = tokio::time::timeout(LOOK_MAX, watcher.next()).await;
            }
        }

        tokio::time::sleep(LOOK).await;
    }
}

/// The kind of the objects that are stored in a version. They keep that version, so that no conversion webhook is needed.
/// `None` if the definition does not have the version.
fn kind_in(definition: &Tree, source: &DefinitionLoader, api_version: &str) -> Option<ServedKind> {
    let mut definition = CustomDefinition::read(definition, source)?;
    let (_, wanted) = api_version.split_once('/')?;

    let place = definition
        .versions
        .iter()
        .position(|version| version.name == wanted)?;

    definition.storage = place;

    Some(ServedKind::custom(Arc::new(CustomStrategy::new(
        Arc::new(definition),
        place,
        String::new(),
    ))))
}

/// Deletes the objects or marks them for deletion. As in upstream, admission is not asked.
async fn delete_objects(server: &ApiServerState, name: &str, definition: &Tree) {
    let whole = definition.clone();
    let source: DefinitionLoader = Arc::new(move || whole.clone());
    let mut kinds: HashMap<Arc<str>, Option<ServedKind>> = HashMap::new();
    let entries: Vec<Arc<Entry>> = server.store.view().list(name, None, None).cloned().collect();

    for entry in entries {
        let key = entry.object.key.clone();
        let version = entry.object.version.clone();

        let kind = kinds
            .entry(version)
            .or_insert_with_key(|version| kind_in(definition, &source, version));

        let stored = kind
            .as_ref()
            .map(|kind| (kind, server.codec.tree(kind, &entry, entry.revision)));

        let operation = match stored {
            None | Some((_, Err(_))) => WriteOperation::Delete(key.clone()),
            Some((_, Ok(object))) if tree::at(&object, "metadata.deletionTimestamp").is_some() => continue,
            Some((kind, Ok(object))) => {
                let now = clock::now(&server.env);

                match deletion::plan(&*kind.strategy, &object, DeletionOptions::default(), now) {
                    DeleteAction::Remove(_) => WriteOperation::Delete(key.clone()),
                    DeleteAction::Pending => continue,
                    DeleteAction::Mark(marked) => match server.codec.object(kind, key.clone(), &marked) {
                        Ok(object) => WriteOperation::Put(object),
                        Err(_) => continue,
                    },
                }
            }
        };

        let transaction = Transaction {
            preconditions: vec![Precondition::AtRevision(key, entry.revision)],
            operations: vec![operation],
            fence: server.store.term(),
            origin: server.origin("delete"),
        };

        // An object that was changed meanwhile is deleted by the next look.
        if let Err(error) = server.store.propose(transaction).await {
            tracing::debug!(%error, %name, "failed to delete a custom resource, retrying");
            return;
        }
    }
}
