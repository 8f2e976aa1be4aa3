//! The ConfigMaps or Secrets that the pods of this node use, so that their containers start without the API server.
//!
//! A node may read only the objects of its pods, so each object has a watch of its own, which ends with its last user. The
//! first read of each pod goes to the server, because a watch may not have delivered a change that was made before the pod.
//!
//! Upstream: `pkg/kubelet/util/manager`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ::controller_runtime::failure::is_not_found;
use ::controller_runtime::{Client, ObjectKey, ResourceType, TypedWatcher, WatchSource, WatcherEvent};
use k8s_openapi::Metadata;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::request::{SHORT, within};

/// Watches for each kind. Each takes one of the server's connections, which all nodes share. Further objects are read
/// whenever a pod needs them.
const WATCHES_MAX: usize = 128;
/// How long a read waits for the server if the object is known.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long known objects are not read after such a wait, so that a pod with many of them waits once.
const SILENCE: Duration = Duration::from_secs(10);

/// A ConfigMap or a Secret.
pub trait ConfigMapOrSecret:
    Metadata<Ty = ObjectMeta> + DeserializeOwned + Clone + Send + Sync + 'static
{
    fn resource() -> ResourceType;
    fn is_immutable(&self) -> bool;
}

impl ConfigMapOrSecret for ConfigMap {
    fn resource() -> ResourceType {
        ResourceType::of::<Self>()
    }

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

impl ConfigMapOrSecret for Secret {
    fn resource() -> ResourceType {
        ResourceType::of::<Self>()
    }

    fn is_immutable(&self) -> bool {
        self.immutable == Some(true)
    }
}

/// The objects of one kind. Clones share them.
#[derive(Clone)]
pub struct WatchedObjects<K> {
    client: Client,
    state: Arc<Mutex<WatchedObjectsState<K>>>,
    shutdown: CancellationToken,
}

struct WatchedObjectsState<K> {
    /// The pods whose objects are kept, by uid. Each is notified when one of its objects changes.
    pods: BTreeMap<String, Arc<Notify>>,
    entries: BTreeMap<ObjectKey, WatchedEntry<K>>,
    silent_until: Option<Instant>,
}

struct WatchedEntry<K> {
    /// `None` if the object does not exist.
    object: Option<Arc<K>>,
    /// The pods that have read the object.
    users: BTreeMap<String, Arc<Notify>>,
    /// Dropping it ends the watch. An immutable object has none.
    watch: Option<DropGuard>,
}

/// What the cache has for a pod.
struct CacheLookup<K> {
    object: Option<Arc<K>>,
    /// Whether the server need not be asked.
    is_enough: bool,
}

impl<K: ConfigMapOrSecret> WatchedObjects<K> {
    pub fn new(client: Client, shutdown: CancellationToken) -> Self {
        let state = WatchedObjectsState {
            pods: BTreeMap::new(),
            entries: BTreeMap::new(),
            silent_until: None,
        };

        WatchedObjects {
            client,
            state: Arc::new(Mutex::new(state)),
            shutdown,
        }
    }

    /// Keeps the objects that the pod reads from now on, until [`WatchedObjects::forget`].
    pub fn register(&self, pod_uid: &str, changed: &Arc<Notify>) {
        self.lock().pods.insert(pod_uid.to_owned(), Arc::clone(changed));
    }

    /// Removes the objects that only this pod has used.
    pub fn forget(&self, pod_uid: &str) {
        let mut state = self.lock();
        state.pods.remove(pod_uid);

        state.entries.retain(|_, entry| {
            entry.users.remove(pod_uid);
            !entry.users.is_empty()
        });
    }

    /// Whether the object is kept for this pod.
    pub fn has(&self, pod_uid: &str, key: &ObjectKey) -> bool {
        self.lock()
            .entries
            .get(key)
            .is_some_and(|entry| entry.users.contains_key(pod_uid))
    }

    /// Returns an object for a pod, if it exists. The last known state stands in for an answer of the server.
    pub async fn get(&self, pod_uid: &str, key: &ObjectKey) -> Result<Option<K>, kube::Error> {
        let Some(known) = self.known(pod_uid, key) else {
            let object = self.read(key).await?;
            return Ok(self.keep(pod_uid, key, object, None));
        };

        if !known.is_enough {
            match tokio::time::timeout(PATIENCE, self.read(key)).await {
                Ok(Ok(object)) => return Ok(self.keep(pod_uid, key, object, Some(position(&known.object)))),
                Ok(Err(error)) => {
                    tracing::debug!(%error, %key, "failed to read an object, using its known state")
                }
                Err(_) => self.lock().silent_until = Some(Instant::now() + SILENCE),
            }
        }

        let mut state = self.lock();
        let changed = state.pods.get(pod_uid).cloned();

        let Some(entry) = state.entries.get_mut(key) else {
            return Ok(known.object.as_deref().cloned());
        };

        entry
            .users
            .extend(changed.map(|changed| (pod_uid.to_owned(), changed)));

        Ok(entry.object.as_deref().cloned())
    }

