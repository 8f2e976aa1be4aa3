//! The objects that cannot be read as they were written. `kontiki status` names them. The report visits every object, but reads
//! the bytes of each version only once.

use crate::state::ApiServerState;
use json_tree::json;
use schema::Tree;

/// Number of objects that are named.
const ITEMS_MAX: usize = 100;

pub(super) fn report(server: &ApiServerState) -> Tree {
    let view = server.store.view();

    let mut damaged = view
        .entries()
        .filter_map(|entry| Some((&entry.object.key, server.codec.damage(entry)?)));

    let items: Vec<Tree> = damaged.by_ref().take(ITEMS_MAX).map(|(key, reason)| {
        json!({"resource": *key.resource, "namespace": *key.namespace, "name": *key.name, "reason": reason})
    }).collect();

    json!({"count": items.len() + damaged.count(), "items": items})
}
