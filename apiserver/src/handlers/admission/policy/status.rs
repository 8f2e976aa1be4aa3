//! Writes the results of type checks into the status of ValidatingAdmissionPolicies. The leader does this once for each
//! generation.
//!
//! Upstream: `pkg/controller/validatingadmissionpolicystatus`.

use super::{GROUP, types};
use crate::resources::clock;
use crate::resources::storage::managed::record_status;
use crate::state::ApiServerState;
use json_tree::json;
use kinds::{meta, tree};
use mvcc::{CommandOutcome, Entry, Interest, Precondition, Revision, Transaction, WriteOperation};
use raft_store::StoreWatcher;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Name of ValidatingAdmissionPolicies in the store.
const POLICIES: &str = "validatingadmissionpolicies.admissionregistration.k8s.io";
/// The field manager of the status.
const MANAGER: &str = "validatingadmissionpolicy-status-controller";
/// Pause before the next attempt when the store could not be watched or written.
const RETRY: Duration = Duration::from_millis(100);

/// Policies whose current state has been looked at.
type CheckedRevisions = HashMap<Arc<str>, Revision>;

/// Starts to check the types of policies.
pub(crate) fn follow(server: &Arc<ApiServerState>) {
    let server = server.clone();
    tasks::spawn(panics::retrying("policy-status", move || run(server.clone())));
}

async fn run(server: Arc<ApiServerState>) {
    while !server.stopping.is_cancelled() {
        let revision = server.store.revision();

        if let Ok(watcher) = server.store.watch(Interest::Resource(POLICIES.into()), revision) {
            follow_changes(&server, watcher).await;
        }

        tokio::time::sleep(RETRY).await;
    }
}

/// Checks all policies after each change, until the watch or the server ends.
async fn follow_changes(server: &ApiServerState, mut watcher: StoreWatcher) {
    let mut leadership = server.store.leadership();
    let mut seen = CheckedRevisions::new();

    loop {
        let is_finished = server.store.term().is_none() || check_all(server, &mut seen).await;

        tokio::select! {
            changes = watcher.next() => if changes.is_err() { return },
            _ = leadership.changed() => seen.clear(),
            () = tokio::time::sleep(RETRY), if !is_finished => {}
            () = server.stopping.cancelled() => return,
        }
    }
}

/// Returns whether the status of each policy is current.
async fn check_all(server: &ApiServerState, seen: &mut CheckedRevisions) -> bool {
    let view = server.store.view();
    let entries: Vec<Arc<Entry>> = view.list(POLICIES, None, None).cloned().collect();
    drop(view);
    seen.retain(|name, _| entries.iter().any(|entry| entry.object.key.name == *name));
    let mut is_finished = true;

    for entry in entries {
        let name = entry.object.key.name.clone();

        if seen.get(&name) == Some(&entry.revision) {
            continue;
        }

        if check(server, &entry).await {
            seen.insert(name, entry.revision);
        } else {
            is_finished = false;
        }
    }

    is_finished
}

/// Writes the status of a policy unless it belongs to the current generation. Returns whether this was possible.
async fn check(server: &ApiServerState, entry: &Entry) -> bool {
    let catalog = server.catalog();

    let Some(kind) = catalog.find(GROUP, "v1", "validatingadmissionpolicies") else {
        return true;
    };

    let Ok(old) = server.codec.tree(kind, entry, entry.revision) else {
        return true;
    };

    let generation = meta::generation(&old);

    if tree::int_at(&old, "status.observedGeneration") == Some(generation) {
        return true;
    }

    let mut new = old.clone();
    tree::set(&mut new, "status.observedGeneration", json!(generation));
    tree::set(&mut new, "status.typeChecking", types::check(&catalog, &old));
    record_status(kind, MANAGER, clock::now(&server.env), &mut new, &old);
    let key = entry.object.key.clone();

    let object = match server.codec.object(kind, key.clone(), &new) {
        Ok(object) => object,
        Err(error) => {
            tracing::warn!(%key, %error, "failed to encode a policy");
            return true;
        }
    };

    let transaction = Transaction {
        preconditions: vec![Precondition::AtRevision(key.clone(), entry.revision)],
        operations: vec![WriteOperation::Put(object)],
        fence: server.store.term(),
        origin: server.origin("update status"),
    };

    match server.store.propose(transaction).await {
        Ok(CommandOutcome::Applied { .. }) => true,
        Ok(CommandOutcome::Refused { .. }) => false,
        Err(error) => {
            tracing::debug!(%key, %error, "failed to write the status of a policy, retrying");
            false
        }
    }
}
