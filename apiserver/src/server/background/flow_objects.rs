//! Maintains the objects of priority and fairness: restores the default objects
//! when they are changed or deleted, and sets the `Dangling` condition of each
//! FlowSchema. All servers do this; a write that comes second is refused.
//!
//! Upstream: `pkg/registry/flowcontrol/ensurer`, `k8s.io/apiserver/pkg/util/flowcontrol`.

use crate::resources::catalog::{Catalog, ServedKind};
use crate::resources::clock;
use crate::server::background::objects::{FLOW_GROUP, ensure, replace};
use crate::state::ApiServerState;
use futures::StreamExt as _;
use json_tree::json;
use kinds::flowcontrol::bootstrap as flow;
use kinds::tree;
use mvcc::{Interest, Key, WriteOperation};
use raft_store::StoreWatcher;
use schema::Tree;
use schema::fields::{self, FieldSet, ManagedUpdate};
use std::sync::Arc;
use std::time::Duration;

/// The field manager for the status of FlowSchemas.
const STATUS_MANAGER: &str = "api-priority-and-fairness-config-consumer-v1";
/// Milliseconds to wait after a change, because changes come in groups, and to limit the rate under constant changes.
const SETTLE_MS: u64 = 1000;

/// The default objects.
pub(crate) fn shipped() -> impl Iterator<Item = Tree> {
    flow::shipped().iter().map(|shipped| shipped.object.clone())
}

/// Maintains the objects until the server stops.
pub(crate) async fn run(server: Arc<ApiServerState>) {
    while !server.stopping.is_cancelled() {
        let watchers: Option<Vec<StoreWatcher>> = kinds(&server.catalog())
            .map(|kind| watch(&server, kind))
            .collect();

        while server.store.until_rewind(keep(&server)).await.is_none() {}

        // The revision was compacted in the meantime: start again at once.
        let Some(watchers) = watchers else { continue };

        if !changed(&server, watchers).await {
            return;
        }

        tokio::time::sleep(Duration::from_millis(SETTLE_MS)).await;
    }
}

fn kinds(catalog: &Catalog) -> impl Iterator<Item = &Arc<ServedKind>> {
    catalog
        .kinds()
        .iter()
        .filter(|kind| kind.resource.group == FLOW_GROUP)
}

fn watch(server: &ApiServerState, kind: &ServedKind) -> Option<StoreWatcher> {
    let after = server.store.view().revision();

    server
        .store
        .watch(Interest::Resource(kind.stored_as.clone()), after)
        .ok()
}

/// Waits for a change of any object; false when the server stops.
async fn changed(server: &ApiServerState, mut watchers: Vec<StoreWatcher>) -> bool {
    let mut waiting: futures::stream::FuturesUnordered<_> =
        watchers.iter_mut().map(|watcher| watcher.next()).collect();

    tokio::select! {
        () = server.stopping.cancelled() => false,
        ended = waiting.next() => !matches!(ended, Some(Err(raft_store::WatchEnd::Stopped))),
    }
}

async fn keep(server: &Arc<ApiServerState>) {
    for object in shipped() {
        ensure(server, object).await;
    }

    let catalog = server.catalog();

    for kind in kinds(&catalog) {
        let view = server.store.view();

        for entry in view.list(&kind.stored_as, None, None) {
            let stored = server.codec.tree(kind, entry, entry.revision);

            if stored.is_ok_and(|stored| flow::is_left_over(&stored)) {
                // The deletion is refused if the object was changed in the meantime.
                let _ = replace(server, entry, WriteOperation::Delete(entry.object.key.clone())).await;
            }
        }
    }

    update_conditions(server).await;
}

/// Sets in each FlowSchema whether its priority level exists.
async fn update_conditions(server: &ApiServerState) {
    let catalog = server.catalog();
    let find = |plural| catalog.find(FLOW_GROUP, "v1", plural);

    let (Some(schemas), Some(levels)) = (find("flowschemas"), find("prioritylevelconfigurations")) else {
        return;
    };

    let view = server.store.view();
    let now = clock::seconds(clock::now(&server.env));

    for entry in view.list(&schemas.stored_as, None, None) {
        let Ok(old) = server.codec.tree(schemas, entry, entry.revision) else {
            continue;
        };

        let level = tree::str_at(&old, "spec.priorityLevelConfiguration.name");

        let exists = view
            .entry(&Key::new(levels.stored_as.clone(), "", level))
            .is_some();

        let Some(mut new) = with_condition(&old, level, exists, &now) else {
            continue;
        };

        let write = ManagedUpdate {
            manager: STATUS_MANAGER,
            api_version: &schemas.api_version,
            subresource: "status",
            time: &now,
            reset: &FieldSet::default(),
            others: &[],
        };

        fields::update_managers(&schemas.schema, Some(&old), &mut new, &write);

        if let Ok(object) = server.codec.object(schemas, entry.object.key.clone(), &new) {
            // This fails if the FlowSchema was changed meanwhile. That change triggers another update.
            let _ = replace(server, entry, WriteOperation::Put(object)).await;
        }
    }
}

/// The FlowSchema with the right condition; `None` if it has it already.
fn with_condition(schema: &Tree, level: &str, exists: bool, now: &str) -> Option<Tree> {
    let (status, reason, rest) = if exists {
        ("False", "Found", "and it exists")
    } else {
        ("True", "NotFound", "but there is no such object")
    };

    let message =
        format!("This FlowSchema references the PriorityLevelConfiguration object named \"{level}\" {rest}");

    let is_dangling = |condition: &&Tree| tree::str_at(condition, "type") == "Dangling";
    let conditions = tree::list_at(schema, "status.conditions");
    let old = conditions.iter().find(is_dangling);
    let says = |old: &Tree, name: &str, value: &str| tree::str_at(old, name) == value;

    if old.is_some_and(|old| says(old, "status", status) && says(old, "message", &message)) {
        return None;
    }

    let since = old
        .filter(|old| says(old, "status", status))
        .map_or(now, |old| tree::str_at(old, "lastTransitionTime"));

    let condition = json!({
        "type": "Dangling", "status": status, "reason": reason, "message": message, "lastTransitionTime": since,
    });

    let mut updated: Vec<Tree> = conditions
        .iter()
        .filter(|condition| !is_dangling(condition))
        .cloned()
        .collect();

    updated.push(condition);
    let mut schema = schema.clone();
    tree::set(&mut schema, "status.conditions", Tree::Array(updated));
    Some(schema)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_condition_keeps_its_transition_time() {
        let schema = json!({"status": {"conditions": [{"type": "Other"}]}});
        let missing = with_condition(&schema, "l", false, "t1").expect("the condition is new");
        assert_eq!(missing["status"]["conditions"][1]["status"], "True");
        assert_eq!(missing["status"]["conditions"][0]["type"], "Other");
        assert_eq!(with_condition(&missing, "l", false, "t2"), None);
        let other = with_condition(&missing, "m", false, "t2").expect("another level");
        assert_eq!(other["status"]["conditions"][1]["lastTransitionTime"], "t1");
        let found = with_condition(&missing, "l", true, "t2").expect("the level exists now");
        assert_eq!(found["status"]["conditions"][1]["lastTransitionTime"], "t2");
        assert_eq!(found["status"]["conditions"][1]["reason"], "Found");
    }
}
