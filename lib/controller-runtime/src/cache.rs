//! A local copy of one collection that lags slightly behind the server, decoded once for all readers.
//!
//! Only the reflector writes to it. Readers get `Arc`s. Listeners are called after a change can be read, and
//! only ever add keys to queues. [`UntypedCache`] holds the objects without their type, so that it is compiled once
//! and not per kind.
//!
//! An object that cannot be decoded keeps its last readable state. If it has none, readers do not find it, and
//! [`Cache::is_unreadable`] tells them that it exists.
//!
//! Upstream: `k8s.io/client-go/tools/cache`.

mod index;

use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use api_objects::selector::{LabelSelector, includes};
use futures::StreamExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::index::{IndexedObjects, ObjectSlot};
use crate::client::Client;
use crate::decoded::DecodeCache;
use crate::listeners::{CacheListener, CacheListeners};
use crate::metadata::{Labels, ObjectKey, position};
use crate::object::{ReflectedObject, UnreadableObjects, decode, typed};
use crate::reflector::{OBJECTS_A_TURN, ReflectorEvent, WatchSource, follow, follow_from};

static VISITED: AtomicU64 = AtomicU64::new(0);

/// The number of objects that the searches in all caches of this process have looked at.
pub fn visited() -> u64 {
    VISITED.load(Ordering::Relaxed)
}

/// One change. `old` is missing for a new object, `new` for a deleted one.
#[allow(missing_docs, reason = "described above")]
pub struct CacheChange<'a, T> {
    pub old: Option<&'a Arc<T>>,
    pub new: Option<&'a Arc<T>>,
}

impl<'a, T> CacheChange<'a, T> {
    /// The new state of the object, or the last one before it was deleted.
    pub fn latest(&self) -> &'a Arc<T> {
        self.new.or(self.old).expect("a change has a side")
    }
}

/// The local copy of one collection. Clones share it.
pub struct Cache<T> {
    store: Arc<UntypedCache>,
    object: PhantomData<fn() -> T>,
}

impl<T> Clone for Cache<T> {
    fn clone(&self) -> Self {
        Cache {
            store: Arc::clone(&self.store),
            object: PhantomData,
        }
    }
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Cache::new()
    }
}

impl<T> Cache<T> {
    /// An empty copy. [`Cache::follow`] fills it.
    pub fn new() -> Cache<T> {
        Cache {
            store: Arc::default(),
            object: PhantomData,
        }
    }

    /// Waits until the first list has been read.
    pub fn synced(&self) -> BoxFuture<'static, ()> {
        Arc::clone(&self.store).synced()
    }

    /// The copy contains every change up to this position.
    pub fn position(&self) -> u64 {
        self.store.position()
    }

    /// Number of objects.
    pub fn count(&self) -> usize {
        self.store.read().objects.all().len()
    }

    /// Number of objects in a [group](Cache::group).
    pub fn count_group(&self, group: &str) -> usize {
        self.store.read().objects.group(group).len()
    }

    /// Whether an object exists whose present state cannot be decoded. A reader that deletes something because it does not
    /// find an object asks this first.
    pub fn is_unreadable(&self, key: &ObjectKey) -> bool {
        self.store.read().unreadable.contains_key(key)
    }

    /// Whether [`Cache::is_unreadable`] holds for an object of this namespace.
    pub fn has_unreadable(&self, namespace: &str) -> bool {
        let state = self.store.read();

        state
            .unreadable
            .range(ObjectKey::new(namespace, "")..)
            .next()
            .is_some_and(|(key, _)| key.namespace == namespace)
    }

    pub(crate) fn store(&self) -> &UntypedCache {
        &self.store
    }
}

impl<T: ReflectedObject + DeserializeOwned> Cache<T> {
    /// Keeps the copy up to date until cancelled.
    pub fn follow(
        &self,
        client: Client,
        source: WatchSource,
        cancel: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Arc::clone(&self.store).follow(follow(client, source, decode::<T>), cancel)
    }

