//! Locks by name, which order the operations on a resource that several pods share, such as a volume.

use std::collections::BTreeSet;

use tokio::sync::watch;

/// One asynchronous lock for each name. The set contains the names that are locked.
#[derive(Default)]
pub struct KeyedLocks(watch::Sender<BTreeSet<String>>);

/// Releases its lock when it is dropped.
pub struct KeyedGuard<'a>(&'a KeyedLocks, String);

impl KeyedLocks {
    /// Waits until no other task holds the lock of `name`, and takes it.
    pub async fn lock(&self, name: &str) -> KeyedGuard<'_> {
        let mut changes = self.0.subscribe();
        while !self.0.send_if_modified(|busy| busy.insert(name.to_owned())) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }
        KeyedGuard(self, name.to_owned())
    }
}

impl Drop for KeyedGuard<'_> {
    fn drop(&mut self) {
        self.0.0.send_if_modified(|busy| busy.remove(&self.1));
    }
}
