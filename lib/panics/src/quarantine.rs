//! Remembers the objects whose changes made a component start again, so that the next attempt leaves them out.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::{Abandoned, STABLE};

/// Panics after which an object is set aside. The cause of the first one may be in the state that other objects have left.
const PANICS_MAX: u32 = 2;
/// Number of objects that are remembered. The one whose last panic is the oldest is forgotten first.
const OBJECTS_MAX: usize = 4096;

type PanicsByUid = Mutex<BTreeMap<String, Panics>>;

/// The quarantines of this process that have set an object aside.
static IN_USE: Mutex<Vec<Weak<PanicsByUid>>> = Mutex::new(Vec::new());

/// The objects that caused panics in one component, by their uids. Clones share them.
#[derive(Clone, Default)]
pub struct Quarantine(Arc<PanicsByUid>);

struct Panics {
    count: u32,
    last: Instant,
    /// The name of the object, until it is tried again.
    set_aside: Option<String>,
}

/// The objects that the running components of this process leave out, with their uids and names. They may have been deleted.
pub fn set_aside() -> BTreeMap<String, String> {
    let in_use = IN_USE.lock().clone();
    let mut found = BTreeMap::new();

    for quarantine in in_use.iter().filter_map(Weak::upgrade).map(Quarantine) {
        let objects = quarantine.lock();

        found.extend(
            objects
                .iter()
                .filter_map(|(uid, panics)| Some((uid.clone(), panics.set_aside.clone()?))),
        );
    }

    found
}

impl Quarantine {
    /// Whether the component must leave the object out. After ten minutes, its next change is tried.
    pub fn has(&self, uid: &str) -> bool {
        self.lock().get_mut(uid).is_some_and(|panics| {
            if panics.last.elapsed() >= STABLE {
                panics.set_aside = None;
            }

            panics.set_aside.is_some()
        })
    }

    /// Runs work that changes the shared state for one object. A panic counts against the object, and continues.
    pub fn blaming<T>(&self, uid: &str, subject: impl Display, work: impl FnOnce() -> T) -> T {
        std::panic::catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
            if !panic.is::<Abandoned>() {
                self.blame(uid, subject);
            }

            std::panic::resume_unwind(panic)
        })
    }

    fn blame(&self, uid: &str, subject: impl Display) {
        let mut all = self.lock();
        let last = Instant::now();
        let count = all.remove(uid).map_or(1, |before| before.count.saturating_add(1));

        if all.len() == OBJECTS_MAX
            && let Some(oldest) = all
                .iter()
                .min_by_key(|(_, panics)| panics.last)
                .map(|(uid, _)| uid.clone())
        {
            all.remove(&oldest);
        }

        let set_aside = (count >= PANICS_MAX).then(|| subject.to_string());

        all.insert(
            uid.to_owned(),
            Panics {
                count,
                last,
                set_aside,
            },
        );

        drop(all);

        if count >= PANICS_MAX {
            let mut in_use = IN_USE.lock();
            let own = Arc::downgrade(&self.0);
            in_use.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&own));
            in_use.push(own);
            tracing::error!(object = %subject, uid, "setting aside an object that causes panics");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Panics>> {
        self.0.lock()
    }
}

#[tokio::test(start_paused = true)]
async fn an_object_is_set_aside_after_its_second_panic_and_tried_again_later() {
    let quarantine = Quarantine::default();

    let fail = || {
        crate::contain("quarantine", "", || {
            quarantine.blaming("a", "", || panic!("an injected fault"))
        })
    };

    assert!(fail().is_none() && !quarantine.has("a"));

    // An object may be accepted in a list, and fail at each change.
    quarantine.blaming("a", "", || ());
    assert!(fail().is_none() && quarantine.has("a") && !quarantine.has("b"));
    tokio::time::advance(STABLE).await;
    assert!(set_aside().contains_key("a"), "it stays out until it changes");
    assert!(!quarantine.has("a"));
    assert!(!set_aside().contains_key("a"));
    assert!(fail().is_none() && quarantine.has("a"));
    drop(quarantine);
    assert!(!set_aside().contains_key("a"), "its component has ended");
}
