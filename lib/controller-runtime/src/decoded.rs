//! Lets several caches of one collection use the same decoded objects.
//!
//! Each cache keeps its own watch, and skips the decoding of a version that another cache still has. Caches that start together
//! also use one first list.

use std::collections::HashMap;
use std::marker::PhantomData;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{OnceCell, Semaphore};

use crate::json;
use crate::object::{DecodeFn, ListedObjects, ReflectedObject};

/// The versions that the caches of one collection of one server have decoded. Clones share them.
#[derive(Debug, Clone, Default)]
pub struct DecodeCache<T> {
    pub(crate) versions: Arc<DecodedVersions>,
    /// Only the caches that wait for the list keep it alive.
    first_list: Arc<Mutex<Weak<FirstList>>>,
    object: PhantomData<fn() -> T>,
}

/// The list with which several caches begin. The first one to ask for it reads it.
pub(crate) type FirstList = OnceCell<ListedObjects>;

impl<T> DecodeCache<T> {
    /// A clone that shares versions, but no first list. A list may have begun before a cache joins it, so caches that start at
    /// unrelated times must not share one.
    #[must_use]
    pub fn with_own_list(&self) -> Self {
        Self {
            versions: Arc::clone(&self.versions),
            first_list: Arc::default(),
            object: PhantomData,
        }
    }

    /// The first list that another cache still waits for, or else a new one.
    pub(crate) fn join_first_list(&self) -> Arc<FirstList> {
        let mut current = self.first_list.lock();

        if let Some(list) = current.upgrade().filter(|list| !list.initialized()) {
            return list;
        }

        let list = Arc::default();
        *current = Arc::downgrade(&list);
        list
    }
}

#[derive(Debug)]
pub(crate) struct DecodedVersions {
    table: Mutex<VersionTable>,
    /// Caches list in turn. At the same time, one would block its thread at each object that the other one decodes.
    pub(crate) listing: Semaphore,
}

impl Default for DecodedVersions {
    fn default() -> Self {
        Self {
            table: Mutex::default(),
            listing: Semaphore::new(1),
        }
    }
}

#[derive(Debug, Default)]
struct VersionTable {
    by_position: HashMap<u64, Weak<dyn ReflectedObject>, foldhash::fast::FixedState>,
    /// The size from which the versions that no cache has are removed.
    sweep_at: usize,
}

impl DecodedVersions {
    pub(crate) fn decode(
        &self,
        text: &str,
        decode: DecodeFn,
    ) -> Result<Arc<dyn ReflectedObject>, serde_json::Error> {
        let Some(position) = json::position(text) else {
            return decode(text);
        };

        let mut table = self.lock();

        if let Some(known) = table.by_position.get(&position).and_then(Weak::upgrade) {
            drop(table);

            // The API does not promise that two objects have different resource versions.
            return if json::metadata_field(text, "uid") == Some(known.uid()) {
                Ok(known)
            } else {
                decode(text)
            };
        }

        // Under the lock, because the other cache gets the same version at the same time.
        let object = decode(text)?;

        if table.by_position.len() >= table.sweep_at {
            table.by_position.retain(|_, version| version.strong_count() > 0);
            let sweep_at = table.by_position.len() * 9 / 8 + 64;
            table.by_position.shrink_to(2 * sweep_at);
            table.sweep_at = sweep_at;
        }

        table.by_position.insert(position, Arc::downgrade(&object));
        Ok(object)
    }

    fn lock(&self) -> MutexGuard<'_, VersionTable> {
        self.table.lock()
    }
}

#[test]
fn a_version_is_decoded_once_and_forgotten_when_no_cache_has_it() {
    use k8s_openapi::api::core::v1::ConfigMap;
    let versions = DecodedVersions::default();

    let read = |uid: &str, version: u64| {
        let owners = r#"[{"apiVersion":"v1","kind":"Pod","name":"a","uid":"a"}]"#;

        let text = format!(
            r#"{{"metadata":{{"resourceVersion":"{version}","ownerReferences":{owners},"uid":"{uid}"}}}}"#
        );

        versions
            .decode(&text, crate::object::decode::<crate::TypedObject<ConfigMap>>)
            .unwrap()
    };

    let first = read("a", 1);
    assert!((2..1000).all(|version| read("a", version).resource_version() == version.to_string()));
    assert!(versions.lock().by_position.len() < 100);
    assert!(Arc::ptr_eq(&first, &read("a", 1)));
    assert_eq!(read("b", 1).uid(), "b");
}
