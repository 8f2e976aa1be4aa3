//! Counts watches by scope, so that the cost of a write can include the watches it notifies.

use crate::resources::request::info::RequestInfo;
use crate::resources::request::query::QueryParams;
use foldhash::quality::RandomState;
use schema::selectors::fields;
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::{Arc, Mutex, MutexGuard};

/// The numbers of watches on one server.
#[derive(Clone, Default)]
pub(crate) struct WatchTracker(Arc<Mutex<WatchCounts>>);

/// Number of watches by hash of the scope. After a hash collision, a write is only estimated too high.
type WatchCounts = HashMap<u64, u32, RandomState>;

/// A watch that is counted until this is dropped.
pub(crate) struct WatchGuard {
    watches: WatchTracker,
    scope: u64,
}

impl WatchTracker {
    /// Counts a watch. A watch for the pods of one node gets few events and is not counted.
    pub(crate) fn begin(&self, info: &RequestInfo, query: &QueryParams) -> Option<WatchGuard> {
        if info.resource == "pods" && selects_one_node(query) {
            return None;
        }

        let mut counts = self.counts();
        let scope = scope(&counts, info, &info.namespace, &info.name);
        *counts.entry(scope).or_default() += 1;

        Some(WatchGuard {
            watches: self.clone(),
            scope,
        })
    }

    /// Number of watches that a write notifies: those of all objects, of the namespace and of the object.
    pub(super) fn count_for(&self, info: &RequestInfo) -> u32 {
        let counts = self.counts();

        if counts.is_empty() {
            return 0;
        }

        let count = |namespace: &str, name: &str| {
            counts
                .get(&scope(&counts, info, namespace, name))
                .map_or(0, |count| *count)
        };

        let mut sum = count("", "");

        if !info.namespace.is_empty() {
            sum += count(&info.namespace, "");
        }

        if !info.name.is_empty() {
            sum += count(&info.namespace, &info.name);
        }

        sum
    }

    fn counts(&self) -> MutexGuard<'_, WatchCounts> {
        self.0.lock().expect("no panic while the lock is held")
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        let mut counts = self.watches.counts();

        if let Some(count) = counts.get_mut(&self.scope) {
            *count -= 1;

            if *count == 0 {
                counts.remove(&self.scope);
            }
        }
    }
}

fn scope(counts: &WatchCounts, info: &RequestInfo, namespace: &str, name: &str) -> u64 {
    counts
        .hasher()
        .hash_one((&info.group, &info.resource, namespace, name))
}

fn selects_one_node(query: &QueryParams) -> bool {
    let selector = fields::FieldSelector::parse(query.text("fieldSelector"));

    selector.is_ok_and(|selector| {
        selector
            .required("spec.nodeName")
            .is_some_and(|node| !node.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(method: &str, target: &str) -> (RequestInfo, QueryParams) {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let query = QueryParams::parse(query);

        (
            crate::resources::request::info::parse(method, path, &query),
            query,
        )
    }

    #[test]
    fn a_write_notifies_watches_of_kind_namespace_and_object() {
        let watches = WatchTracker::default();

        let begin = |target: &str| {
            let (info, query) = read("GET", &format!("{target}watch=1"));
            watches.begin(&info, &query)
        };

        let kept = [
            begin("/api/v1/pods?"),
            begin("/api/v1/namespaces/a/pods?"),
            begin("/api/v1/namespaces/a/pods?fieldSelector=metadata.name%3Dx&"),
            begin("/api/v1/namespaces/b/pods?"),
            begin("/api/v1/namespaces/a/configmaps?"),
        ];

        assert!(begin("/api/v1/pods?fieldSelector=spec.nodeName%3Dn1&").is_none());
        let of = |method: &str, target: &str| watches.count_for(&read(method, target).0);
        assert_eq!(of("POST", "/api/v1/namespaces/a/pods"), 2);
        assert_eq!(of("PUT", "/api/v1/namespaces/a/pods/x"), 3);
        assert_eq!(of("PUT", "/api/v1/namespaces/a/pods/y"), 2);
        assert_eq!(of("PUT", "/api/v1/namespaces/c/pods/y"), 1);
        drop(kept);
        assert_eq!(of("PUT", "/api/v1/namespaces/a/pods/x"), 0);
        assert!(watches.counts().is_empty());
    }
}