    /// `None` also if the pod has not read the object yet and no watch follows it: it may have been replaced long ago.
    fn known(&self, pod_uid: &str, key: &ObjectKey) -> Option<CacheLookup<K>> {
        let state = self.lock();
        let entry = state.entries.get(key)?;
        let is_user = entry.users.contains_key(pod_uid);
        let is_watched = entry.watch.is_some();
        let is_silent = state.silent_until.is_some_and(|until| Instant::now() < until);

        let known = CacheLookup {
            object: entry.object.clone(),
            is_enough: is_silent || (is_user && is_watched),
        };

        (is_user || is_watched).then_some(known)
    }

    async fn read(&self, key: &ObjectKey) -> Result<Option<Arc<K>>, kube::Error> {
        match within(
            SHORT,
            self.client.get::<K>(&K::resource(), &key.namespace, &key.name),
        )
        .await
        {
            Err(error) if is_not_found(&error) => Ok(None),
            read => read.map(|object| Some(Arc::new(object))),
        }
    }

    /// Stores an answer of the server, and returns the newest state. `before` is the position of the object that was known
    /// when the request began.
    fn keep(&self, pod_uid: &str, key: &ObjectKey, read: Option<Arc<K>>, before: Option<u64>) -> Option<K> {
        let mut state = self.lock();

        let Some(changed) = state.pods.get(pod_uid).cloned() else {
            return read.as_deref().cloned();
        };

        let watches = state
            .entries
            .values()
            .filter(|entry| entry.watch.is_some())
            .count();

        let new = || WatchedEntry {
            object: read.clone(),
            users: BTreeMap::new(),
            watch: None,
        };

        let entry = state.entries.entry(key.clone()).or_insert_with(new);
        let may_watch = entry.watch.is_some() || watches < WATCHES_MAX;
        let present = position(&entry.object);
        let is_overtaken = Some(present) != before && present > position(&read);

        if !is_overtaken && entry.set(read) {
            // The watch lags behind, and would deliver older states. A new one begins with a list.
            entry.watch = None;
        }

        entry.users.insert(pod_uid.to_owned(), changed);

        if may_watch && entry.watch.is_none() && !entry.is_immutable() {
            let stop = self.shutdown.child_token();
            let all = self.clone();
            let key = key.clone();
            let stopped = stop.clone();
            let follow = move || all.clone().follow(key.clone(), stopped.clone());
            tasks::spawn(::controller_runtime::panics::retrying("object-watch", follow));
            entry.watch = Some(stop.drop_guard());
        }

        entry.object.as_deref().cloned()
    }

    async fn follow(self, key: ObjectKey, stop: CancellationToken) {
        let selector = format!("metadata.name={}", key.name);

        let source = WatchSource::all(&K::resource())
            .namespace(&key.namespace)
            .fields(&selector);

        let mut watch = TypedWatcher::<K>::new(self.client.clone(), source);
        let is_it = |object: &K| object.metadata().name.as_ref() == Some(&key.name);

        while let Some(event) = stop.run_until_cancelled(watch.next()).await {
            let object = match event {
                WatcherEvent::Listed(all) if !watch.unreadable().contains_key(&key) => {
                    all.into_iter().find(is_it)
                }
                WatcherEvent::Applied(object) if is_it(&object) => Some(object),
                WatcherEvent::Deleted(object) if is_it(&object) => None,
                _ => continue,
            };

            let mut state = self.lock();

            // A watch is replaced under the lock, so an old one cannot write after a newer answer.
            let Some(entry) = state.entries.get_mut(&key).filter(|_| !stop.is_cancelled()) else {
                return;
            };

            entry.set(object.map(Arc::new));

            if entry.is_immutable() {
                entry.watch = None;
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, WatchedObjectsState<K>> {
        self.state.lock()
    }
}

impl<K: ConfigMapOrSecret> WatchedEntry<K> {
    /// Returns whether that is a change.
    fn set(&mut self, object: Option<Arc<K>>) -> bool {
        let is_change = self.object.as_deref().map(K::metadata) != object.as_deref().map(K::metadata);
        self.object = object;

        if is_change {
            self.users.values().for_each(|changed| changed.notify_one());
        }

        is_change
    }

    fn is_immutable(&self) -> bool {
        self.object.as_deref().is_some_and(K::is_immutable)
    }
}

/// The resource version as a number; zero if the object does not exist.
fn position<K: ConfigMapOrSecret>(object: &Option<Arc<K>>) -> u64 {
    let version = object
        .as_deref()
        .and_then(|object| object.metadata().resource_version.as_deref());

    version.and_then(|version| version.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests;
