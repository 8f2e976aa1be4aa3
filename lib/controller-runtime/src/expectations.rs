//! Prevents a controller from repeating its writes because of a stale cache.
//!
//! After a controller has written for a key, it plans that key again only when the cache contains the writes:
//! creations up to the resource version of the answer, and deletions when the object is deleted or
//! terminating. Upstream counts the objects, and such a count could be reached by objects that another client
//! created; a resource version cannot.
//!
//! Upstream: `pkg/controller`.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use parking_lot::{Mutex, MutexGuard};

use crate::cache::{Cache, UntypedCache};
use crate::metadata::ObjectKey;

/// Time after which the cache is trusted even if it lacks a write, so that a lost event cannot block a key
/// for ever.
const TRUST_AFTER: SignedDuration = SignedDuration::from_mins(5);

#[derive(Debug, Default)]
struct PendingWrites {
    position: u64,
    /// Keys and uids of deleted objects.
    deleted: Vec<(ObjectKey, String)>,
    since: Option<Timestamp>,
}

/// For each key, the writes that the cache of the written kind must contain.
#[derive(Debug, Default)]
pub struct Expectations {
    keys: Mutex<BTreeMap<ObjectKey, PendingWrites>>,
}

impl Expectations {
    /// Records a write that the server answered with this position.
    pub fn wrote(&self, key: &ObjectKey, position: u64, now: Timestamp) {
        let mut keys = self.lock();
        let expected = keys.entry(key.clone()).or_default();
        expected.since = Some(now);
        expected.position = expected.position.max(position);
    }

    /// Records a deletion.
    pub fn deleted(&self, key: &ObjectKey, object: ObjectKey, uid: String, now: Timestamp) {
        let mut keys = self.lock();
        let expected = keys.entry(key.clone()).or_default();
        expected.since = Some(now);
        expected.deleted.push((object, uid));
    }

    /// Drops the expectations of a key whose object was deleted.
    pub fn forget(&self, key: &ObjectKey) {
        self.lock().remove(key);
    }

    /// Whether the cache contains all writes for this key. It does not while an object that is named after the key is
    /// unreadable: the controller would take it for missing, and create others without end.
    pub fn satisfied<T>(&self, key: &ObjectKey, cache: &Cache<T>, now: Timestamp) -> bool {
        self.satisfied_by(key, cache.store(), now)
    }

    fn satisfied_by(&self, key: &ObjectKey, store: &UntypedCache, now: Timestamp) -> bool {
        if store.has_unreadable_of(key) {
            return false;
        }

        let mut keys = self.lock();

        let Some(expected) = keys.get_mut(key) else {
            return true;
        };

        expected.deleted.retain(|(object, uid)| {
            store
                .get(object)
                .is_some_and(|object| object.uid() == uid && !object.deleting())
        });

        let complete = expected.deleted.is_empty() && store.position() >= expected.position;

        let expired = expected
            .since
            .is_some_and(|since| now.duration_since(since) > TRUST_AFTER);

        if complete || expired {
            keys.remove(key);
        }

        complete || expired
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ObjectKey, PendingWrites>> {
        self.keys.lock()
    }
}
