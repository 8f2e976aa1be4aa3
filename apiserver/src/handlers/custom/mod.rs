//! Custom resources: keeps the catalog consistent with the CustomResourceDefinitions in the store.
//!
//! Every server follows the definitions and replaces the kinds of those that change. The leader also decides which names a
//! definition gets ([`settle`]) and deletes the objects of a deleted definition ([`cleanup`]).
//!
//! Upstream: `k8s.io/apiextensions-apiserver/pkg/apiserver`.

mod cleanup;
pub(crate) mod conversion;
mod definitions;
mod settle;

use crate::resources::catalog::{Catalog, DEFINITIONS, ServedKind};
use crate::resources::request::info::RequestInfo;
use crate::state::ApiServerState;
use definitions::DefinitionIndex;
use mvcc::{Interest, Revision};
use raft_store::{StoreWatcher, WatchEnd};
pub(crate) use settle::write as write_status;
use std::sync::Arc;
use std::time::Duration;

/// How long a request waits until the catalog contains a definition that is newer than it.
const WAIT_MAX: Duration = Duration::from_secs(1);
/// Pause before the next attempt when the store could not be watched or written.
const RETRY: Duration = Duration::from_millis(100);

/// The catalog for a request. A client that has seen a definition in the store can use it at once, on every server:
/// if the catalog is older than the definition of the requested resource, the request waits for it.
pub(crate) async fn current(server: &ApiServerState, info: &RequestInfo) -> Arc<Catalog> {
    let catalog = server.catalog();

    if info.group.is_empty() || info.resource.is_empty() {
        return catalog;
    }

    let kind = catalog.find(&info.group, &info.version, &info.resource);

    if kind.is_some_and(|kind| kind.custom.is_none()) {
        return catalog;
    }

    if kind.is_none() && server.in_contact() && server.registered.load().remote(&info.path).is_none() {
        // The client may have seen the definition on a server that is ahead of this one.
        let _ = tokio::time::timeout(WAIT_MAX, Box::pin(server.store.linearizable())).await;
    }

    catalog_with(server, &format!("{}.{}", info.resource, info.group)).await
}

/// What has become of the definition with which a long request began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DefinitionState {
    /// The request may continue. Built-in kinds are always in this state.
    Same,
    /// The specification or the names have changed, or the definition was replaced.
    Changed,
    /// The version is no longer served.
    Unserved,
}

/// Compares a kind with its definition as it is stored now.
pub(crate) async fn state_of(server: &ApiServerState, kind: &ServedKind) -> DefinitionState {
    let Some(custom) = &kind.custom else {
        return DefinitionState::Same;
    };

    let stored = server
        .store
        .view()
        .find(DEFINITIONS, "", &kind.stored_as)
        .map(|entry| entry.revision);

    let Some(stored) = stored else {
        return DefinitionState::Unserved;
    };

    if stored == kind.defined_at {
        return DefinitionState::Same;
    }

    let catalog = catalog_with(server, &kind.stored_as).await;
    let resource = &kind.resource;

    if *server.defined.borrow() < stored {
        // The catalog is late, so the change is not known.
        return DefinitionState::Changed;
    }

    let now = catalog.find(&resource.group, &resource.version, &resource.plural);

    match now.and_then(|now| now.custom.as_ref()).map(|now| &now.definition) {
        None => DefinitionState::Unserved,
        Some(now) if now.identity == custom.definition.identity && now.kind == custom.definition.kind => {
            DefinitionState::Same
        }
        Some(_) => DefinitionState::Changed,
    }
}

/// Waits until the catalog contains the stored definition with this name.
async fn catalog_with(server: &ApiServerState, name: &str) -> Arc<Catalog> {
    let newest = server
        .store
        .view()
        .find(DEFINITIONS, "", name)
        .map(|entry| entry.revision);

    if let Some(newest) = newest.filter(|newest| *newest > *server.defined.borrow()) {
        let mut defined = server.defined.subscribe();
        let _ = tokio::time::timeout(WAIT_MAX, defined.wait_for(|seen| *seen >= newest)).await;
    }

    server.catalog()
}

/// Adds all custom resources to the catalog, and starts to follow the definitions.
pub(crate) fn start(server: &Arc<ApiServerState>) {
    let definitions = load(server, DefinitionIndex::default());
    tasks::spawn(run(server.clone(), definitions));
}

/// Adds all custom resources to the catalog of a server whose store does not change.
pub(crate) fn load_once(server: &Arc<ApiServerState>) {
    load(server, DefinitionIndex::default());
}

/// Reads all definitions.
fn load(server: &Arc<ApiServerState>, mut definitions: DefinitionIndex) -> DefinitionIndex {
    let view = server.store.view();
    definitions.replace_all(server, view.list(DEFINITIONS, None, None));
    publish(server, &mut definitions, view.revision());
    definitions
}

fn publish(server: &ApiServerState, definitions: &mut DefinitionIndex, revision: Revision) {
    let changes = definitions.take_changes();

    if !changes.is_empty() {
        server.change_catalog(|catalog| catalog.with_custom(changes));
    }

    server.defined.send_replace(revision);
}

async fn run(server: Arc<ApiServerState>, mut definitions: DefinitionIndex) {
    let mut attempts = panics::PanicBackoff::of(definitions::COMPONENT);

    while !server.stopping.is_cancelled() {
        let after = *server.defined.borrow();

        match server.store.watch(Interest::Resource(DEFINITIONS.into()), after) {
            Ok(watcher) => {
                let end = attempts.run("", follow(&server, &mut definitions, watcher)).await;

                if matches!(end, Some(Some(WatchEnd::Stopped))) {
                    return;
                }
            }
            Err(_) => tokio::time::sleep(RETRY).await,
        }

        definitions = load(&server, definitions);
    }
}

/// Applies changes until the watch ends. Returns why it has ended; `None` if the server stops.
async fn follow(
    server: &Arc<ApiServerState>,
    definitions: &mut DefinitionIndex,
    mut watcher: StoreWatcher,
) -> Option<WatchEnd> {
    let mut leadership = server.store.leadership();

    // The definitions that are already there are looked at first.
    leadership.mark_changed();
    let mut term = None;
    let mut is_finished = true;

    loop {
        tokio::select! {
            changes = watcher.next() => match changes {
                Ok(changes) => {
                    changes.iter().for_each(|change| definitions.apply(server, change));
                    publish(server, definitions, watcher.progress());
                }
                Err(end) => return Some(end),
            },
            _ = leadership.changed() => {}
            () = tokio::time::sleep(RETRY), if !is_finished => {}
            () = server.stopping.cancelled() => return None,
        }

        let previous = std::mem::replace(&mut term, server.store.term());

        if term != previous {
            // The deletions of an earlier term have ended.
            definitions.cleaned.clear();
        }

        is_finished = term.is_none() || settle::all(server, definitions).await;

        if term.is_some() {
            cleanup::begin(server, definitions);
        }
    }
}

#[cfg(test)]
mod tests;
