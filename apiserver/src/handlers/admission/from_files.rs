//! Caches a value that admission derives from a folder of manifests. The value is computed once after each change of the files.
//!
//! Upstream: `k8s.io/apiserver/pkg/admission/plugin/policy/manifest/source`.

use crate::config_files::ManifestFolder;
use schema::Tree;
use std::sync::Arc;

use parking_lot::Mutex;

/// A value that is made from all objects of a folder.
pub(super) struct FolderValue<T> {
    folder: Arc<ManifestFolder>,
    known: Mutex<Option<Derived<T>>>,
}

struct Derived<T> {
    objects: Arc<Vec<Tree>>,
    value: Arc<T>,
}

impl<T> FolderValue<T> {
    pub(super) fn new(folder: Arc<ManifestFolder>) -> Self {
        Self {
            folder,
            known: Mutex::new(None),
        }
    }

    /// The value for the objects that the folder has now.
    pub(super) fn current(&self, make: impl FnOnce(&[Tree]) -> T) -> Arc<T> {
        let mut known = self.known.lock();
        let objects = self.folder.objects();

        if let Some(known) = &*known
            && Arc::ptr_eq(&known.objects, &objects)
        {
            return known.value.clone();
        }

        let value = Arc::new(make(&objects));

        *known = Some(Derived {
            objects,
            value: value.clone(),
        });

        value
    }
}
