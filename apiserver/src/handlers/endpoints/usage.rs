//! Reports the memory of the store by resource, namespace and writer. It reads the metadata of every object.

use crate::state::ApiServerState;
use json_tree::json;
use mvcc::StoredObject;
use schema::Tree;
use serde::Deserialize;
use std::collections::HashMap;

/// Number of rows of each list, the largest first.
const ROWS_MAX: usize = 100;

#[derive(Deserialize)]
struct ObjectHead {
    metadata: ManagedMetadata,
}

#[derive(Deserialize)]
struct ManagedMetadata {
    #[serde(default, rename = "managedFields")]
    managers: Vec<ManagedFieldsHead>,
}

#[derive(Deserialize)]
struct ManagedFieldsHead {
    #[serde(default)]
    manager: String,
    #[serde(default)]
    subresource: String,
}

/// The number and the size of objects by a name.
#[derive(Default)]
struct ObjectTotals(HashMap<String, (usize, usize)>);

pub(super) fn report(server: &ApiServerState) -> Tree {
    let view = server.store.view();
    let [mut resources, mut namespaces, mut writers] = [(); 3].map(|()| ObjectTotals::default());

    for object in view.entries().map(|entry| &entry.object) {
        resources.add(&object.key.resource, object);
        namespaces.add(&object.key.namespace, object);
        writers.add(&writer(server, object).unwrap_or_default(), object);
    }

    json!({
        "revision": view.revision().0, "objects": view.len(), "bytes": view.bytes(),
        "limitBytes": server.settings.load().memory_bytes_max,
        "resources": resources.rows(), "namespaces": namespaces.rows(), "writers": writers.rows(),
    })
}

/// The first manager of the object itself, which usually is its creator.
fn writer(server: &ApiServerState, object: &StoredObject) -> Option<String> {
    let whole: ObjectHead = serde_json::from_slice(&server.codec.plain(object).ok()?).ok()?;

    whole
        .metadata
        .managers
        .into_iter()
        .min_by_key(|one| !one.subresource.is_empty())
        .map(|one| one.manager)
}

impl ObjectTotals {
    fn add(&mut self, name: &str, object: &StoredObject) {
        let (count, bytes) = self.0.entry(name.to_owned()).or_default();
        *count += 1;
        *bytes += object.cost();
    }

    fn rows(self) -> Tree {
        let mut rows: Vec<_> = self.0.into_iter().collect();
        rows.sort_by_key(|(_, (_, bytes))| std::cmp::Reverse(*bytes));
        let row = |(name, (objects, bytes))| json!({"name": name, "objects": objects, "bytes": bytes});
        rows.into_iter().take(ROWS_MAX).map(row).collect()
    }
}
