//! Brings changed configurations into the table. Their patterns and keys can take a second, so this runs on another thread, and
//! the namespaces take turns.

use std::collections::BTreeMap;
use std::sync::Arc;

use controller_runtime::CacheChange;
use controller_runtime::fair_queue::FairQueue;
use netproxy::views::UntypedObject;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use super::table::RoutingTable;
use crate::config::{CompiledConfig, SOURCE};

#[derive(Default)]
pub struct ConfigLoader {
    backlog: Mutex<LoaderBacklog>,
    changed: Notify,
}

#[derive(Default)]
struct LoaderBacklog {
    /// The changed Secrets by the namespace of their objects, in the order of their first changes.
    names: FairQueue<String>,
    versions: BTreeMap<String, SecretVersions>,
}

/// The Secret that the table has, and the latest one.
type SecretVersions = [Option<Arc<UntypedObject>>; 2];

impl ConfigLoader {
    pub fn on_change(&self, change: &CacheChange<'_, UntypedObject>) {
        let metadata = &change.latest().metadata;
        let backlog = &mut *self.backlog();

        if let Some([_, latest]) = backlog.versions.get_mut(&metadata.name) {
            *latest = change.new.cloned();
            return;
        }

        backlog
            .versions
            .insert(metadata.name.clone(), [change.old.cloned(), change.new.cloned()]);

        let namespace = metadata
            .annotations
            .get(SOURCE)
            .and_then(|source| source.split('/').nth(1));

        backlog
            .names
            .push(namespace.unwrap_or_default(), metadata.name.clone());

        self.changed.notify_one();
    }

    /// Loads the changes up to now. Until then, a request could get the wrong rule.
    pub async fn catch_up(&self, table: &Arc<RoutingTable>) {
        let mut backlog = std::mem::take(&mut *self.backlog());

        while let Some(change) = backlog.pop() {
            load(table.clone(), change).await;
        }
    }

    pub async fn run(self: Arc<Self>, table: Arc<RoutingTable>) {
        loop {
            let next = self.backlog().pop();

            match next {
                Some(change) => load(table.clone(), change).await,
                None => self.changed.notified().await,
            }
        }
    }

    fn backlog(&self) -> MutexGuard<'_, LoaderBacklog> {
        self.backlog.lock()
    }
}

impl LoaderBacklog {
    fn pop(&mut self) -> Option<(String, SecretVersions)> {
        self.versions.remove_entry(&self.names.pop()?)
    }
}

async fn load(table: Arc<RoutingTable>, (name, versions): (String, SecretVersions)) {
    let replace = move || {
        controller_runtime::panics::contain("ingress", &name, || {
            let [old, new] = versions.map(|secret| {
                secret
                    .and_then(|secret| CompiledConfig::decode(&secret))
                    .unwrap_or_default()
            });

            table.replace(&name, &old, new);
        })
    };

    // It fails only while the runtime shuts down.
    let _ = tasks::spawn_blocking(replace).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespaces_take_turns_and_only_the_latest_version_is_loaded() {
        let loader = ConfigLoader::default();

        for (version, name) in ["a2", "a1", "a2", "a3", "b1"].into_iter().enumerate() {
            let mut secret = UntypedObject::default();
            secret.metadata.name = name.to_owned();
            secret.metadata.resource_version = version.to_string();

            secret
                .metadata
                .annotations
                .insert(SOURCE.to_owned(), format!("Ingress/{name:.1}/{name}"));

            loader.on_change(&CacheChange {
                old: None,
                new: Some(&Arc::new(secret)),
            });
        }

        let shown = |(name, [_, new]): (String, SecretVersions)| {
            format!("{name}@{}", new.unwrap().metadata.resource_version)
        };

        let loaded: Vec<_> = std::iter::from_fn(|| loader.backlog().pop()).map(shown).collect();
        assert_eq!(loaded, ["a2@2", "b1@4", "a1@1", "a3@3"]);
    }
}
