//! Records each `VolumeCopy` that a `Worker` has open. A lease keeps it from being unmounted, renamed and removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The leased directories, by the ids of their leases.
static LEASES: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// Ends when it is dropped.
#[derive(Debug)]
pub(super) struct DatasetLease {
    /// Also the name of the `Worker`'s scratch directories. No earlier process has used it.
    pub(super) id: String,
}

impl DatasetLease {
    pub(super) fn take(directory: &Path) -> Self {
        let mut all = leases();
        let mut ids = (jiff::Timestamp::now().as_nanosecond()..).map(|number| number.to_string());

        let id = ids
            .find(|id| !all.contains_key(id))
            .expect("the range has no end");

        all.insert(id.clone(), directory.to_owned());
        Self { id }
    }
}

impl Drop for DatasetLease {
    fn drop(&mut self) {
        leases().remove(&self.id);
    }
}

pub(super) fn exists(id: &str) -> bool {
    leases().contains_key(id)
}

pub(super) fn cover(directory: &Path) -> bool {
    leases().values().any(|leased| leased == directory)
}

fn leases() -> MutexGuard<'static, BTreeMap<String, PathBuf>> {
    LEASES.lock().unwrap_or_else(PoisonError::into_inner)
}
