//! Follows the metadata of every served resource and passes the changes on to the graph.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use futures::future::BoxFuture;
use runtime::{Cache, Client, Object as _, Resource, Source};
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::SharedGraph;
use super::graph::{GraphNode, Kind};
use super::ownership::Ownership;
use crate::catalog::Catalog;
use crate::namespace::DeletionListener;
use crate::quota::UsageListener;

/// Resources whose objects define other resources.
const DEFINITIONS: [&str; 2] = ["customresourcedefinitions", "apiservices"];
/// Pause between a change of a definition and the next discovery. The server needs a moment to serve new
/// resources, and one discovery covers many changes.
const SETTLE: Duration = Duration::from_secs(1);
/// Pause after a failed discovery.
const RETRY: Duration = Duration::from_secs(5);
/// Time until the next discovery if that of a group has failed. Its server can return without a change of its definition.
const RETRY_GROUP: Duration = Duration::from_secs(30);
/// Time after which garbage collection starts even if a resource could not be listed.
const SYNC_MAX: Duration = Duration::from_secs(30);

/// The receivers of changes.
#[derive(Clone)]
pub(super) struct Listeners {
    pub(super) known: SharedGraph,
    pub(super) emptied: DeletionListener,
    pub(super) freed: UsageListener,
}

/// The followed resources.
pub(super) struct Monitors {
    reader: Client,
    discovery: Client,
    listeners: Listeners,
    catalog: RwLock<Catalog>,
    followed: Mutex<BTreeMap<Resource, (Cache<Ownership>, CancellationToken)>>,
    stale: Arc<Notify>,
    ready: watch::Sender<bool>,
    cancel: CancellationToken,
}

impl Monitors {
    pub(super) fn new(
        reader: Client,
        discovery: Client,
        listeners: Listeners,
        cancel: CancellationToken,
    ) -> Arc<Monitors> {
        Arc::new(Monitors {
            reader,
            discovery,
            listeners,
            catalog: RwLock::default(),
            followed: Mutex::default(),
            stale: Arc::default(),
            ready: watch::Sender::new(false),
            cancel,
        })
    }

    /// Reads discovery now and after each change of a definition, until cancelled.
    pub(super) async fn run(self: Arc<Self>) {
        let cancel = self.cancel.clone();
        tokio::select! {
            () = cancel.cancelled() => {}
            () = self.refresh_all() => {}
        }
    }

    async fn refresh_all(&self) {
        loop {
            let pause = match Catalog::read(&self.discovery).await {
                Ok(catalog) => {
                    let pause = (!catalog.failed.is_empty()).then_some(RETRY_GROUP);
                    self.adopt(catalog);
                    self.ready.send_replace(true);
                    pause
                }
                Err(error) => {
                    tracing::debug!(%error, "discovery failed, retrying");
                    tokio::time::sleep(RETRY).await;
                    continue;
                }
            };
            match pause {
                Some(pause) => drop(tokio::time::timeout(pause, self.stale.notified()).await),
                None => self.stale.notified().await,
            }
            tokio::time::sleep(SETTLE).await;
        }
    }

    /// Waits until every followed resource has been listed, but not longer than [`SYNC_MAX`].
    pub(super) fn synced(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut ready = self.ready.subscribe();
            // The sender lives as long as `self`.
            let _ = ready.wait_for(|ready| *ready).await;
            let caches: Vec<_> = self.lock().values().map(|(cache, _)| cache.synced()).collect();
            let all = async {
                for synced in caches {
                    synced.await;
                }
            };
            if tokio::time::timeout(SYNC_MAX, all).await.is_err() {
                tracing::warn!("garbage collection starts without some resources, which could not be listed");
            }
        })
    }

    /// Requests a new discovery.
    pub(super) fn refresh(&self) {
        self.stale.notify_one();
    }

    /// The resource of a kind.
    pub(super) fn find(&self, api_version: &str, kind: &str) -> Option<Resource> {
        self.catalog.read().unwrap_or_else(PoisonError::into_inner).find(api_version, kind).cloned()
    }

    /// Whether the graph contains the objects of a resource.
    pub(super) fn follows(&self, resource: &Resource) -> bool {
        self.lock()
            .keys()
            .any(|followed| followed.group == resource.group && followed.plural == resource.plural)
    }

    fn adopt(&self, catalog: Catalog) {
        let wanted: Vec<Resource> = catalog
            .served
            .iter()
            .filter(|served| {
                served.preferred && ["delete", "list", "watch"].iter().all(|verb| served.can(verb))
            })
            // Events are numerous, own nothing and expire.
            .filter(|served| {
                !matches!(
                    (&*served.resource.group, &*served.resource.plural),
                    ("" | "events.k8s.io", "events")
                )
            })
            .map(|served| served.resource.clone())
            .collect();
        let unreadable: Vec<String> =
            catalog.failed.iter().map(|(group_version, _)| group_version.clone()).collect();
        *self.catalog.write().unwrap_or_else(PoisonError::into_inner) = catalog;
        let mut followed = self.lock();
        followed.retain(|resource, (_, cancel)| {
            // Resources of a group stay while its discovery fails, because its server may be back soon.
            let keep = wanted.contains(resource) || unreadable.contains(&resource.api_version());
            if !keep {
                cancel.cancel();
            }
            keep
        });
        for resource in wanted {
            followed.entry(resource.clone()).or_insert_with(|| self.follow(resource));
        }
    }

    fn follow(&self, resource: Resource) -> (Cache<Ownership>, CancellationToken) {
        let cache = Cache::<Ownership>::new();
        let (listeners, stale) = (self.listeners.clone(), Arc::clone(&self.stale));
        let (group, plural) = (resource.group.to_string(), resource.plural.to_string());
        // Updates of these resources can reduce the usage that quotas count.
        let varies = group.is_empty() && ["services", "persistentvolumeclaims"].contains(&plural.as_str());
        let kind = Arc::new(Kind { api_version: resource.api_version(), kind: resource.kind.to_string() });
        let defines = DEFINITIONS.contains(&&*resource.plural);
        cache.on_change(move |change| {
            // Another uid under the same name means that the old object was deleted between two lists.
            let replaced = change.old.filter(|old| change.new.is_none_or(|new| new.uid() != old.uid()));
            if let Some(old) = replaced {
                listeners.known.remove(old.uid());
                listeners.emptied.object_deleted(old.namespace());
            }
            if let Some(old) = change.old.filter(|_| varies || replaced.is_some()) {
                listeners.freed.reduced(&group, &plural, old.namespace());
            }
            if let Some(new) = change.new {
                listeners.known.observe(GraphNode::new(&kind, new));
            }
            if defines {
                stale.notify_one();
            }
        });
        let cancel = self.cancel.child_token();
        tokio::spawn(cache.follow(self.reader.clone(), Source::metadata(&resource), cancel.clone()));
        (cache, cancel)
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, BTreeMap<Resource, (Cache<Ownership>, CancellationToken)>> {
        self.followed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
