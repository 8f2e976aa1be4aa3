//! The listeners of a cache. If one panics, only its call for that object is lost, and the call is repeated with back-off.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard, RwLock};
use tokio::time::Instant;

use crate::metadata::ObjectKey;
use crate::object::ReflectedObject;

/// The state of an object before or after a change.
pub(crate) type MaybeObject<'a> = Option<&'a Arc<dyn ReflectedObject>>;
pub(crate) type CacheListener = Box<dyn Fn(MaybeObject<'_>, MaybeObject<'_>) + Send + Sync>;

#[derive(Default)]
pub(crate) struct CacheListeners {
    all: RwLock<Vec<AddedListener>>,
    /// At most one call for each object and listener.
    missed: Mutex<BTreeMap<(ObjectKey, usize), MissedCall>>,
}

struct AddedListener {
    listener: CacheListener,
    wants_first_list: bool,
}

/// A call that panicked. Later changes of the object are merged into it.
struct MissedCall {
    old: Option<Arc<dyn ReflectedObject>>,
    new: Option<Arc<dyn ReflectedObject>>,
    failures: u32,
    due: Instant,
}

impl CacheListeners {
    pub(crate) fn add(&self, listener: CacheListener) {
        self.push(AddedListener {
            listener,
            wants_first_list: true,
        });
    }

    /// Adds a listener that is not called for the objects of the first list.
    pub(crate) fn add_for_later(&self, listener: CacheListener) {
        self.push(AddedListener {
            listener,
            wants_first_list: false,
        });
    }

    fn push(&self, listener: AddedListener) {
        self.all.write().push(listener);
    }

    pub(crate) fn clear(&self) {
        let all = std::mem::take(&mut *self.all.write());
        drop(all);
        self.missed().clear();
    }

    /// Reports an object of the first list.
    pub(crate) fn notify_listed(&self, key: &ObjectKey, object: &Arc<dyn ReflectedObject>) {
        let all = self.all.read();

        for (index, added) in all.iter().enumerate() {
            if added.wants_first_list {
                self.call((key, index, &added.listener), None, Some(object), 0);
            }
        }
    }

    pub(crate) fn notify(&self, key: &ObjectKey, old: MaybeObject<'_>, new: MaybeObject<'_>) {
        let has_missed = !self.missed().is_empty();

        for (index, AddedListener { listener, .. }) in self.all.read().iter().enumerate() {
            let missed = if has_missed {
                self.missed().remove(&(key.clone(), index))
            } else {
                None
            };

            match missed {
                // If the listener has never accepted the object, it may know a part of its last state.
                Some(MissedCall {
                    old: known, failures, ..
                }) if known.is_some() || new.is_some() => {
                    self.call((key, index, listener), known.as_ref(), new, failures);
                }
                missed => self.call(
                    (key, index, listener),
                    old,
                    new,
                    missed.map_or(0, |missed| missed.failures),
                ),
            }
        }
    }

    /// The time at which the next call is to be repeated.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.missed().values().map(|missed| missed.due).min()
    }

    /// Repeats the calls that are due.
    pub(crate) fn repeat(&self) {
        let all = self.all.read();
        let now = Instant::now();

        let due: Vec<_> = self
            .missed()
            .extract_if(.., |_, missed| missed.due <= now)
            .collect();

        for (
            (key, index),
            MissedCall {
                old, new, failures, ..
            },
        ) in due
        {
            self.call(
                (&key, index, &all[index].listener),
                old.as_ref(),
                new.as_ref(),
                failures,
            );
        }
    }

    fn call(
        &self,
        (key, index, listener): (&ObjectKey, usize, &CacheListener),
        old: MaybeObject<'_>,
        new: MaybeObject<'_>,
        failures: u32,
    ) {
        if panics::contain("event-handler", key, || listener(old, new)).is_none() {
            let failures = failures.saturating_add(1);
            let due = Instant::now() + panics::pause(failures);

            self.missed().insert(
                (key.clone(), index),
                MissedCall {
                    old: old.cloned(),
                    new: new.cloned(),
                    failures,
                    due,
                },
            );
        }
    }

    fn missed(&self) -> MutexGuard<'_, BTreeMap<(ObjectKey, usize), MissedCall>> {
        self.missed.lock()
    }
}
