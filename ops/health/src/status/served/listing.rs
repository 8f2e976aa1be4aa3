//! Lists the objects of namespaces from a view of the store. A list of the API cannot skip the rest of one namespace.

use std::collections::HashMap;

use raft_store::{Entry, View};
use serde::de::DeserializeOwned;

use super::budget::{NAMESPACE_BYTES_MAX, ObjectReader, cost};
use super::memory::VersionMemory;

/// The objects of a namespace that one list looks at, without decoding them. Upstream supports 150,000 pods in a cluster.
const VISITS_MAX: usize = 200_000;
/// The work after which other tasks get the thread.
const TURN_BYTES: usize = 256 << 10;

/// One list. Only the objects that it decodes spend the budget.
pub(super) struct StoredList<'a> {
    pub(super) view: &'a View,
    pub(super) objects: ObjectReader,
    /// The name in the store, such as `deployments.apps`.
    pub(super) resource: &'a str,
    /// Empty for all.
    pub(super) namespace: &'a str,
    /// A field selector, such as `status.phase!=Failed`. It cannot select by name.
    pub(super) fields: &'a str,
}

impl<'a> StoredList<'a> {
    /// What `keep` returns for the objects, in the order of their keys.
    pub(super) async fn all<T: DeserializeOwned, U>(&self, mut keep: impl FnMut(T) -> Option<U>) -> Vec<U> {
        let mut kept = Vec::new();

        for namespace in self.namespaces() {
            let entries = self.entries(namespace).collect();
            self.decode(namespace, entries, |_, object| kept.extend(keep(object)))
                .await;
        }

        kept
    }

    /// Like [`Self::all`], but does not decode a version again for which `keep` has returned nothing. A namespace that exceeds
    /// the budget is then read in the course of several lists.
    pub(super) async fn rare<T: DeserializeOwned, U>(
        &self,
        memory: &VersionMemory,
        keep: fn(T) -> Option<U>,
    ) -> Vec<U> {
        let purpose = format!("{} {} {keep:p}", self.resource, self.fields);
        let passed_before = memory.take::<()>(&purpose);
        let mut passed = HashMap::with_capacity(passed_before.len());
        let mut kept = Vec::new();

        for namespace in self.namespaces() {
            let (known, entries): (Vec<_>, Vec<_>) = self
                .entries(namespace)
                .partition(|entry| passed_before.contains_key(&memory.id(entry)));
            passed.extend(known.into_iter().map(|entry| (memory.id(entry), ())));

            let judge = |entry: &Entry, object| match keep(object) {
                Some(result) => kept.push(result),
                None => passed.extend([(memory.id(entry), ())]),
            };

            self.decode(namespace, entries, judge).await;
        }

        memory.put(purpose, passed);
        kept
    }

    /// The namespaces that have objects of the resource. Objects of the cluster have the empty one.
    pub(super) fn namespaces(&self) -> Vec<&'a str> {
        if !self.namespace.is_empty() {
            return vec![self.namespace];
        }

        let first_after = |after: Option<(&str, &str)>| {
            let entry = self.view.list(self.resource, None, after).next()?;
            Some(&*entry.object.key.namespace)
        };

        // No namespace sorts between a name and that name with a zero byte.
        let next = |namespace: &&str| first_after(Some((&format!("{namespace}\0"), "")));
        std::iter::successors(first_after(None), next).collect()
    }

    /// The objects of a namespace that the field selector matches.
    pub(super) fn entries(&self, namespace: &str) -> impl Iterator<Item = &'a Entry> + use<'a> {
        if self.view.count(self.resource, Some(namespace)) > VISITS_MAX {
            self.objects.leave_out(self.resource, namespace);
        }

        let fields = self.fields;
        let visited = self
            .view
            .list(self.resource, Some(namespace), None)
            .take(VISITS_MAX);
        visited
            .map(|entry| &**entry)
            .filter(move |entry| matches(entry, fields))
    }

    async fn decode<T: DeserializeOwned>(
        &self,
        namespace: &str,
        mut entries: Vec<&Entry>,
        mut visit: impl FnMut(&Entry, T),
    ) {
        if drop_largest(&mut entries) {
            self.objects.leave_out(self.resource, namespace);
        }

        let mut turn_bytes = 0;

        for entry in entries {
            if let Some(object) = self.objects.read(namespace, &entry.object) {
                visit(entry, object);
            }

            turn_bytes += size(entry);

            if turn_bytes > TURN_BYTES {
                turn_bytes = 0;
                tokio::task::yield_now().await;
            }
        }

        tokio::task::coop::consume_budget().await;
    }
}

/// Keeps the smallest objects that fit the budget, so that huge ones do not displace the ordinary ones of their namespace.
/// Returns whether it has dropped any.
fn drop_largest(entries: &mut Vec<&Entry>) -> bool {
    if entries.iter().map(|entry| size(entry)).sum::<usize>() <= NAMESPACE_BYTES_MAX {
        return false;
    }

    entries.sort_by_cached_key(|entry| size(entry));
    let mut total = 0;

    entries.retain(|entry| {
        total += size(entry);
        total <= NAMESPACE_BYTES_MAX
    });

    entries.sort_by_key(|entry| &entry.object.key.name);
    true
}

fn size(entry: &Entry) -> usize {
    cost(entry.object.bytes.len())
}

fn matches(entry: &Entry, fields: &str) -> bool {
    fields
        .split(',')
        .filter_map(|term| term.split_once('='))
        .all(|(field, wanted)| {
            let is_equal = |field| entry.object.attribute(field).map_or("", |value| &**value) == wanted;

            match field.strip_suffix('!') {
                Some(field) => !is_equal(field),
                None => is_equal(field),
            }
        })
}

#[cfg(test)]
mod tests;