    /// Like [`Cache::follow`], with the objects that other caches of the same source have decoded. If one of them still waits
    /// for its first list, both use that list, although it may have begun before this call.
    pub fn follow_sharing(
        &self,
        decoded: &DecodeCache<T>,
        client: Client,
        mut source: WatchSource,
        cancel: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        source.versions = Some(Arc::clone(&decoded.versions));
        let updates = follow_from(client, source, decode::<T>, Some(decoded.join_first_list()));

        Arc::clone(&self.store).follow(updates, cancel)
    }
}

impl<T: ReflectedObject> Cache<T> {
    /// Adds or replaces an object, for a cache that follows no server.
    pub fn insert(&self, object: T) {
        self.store.put(&object.key(), Arc::new(object));
    }

    /// Removes an object, for a cache that follows no server.
    pub fn remove(&self, key: &ObjectKey) {
        self.store.remove(key, 0);
    }

    /// Calls `listener` after each change. The listener must not block. A call that panics is repeated.
    pub fn on_change(&self, listener: impl Fn(&CacheChange<'_, T>) + Send + Sync + 'static) {
        self.store.listeners.add(untyped(listener));
    }

    /// Like [`Cache::on_change`], but not for the objects of the first list. It suits a listener that only queues keys which the
    /// first list of another cache queues anyway, for a controller that waits for both.
    pub fn on_later_change(&self, listener: impl Fn(&CacheChange<'_, T>) + Send + Sync + 'static) {
        self.store.listeners.add_for_later(untyped(listener));
    }

    /// One object.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<T>> {
        self.store.get(key).map(typed)
    }

    /// All objects in the order of their keys.
    pub fn all(&self) -> Vec<Arc<T>> {
        self.select(CacheQuery::All)
    }

    /// The objects of one namespace in the order of their names.
    pub fn in_namespace(&self, namespace: &str) -> Vec<Arc<T>> {
        self.select(CacheQuery::Namespace(namespace))
    }

    /// The objects whose [`View::groups`](crate::View::groups) contain this group.
    pub fn group(&self, group: &str) -> Vec<Arc<T>> {
        self.select(CacheQuery::Group(group))
    }

    /// The objects of a namespace that have all of these labels, in the order of their names.
    pub fn labelled(&self, namespace: &str, labels: &Labels) -> Vec<Arc<T>> {
        self.select(CacheQuery::Labelled(namespace, labels))
    }

    /// The objects of a namespace that a selector matches, in the order of their names. Only a selector without `matchLabels`
    /// and without the operator `In` reads the whole namespace.
    pub fn matching(&self, namespace: &str, selector: &LabelSelector) -> Vec<Arc<T>> {
        self.select(CacheQuery::Matching(namespace, selector))
    }

    /// The objects of a namespace that [require](crate::View::required_labels) no other labels than these, in the order of their
    /// names. The caller checks the rest of their selectors.
    pub fn selecting(&self, namespace: &str, labels: &Labels) -> Vec<Arc<T>> {
        self.select(CacheQuery::Selecting(namespace, labels))
    }

    fn select(&self, selection: CacheQuery<'_>) -> Vec<Arc<T>> {
        let mut selected = Vec::new();

        self.store
            .select(selection, &mut |object| selected.push(typed(object)));

        selected
    }
}

fn untyped<T: ReflectedObject>(
    listener: impl Fn(&CacheChange<'_, T>) + Send + Sync + 'static,
) -> CacheListener {
    Box::new(move |old, new| {
        let old = old.map(|old| typed(Arc::clone(old)));
        let new = new.map(|new| typed(Arc::clone(new)));

        listener(&CacheChange {
            old: old.as_ref(),
            new: new.as_ref(),
        });
    })
}

#[derive(Clone, Copy)]
enum CacheQuery<'a> {
    All,
    Namespace(&'a str),
    Group(&'a str),
    Labelled(&'a str, &'a Labels),
    Matching(&'a str, &'a LabelSelector),
    Selecting(&'a str, &'a Labels),
}

/// The objects of a cache without their type.
#[derive(Default)]
pub(crate) struct UntypedCache {
    state: RwLock<CacheState>,
    listeners: CacheListeners,
    synced: watch::Sender<bool>,
}

#[derive(Default)]
struct CacheState {
    objects: IndexedObjects,
    unreadable: UnreadableObjects,
    position: u64,
}

/// Removes the listeners when no more changes can come. They often own this cache or one whose listeners do, so a former
/// leader would keep all its objects.
struct ListenersGuard(Arc<UntypedCache>);

impl Drop for ListenersGuard {
    fn drop(&mut self) {
        self.0.listeners.clear();
    }
}

impl UntypedCache {
    fn synced(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // The sender lives as long as `self`, so that only the first list ends the wait.
            let _ = self.synced.subscribe().wait_for(|synced| *synced).await;
        })
    }

    fn follow(
        self: Arc<Self>,
        mut updates: BoxStream<'static, ReflectorEvent>,
        cancel: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        let following = ListenersGuard(Arc::clone(&self));

        Box::pin(async move {
            let _following = following;

            let apply = async {
                self.fill(updates.next().await.expect("the stream of updates does not end"))
                    .await;

                loop {
                    let due = self.listeners.due();

                    tokio::select! {
                        biased;
                        Some(()) = OptionFuture::from(due.map(tokio::time::sleep_until)) => self.listeners.repeat(),
                        update = updates.next() => self.apply(update.expect("the stream of updates does not end")),
                    }
                }
            };

            tokio::select! {
                biased;
                () = cancel.cancelled() => {}
                () = apply => {}
            }
        })
    }

    /// Applies the first list. The listeners of a large one take a second, in which the other tasks of the thread have to run.
    async fn fill(&self, update: ReflectorEvent) {
        let is_empty = self.read().objects.all().is_empty();

        let (objects, unreadable, position) = match update {
            ReflectorEvent::Replace(objects, unreadable, position) if is_empty => {
                (objects, unreadable, position)
            }
            update => return self.apply(update),
        };

        let objects = IndexedObjects::of(objects);
        let slots: Vec<ObjectSlot> = objects.all().iter().cloned().collect();

        *self.write() = CacheState {
            objects,
            unreadable,
            position,
        };

        for (index, slot) in slots.iter().enumerate() {
            self.listeners.notify_listed(slot.key(), &slot.object());

            if (index + 1).is_multiple_of(OBJECTS_A_TURN) {
                tokio::task::yield_now().await;
            }
        }

        self.synced.send_replace(true);
    }

    pub(crate) fn apply(&self, update: ReflectorEvent) {
        match update {
            ReflectorEvent::Replace(objects, unreadable, position) => {
                self.replace(objects, unreadable, position)
            }
            ReflectorEvent::Unreadable(key, uid, position) => {
                self.write().unreadable.insert(key, uid);
                self.advance(position);
            }
            ReflectorEvent::Put(object) => self.put(&object.key(), object),
            ReflectorEvent::Remove(object) => self.remove(&object.key(), position(object.resource_version())),
            ReflectorEvent::Advance(position) => self.advance(position),
        }
    }

    fn replace(&self, objects: Vec<Arc<dyn ReflectedObject>>, unreadable: UnreadableObjects, position: u64) {
        let mut incoming: Vec<_> = objects.into_iter().map(|object| (object.key(), object)).collect();
        incoming.sort_by(|(one, _), (other, _)| one.cmp(other));

        let is_deleted = |old: &&ObjectSlot| {
            incoming.binary_search_by(|(key, _)| key.cmp(old.key())).is_err()
                && unreadable
                    .get(old.key())
                    .is_none_or(|uid| uid != old.object().uid())
        };

        let deleted: Vec<ObjectKey> = self
            .read()
            .objects
            .all()
            .iter()
            .filter(is_deleted)
            .map(ObjectSlot::key)
            .cloned()
            .collect();

        for key in deleted {
            self.remove(&key, 0);
        }

        self.write().unreadable.extend(unreadable.clone());

        for (key, object) in incoming {
            self.put(&key, object);
        }

        self.write().unreadable = unreadable;
        self.advance(position);
        self.synced.send_replace(true);
    }

    fn put(&self, key: &ObjectKey, object: Arc<dyn ReflectedObject>) {
        let old = {
            let mut state = self.write();

            // Before the listeners run, so that a reconcile that they cause finds the position it waits for.
            state.position = state.position.max(position(object.resource_version()));
            state.unreadable.remove(key);
            state.objects.insert(key, &object)
        };

        let unchanged = old.as_ref().is_some_and(|old| {
            old.resource_version() == object.resource_version() && old.uid() == object.uid()
        });

        if !unchanged {
            self.listeners.notify(key, old.as_ref(), Some(&object));
        }
    }

    fn remove(&self, key: &ObjectKey, position: u64) {
        let old = {
            let mut state = self.write();
            state.position = state.position.max(position);
            state.unreadable.remove(key);
            state.objects.remove(key)
        };

        if let Some(old) = old {
            self.listeners.notify(key, Some(&old), None);
        }
    }

    fn advance(&self, position: u64) {
        let mut state = self.write();
        state.position = state.position.max(position);
    }

    pub(crate) fn position(&self) -> u64 {
        self.read().position
    }

    /// Whether an unreadable object has the name of `owner`, or a name that was generated from it.
    pub(crate) fn has_unreadable_of(&self, owner: &ObjectKey) -> bool {
        let state = self.read();

        if state.unreadable.is_empty() {
            return false;
        }

        let rests = state.unreadable.range(owner..).map_while(|(key, _)| {
            key.name
                .strip_prefix(&owner.name)
                .filter(|_| key.namespace == owner.namespace)
        });

        rests
            .into_iter()
            .any(|rest| rest.is_empty() || rest.starts_with('-'))
    }

    pub(crate) fn get(&self, key: &ObjectKey) -> Option<Arc<dyn ReflectedObject>> {
        self.read().objects.get(key).map(ObjectSlot::object)
    }

    fn select(&self, selection: CacheQuery<'_>, take: &mut dyn FnMut(Arc<dyn ReflectedObject>)) {
        let objects = &self.read().objects;
        let mut visited = 0;

        if objects.all().is_empty() {
            return;
        }

        let visit = |slot: &ObjectSlot| {
            let object = slot.object();
            visited += 1;

            if selection.accepts(slot.key(), &*object) {
                take(object);
            }
        };

        match selection {
            CacheQuery::All => objects.all().iter().for_each(visit),
            CacheQuery::Namespace(namespace) => objects.in_namespace(namespace).for_each(visit),
            CacheQuery::Group(group) => objects.group(group).iter().for_each(visit),
            CacheQuery::Labelled(namespace, labels) => match objects.labelled(namespace, labels) {
                Some(candidates) => candidates.iter().for_each(visit),
                None => objects.in_namespace(namespace).for_each(visit),
            },
            CacheQuery::Matching(namespace, selector) => match objects.matching(namespace, selector) {
                Some(candidates) => candidates.into_iter().for_each(visit),
                None => objects.in_namespace(namespace).for_each(visit),
            },
            CacheQuery::Selecting(namespace, labels) => {
                objects.selecting(namespace, labels).into_iter().for_each(visit)
            }
        }

        VISITED.fetch_add(visited, Ordering::Relaxed);
    }

    fn read(&self) -> RwLockReadGuard<'_, CacheState> {
        self.state.read().expect("no writer panics")
    }

    fn write(&self) -> RwLockWriteGuard<'_, CacheState> {
        self.state.write().expect("no writer panics")
    }
}

impl CacheQuery<'_> {
    /// Whether a candidate from an index is selected.
    fn accepts(self, key: &ObjectKey, object: &dyn ReflectedObject) -> bool {
        match self {
            CacheQuery::All | CacheQuery::Namespace(_) | CacheQuery::Group(_) => true,
            CacheQuery::Labelled(namespace, required) => {
                key.namespace == namespace
                    && object
                        .labels()
                        .map_or(required.is_empty(), |own| includes(own, required))
            }
            CacheQuery::Matching(namespace, selector) => {
                key.namespace == namespace && selector.matches(object.labels().unwrap_or(&Labels::new()))
            }
            CacheQuery::Selecting(namespace, labels) => {
                key.namespace == namespace
                    && object
                        .required_labels()
                        .is_none_or(|required| includes(labels, required))
            }
        }
    }
}
