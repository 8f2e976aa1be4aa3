//! Follows the metadata of every served resource and passes the changes on to the graph.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use controller_runtime::{Cache, Client, ReflectedObject as _, ResourceType, WatchSource};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::SharedGraph;
use super::graph::{GraphNode, VersionedKind};
use super::ownership::OwnershipMetadata;
use crate::catalog::ResourceCatalog;
use crate::namespace::DeletionListener;
use crate::quota::QuotaUsageListener;

/// Resources whose objects define other resources.
const DEFINITIONS: [&str; 2] = ["customresourcedefinitions", "apiservices"];
/// Pause between a change of a definition and the next discovery. The server needs a moment to serve new
/// resources, and one discovery covers many changes.
const SETTLE: Duration = Duration::from_secs(1);
/// Pause after a failed discovery.
const RETRY: Duration = Duration::from_secs(5);
/// Time until the next discovery if that of a group has failed. Its server can return without a change of its definition.
const RETRY_GROUP: Duration = Duration::from_secs(30);
/// Time after which garbage collection goes on even if a new resource could not be listed.
const SYNC_MAX: Duration = Duration::from_secs(30);

/// The receivers of changes.
#[derive(Clone)]
pub(super) struct MonitorListeners {
    pub(super) known: SharedGraph,
    pub(super) emptied: DeletionListener,
    pub(super) freed: QuotaUsageListener,
}

/// The watch of one resource.
struct ResourceMonitor {
    cache: Cache<OwnershipMetadata>,
    cancel: CancellationToken,
    started: Instant,
}

/// The followed resources.
pub(super) struct ResourceMonitors {
    reader: Client,
    discovery: Client,
    listeners: MonitorListeners,
    catalog: RwLock<ResourceCatalog>,
    followed: Mutex<BTreeMap<ResourceType, ResourceMonitor>>,
    stale: Arc<Notify>,
    /// The number of observed changes of definitions.
    changes: Arc<AtomicU64>,
    /// The number of these changes that the last discovery covers. `None` before the first one.
    covered: watch::Sender<Option<u64>>,
    cancel: CancellationToken,
}

impl ResourceMonitors {
    pub(super) fn new(
        reader: Client,
        discovery: Client,
        listeners: MonitorListeners,
        cancel: CancellationToken,
    ) -> Arc<ResourceMonitors> {
        Arc::new(ResourceMonitors {
            reader,
            discovery,
            listeners,
            catalog: RwLock::default(),
            followed: Mutex::default(),
            stale: Arc::default(),
            changes: Arc::default(),
            covered: watch::Sender::new(None),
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
            let changes = self.changes.load(Ordering::SeqCst);

            let pause = match ResourceCatalog::read(&self.discovery).await {
                Ok(catalog) => {
                    let pause = (!catalog.failed.is_empty()).then_some(RETRY_GROUP);
                    self.adopt(catalog);
                    self.covered.send_replace(Some(changes));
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
            if !self.listed_after(0).await {
                tracing::warn!("garbage collection starts without some resources, which could not be listed");
            }
        })
    }

    /// Waits until the graph has the objects of all resources whose definitions have been observed. Later changes of
    /// definitions do not prolong the wait.
    pub(super) async fn caught_up(&self) {
        self.listed_after(self.changes.load(Ordering::SeqCst)).await;
    }

    /// Waits for a discovery that covers so many changes, and for the lists of its resources. Returns whether all have come.
    async fn listed_after(&self, changes: u64) -> bool {
        // The sender lives as long as `self`.
        let _ = self
            .covered
            .subscribe()
            .wait_for(|covered| *covered >= Some(changes))
            .await;

        let lists: Vec<_> = self
            .lock()
            .values()
            .map(|monitor| (monitor.started + SYNC_MAX, monitor.cache.synced()))
            .collect();

        let mut are_listed = true;

        for (deadline, list) in lists {
            are_listed &= tokio::time::timeout_at(deadline, list).await.is_ok();
        }

        are_listed
    }

    /// Requests a new discovery.
    pub(super) fn refresh(&self) {
        self.stale.notify_one();
    }

    /// The resource of a kind.
    pub(super) fn find(&self, api_version: &str, kind: &str) -> Option<ResourceType> {
        self.catalog.read().find(api_version, kind).cloned()
    }

    /// Whether the graph contains the objects of a resource.
    pub(super) fn follows(&self, resource: &ResourceType) -> bool {
        self.lock()
            .keys()
            .any(|followed| followed.group == resource.group && followed.plural == resource.plural)
    }

    fn adopt(&self, catalog: ResourceCatalog) {
        let wanted: Vec<ResourceType> = catalog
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

        let unreadable: Vec<String> = catalog
            .failed
            .iter()
            .map(|(group_version, _)| group_version.clone())
            .collect();

        *self.catalog.write() = catalog;
        let mut followed = self.lock();

        followed.retain(|resource, monitor| {
            // Resources of a group stay while its discovery fails, because its server may be back soon.
            let keep = wanted.contains(resource) || unreadable.contains(&resource.api_version());

            if !keep {
                monitor.cancel.cancel();
            }

            keep
        });

        for resource in wanted {
            followed
                .entry(resource.clone())
                .or_insert_with(|| self.follow(resource));
        }
    }

    fn follow(&self, resource: ResourceType) -> ResourceMonitor {
        let cache = Cache::<OwnershipMetadata>::new();
        let changes = Arc::clone(&self.changes);
        let listeners = self.listeners.clone();
        let stale = Arc::clone(&self.stale);
        let group = resource.group.to_string();
        let plural = resource.plural.to_string();

        // Updates of these resources can reduce the usage that quotas count.
        let varies = group.is_empty() && ["services", "persistentvolumeclaims"].contains(&plural.as_str());

        let kind = Arc::new(VersionedKind {
            api_version: resource.api_version(),
            kind: resource.kind.to_string(),
        });

        let defines = DEFINITIONS.contains(&&*resource.plural);

        cache.on_change(move |change| {
            // Another uid under the same name means that the old object was deleted between two lists.
            let replaced = change
                .old
                .filter(|old| change.new.is_none_or(|new| new.uid() != old.uid()));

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
                changes.fetch_add(1, Ordering::SeqCst);
                stale.notify_one();
            }
        });

        let cancel = self.cancel.child_token();

        tasks::spawn(cache.follow(
            self.reader.clone(),
            WatchSource::metadata(&resource),
            cancel.clone(),
        ));

        ResourceMonitor {
            cache,
            cancel,
            started: Instant::now(),
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, BTreeMap<ResourceType, ResourceMonitor>> {
        self.followed.lock()
    }
}
