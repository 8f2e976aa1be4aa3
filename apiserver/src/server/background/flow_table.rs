//! Updates the table of priority and fairness whenever its objects change.
//!
//! Upstream: `k8s.io/apiserver/pkg/util/flowcontrol`.

use super::objects::FLOW_GROUP;
use crate::resources::catalog::{Catalog, ServedKind};
use crate::state::ApiServerState;
use mvcc::{Interest, View};
use raft_store::StoreWatcher;
use schema::Tree;
use std::sync::Arc;
use std::time::Duration;

/// Pause before the next attempt when the store could not be watched.
const RETRY: Duration = Duration::from_secs(1);

/// Updates the table until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    let catalog = server.catalog();
    let kinds = kinds(&catalog);

    while !server.stopping.is_cancelled() {
        let view = server.store.view();
        load(&server, &view);

        let mut watchers: Vec<StoreWatcher> = kinds
            .iter()
            .filter_map(|kind| {
                server
                    .store
                    .watch(Interest::Resource(kind.stored_as.clone()), view.revision())
                    .ok()
            })
            .collect();

        // The wait may last for months, and a view keeps every object of its time in memory.
        drop(view);
        let changes = watchers.iter_mut().map(|watcher| Box::pin(watcher.next()));
        let changes: Vec<_> = changes.collect();

        // The revision of the view was compacted and cannot be watched from: read a newer view.
        if changes.len() < kinds.len() || changes.is_empty() {
            tokio::time::sleep(RETRY).await;
            continue;
        }

        // After a change or the end of a watch, everything is read again.
        tokio::select! {
            (changed, ..) = futures::future::select_all(changes) => if changed.is_err() {
                // A store that has stopped ends every watch at once.
                tokio::time::sleep(RETRY).await;
            },
            () = server.stopping.cancelled() => return,
        }
    }
}

/// Updates the table to the objects of a view.
pub(super) fn load(server: &ApiServerState, view: &View) {
    let catalog = server.catalog();

    let objects: Vec<Tree> = kinds(&catalog)
        .into_iter()
        .flat_map(|kind| {
            view.list(&kind.stored_as, None, None)
                .map(move |entry| (kind, entry))
        })
        .filter_map(|(kind, entry)| server.codec.tree(kind, entry, entry.revision).ok())
        .collect();

    if !objects.is_empty() {
        server.flow.update(&objects);
    }
}

fn kinds(catalog: &Catalog) -> Vec<&Arc<ServedKind>> {
    let plurals = ["flowschemas", "prioritylevelconfigurations"];

    plurals
        .iter()
        .filter_map(|plural| catalog.find(FLOW_GROUP, "v1", plural))
        .collect()
}
