//! Records the datasets that workers have open. A lease keeps one from being unmounted, renamed and removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::{Mutex, MutexGuard};

/// The leased directories, by the ids of their leases.
static LEASES: Mutex<BTreeMap<String, PathBuf>> = Mutex::new(BTreeMap::new());

/// Ends when it is dropped.
#[derive(Debug)]
pub(super) struct DatasetLease {
    /// Also the name of the worker's scratch directories. No earlier process has used it.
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

    /// A lease that is missing in the table would not protect its dataset, and the sweep would remove its scratch directories.
    fn check(&self) {
        assert!(exists(&self.id), "the table has each lease until it is dropped");
    }
}

impl Drop for DatasetLease {
    fn drop(&mut self) {
        if cfg!(debug_assertions) && !std::thread::panicking() {
            self.check();
        }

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
    LEASES.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "the table has each lease")]
    fn a_lease_that_the_table_has_lost_fails_the_check() {
        let lease = DatasetLease::take(Path::new("/lost-lease"));
        leases().remove(&lease.id);

        lease.check();
    }
}
