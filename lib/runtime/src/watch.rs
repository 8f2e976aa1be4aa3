//! Follows a collection in types of `k8s-openapi`, for components that react to each change.
//!
//! Those that need the present objects instead use a [`Cache`](crate::Cache) of [`Typed`] objects.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::Metadata;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::de::DeserializeOwned;

use crate::client::Client;
use crate::follow::{Source, Unreadable, Update, follow};
use crate::metadata::Key;
use crate::object::{Object, Typed, decode, typed};

/// A change of a followed collection.
#[derive(Debug, Clone, PartialEq)]
pub enum Event<K> {
    /// All objects that exist. It is the first event, and comes again when the server no longer has the
    /// changes since the last one: objects that are missing in it were deleted, except
    /// those of [`Watch::unreadable`].
    Listed(Vec<K>),
    /// An object was created or changed.
    Applied(K),
    /// An object was deleted. This is its last state.
    Deleted(K),
}

/// The changes of a collection. It sends requests only while [`Watch::next`] is polled.
pub struct Watch<K> {
    updates: BoxStream<'static, Update>,
    unreadable: Unreadable,
    object: PhantomData<fn() -> K>,
}

impl<K: Metadata<Ty = ObjectMeta> + DeserializeOwned + Send + Sync + 'static> Watch<K> {
    /// Follows the objects that `source` selects.
    pub fn new(client: Client, source: Source) -> Watch<K> {
        Watch {
            updates: follow(client, source, decode::<Typed<K>>),
            unreadable: Unreadable::new(),
            object: PhantomData,
        }
    }

    /// The keys and uids of the objects that the last [`Event::Listed`] lacks because they cannot be decoded.
    pub fn unreadable(&self) -> &BTreeMap<Key, String> {
        &self.unreadable
    }

    /// Waits for the next change. Failures are retried for ever. Cancel safe: a `select!` loop loses no
    /// change.
    pub async fn next(&mut self) -> Event<K> {
        loop {
            match self.updates.next().await.expect("the stream of updates does not end") {
                Update::Replace(objects, unreadable, _) => {
                    self.unreadable = unreadable;
                    return Event::Listed(objects.into_iter().map(object).collect());
                }
                Update::Put(put) => return Event::Applied(object(put)),
                Update::Remove(removed) => return Event::Deleted(object(removed)),
                Update::Advance(_) | Update::Unreadable(..) => {}
            }
        }
    }
}

fn object<K: Metadata<Ty = ObjectMeta> + Send + Sync + 'static>(object: Arc<dyn Object>) -> K {
    let object = typed::<Typed<K>>(object);
    Arc::into_inner(object).expect("the stream keeps no reference").0
}
