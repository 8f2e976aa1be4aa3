//! Follows a collection in types of `k8s-openapi`, for components that react to each change.
//!
//! Those that need the present objects instead use a [`Cache`](crate::Cache) of [`TypedObject`] objects.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::metadata::ObjectKey;
use crate::object::{ReflectedObject, TypedObject, UnreadableObjects, decode, typed};
use crate::reflector::{ReflectorEvent, WatchSource, follow};

/// A change of a followed collection.
#[derive(Debug, Clone, PartialEq)]
pub enum WatcherEvent<K> {
    /// All objects that exist. It is the first event, and comes again when the server no longer has the
    /// changes since the last one: objects that are missing in it were deleted, except
    /// those of [`TypedWatcher::unreadable`].
    Listed(Vec<K>),
    /// An object was created or changed.
    Applied(K),
    /// An object was deleted. This is its last state.
    Deleted(K),
}

/// The changes of a collection. It sends requests only while [`TypedWatcher::next`] is polled.
pub struct TypedWatcher<K> {
    updates: BoxStream<'static, ReflectorEvent>,
    unreadable: UnreadableObjects,
    object: PhantomData<fn() -> K>,
}

impl<K: Metadata<Ty = ObjectMeta> + DeserializeOwned + Send + Sync + 'static> TypedWatcher<K> {
    /// Follows the objects that `source` selects.
    pub fn new(client: Client, source: WatchSource) -> TypedWatcher<K> {
        TypedWatcher {
            updates: follow(client, source, decode::<TypedObject<K>>),
            unreadable: UnreadableObjects::new(),
            object: PhantomData,
        }
    }

    /// The keys and uids of the objects that the last [`WatcherEvent::Listed`] lacks because they cannot be decoded.
    pub fn unreadable(&self) -> &BTreeMap<ObjectKey, String> {
        &self.unreadable
    }

    /// Waits for the next change. Failures are retried for ever. Cancel safe: a `select!` loop loses no
    /// change.
    pub async fn next(&mut self) -> WatcherEvent<K> {
        loop {
            match self
                .updates
                .next()
                .await
                .expect("the stream of updates does not end")
            {
                ReflectorEvent::Replace(objects, unreadable, _) => {
                    self.unreadable = unreadable;
                    return WatcherEvent::Listed(objects.into_iter().map(object).collect());
                }
                ReflectorEvent::Put(put) => return WatcherEvent::Applied(object(put)),
                ReflectorEvent::Remove(removed) => return WatcherEvent::Deleted(object(removed)),
                ReflectorEvent::Advance(_) | ReflectorEvent::Unreadable(..) => {}
            }
        }
    }
}

fn object<K: Metadata<Ty = ObjectMeta> + Send + Sync + 'static>(object: Arc<dyn ReflectedObject>) -> K {
    let object = typed::<TypedObject<K>>(object);
    Arc::into_inner(object).expect("the stream keeps no reference").0
}
