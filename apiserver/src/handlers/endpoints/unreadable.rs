//! The objects that cannot be read as they were written. `kontiki status` names them. The report visits every object, but reads
//! the bytes of each version only once, and leaves much new content of a namespace to later reports.

use crate::state::ApiServerState;
use json_tree::json;
use mvcc::Entry;
use schema::Tree;
use std::collections::HashMap;

/// Number of objects that are named.
const ITEMS_MAX: usize = 100;
/// The bytes of a namespace that one report reads, so that the writes of a tenant cannot make a status late. A missing key is
/// found without reading.
const NAMESPACE_BYTES_MAX: usize = 64 << 20;

/// The bytes that a report has read, by namespace.
#[derive(Default)]
struct ScanBudget<'a>(HashMap<&'a str, usize>);

pub(super) fn report(server: &ApiServerState) -> Tree {
    let view = server.store.view();

    let mut budget = ScanBudget::default();

    let mut damaged = view
        .entries()
        .filter(|entry| server.codec.missing_key(&entry.object).is_some() || budget.admits(entry))
        .filter_map(|entry| Some((&entry.object.key, server.codec.damage(entry)?)));

    let items: Vec<Tree> = damaged.by_ref().take(ITEMS_MAX).map(|(key, reason)| {
        json!({"resource": *key.resource, "namespace": *key.namespace, "name": *key.name, "reason": reason})
    }).collect();

    json!({"count": items.len() + damaged.count(), "items": items})
}

impl<'a> ScanBudget<'a> {
    /// Whether this report should read a version. It need not if a reader has already found it sound.
    fn admits(&mut self, entry: &'a Entry) -> bool {
        let is_known = entry.passes(|_| false);
        if is_known {
            return false;
        }

        let spent = self.0.entry(&entry.object.key.namespace).or_default();
        *spent += entry.object.bytes.len();
        *spent <= NAMESPACE_BYTES_MAX
    }
}
