//! Lets only one task of a server work on a volume at a time. `backups::locking` does the same among servers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_objects::ids::VolumeName;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// The names of the volumes that a task works on.
#[derive(Clone, Default)]
pub(crate) struct VolumeLocks(watch::Sender<BTreeSet<VolumeName>>);

/// Other tasks wait for these volumes until it is dropped.
pub(crate) struct VolumeLockGuard {
    locks: VolumeLocks,
    volumes: Vec<VolumeName>,
}

/// When this server first saw the lock files of others, by their repositories and paths. Clones share that.
#[derive(Clone, Default)]
pub(crate) struct SeenLocks(Arc<Mutex<BTreeMap<PathBuf, BTreeMap<String, Instant>>>>);

impl SeenLocks {
    /// Remembers exactly these locks of a repository, and returns when each was first seen.
    pub(crate) fn note<'a>(
        &self,
        repository: &Path,
        paths: impl Iterator<Item = &'a String>,
        now: Instant,
    ) -> BTreeMap<String, Instant> {
        let mut seen = self.0.lock();
        let before = seen.remove(repository).unwrap_or_default();

        let first_seen: BTreeMap<_, _> = paths
            .map(|path| (path.clone(), before.get(path).copied().unwrap_or(now)))
            .collect();

        if !first_seen.is_empty() {
            seen.insert(repository.to_owned(), first_seen.clone());
        }

        first_seen
    }
}

impl VolumeLocks {
    /// Takes all volumes at once, so that two tasks never wait for each other.
    pub(crate) async fn take(&self, volumes: Vec<VolumeName>) -> VolumeLockGuard {
        let mut changes = self.0.subscribe();

        let take = |taken: &mut BTreeSet<VolumeName>| {
            if volumes.iter().any(|volume| taken.contains(volume)) {
                return false;
            }

            taken.extend(volumes.iter().cloned());
            true
        };

        while !self.0.send_if_modified(take) {
            changes.changed().await.expect("the sender is borrowed");
        }

        let guard = VolumeLockGuard {
            locks: self.clone(),
            volumes,
        };

        if cfg!(debug_assertions) {
            guard.check();
        }

        guard
    }
}

impl VolumeLockGuard {
    /// If two guards had the same volume, the first one to be dropped would unlock it, and the other would fail this check.
    fn check(&self) {
        let taken = self.locks.0.borrow();

        for volume in &self.volumes {
            assert!(
                taken.contains(volume),
                "the volume {volume} is locked as long as its guard lives"
            );
        }
    }
}

impl Drop for VolumeLockGuard {
    fn drop(&mut self) {
        if cfg!(debug_assertions) && !std::thread::panicking() {
            self.check();
        }

        self.locks
            .0
            .send_modify(|taken| taken.retain(|volume| !self.volumes.contains(volume)));
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_task_that_waits_holds_none_of_its_volumes() {
        let locks = VolumeLocks::default();
        let take =
            |names: &[&str]| Box::pin(locks.take(names.iter().copied().map(VolumeName::new).collect()));

        let first = take(&["a", "b"]).await;
        let mut waiting = take(&["b", "c"]);
        assert!((&mut waiting).now_or_never().is_none());
        assert!(take(&["c"]).now_or_never().is_some());

        drop(first);
        assert!(waiting.now_or_never().is_some());
    }

    #[tokio::test]
    #[should_panic(expected = "is locked as long as its guard lives")]
    async fn a_volume_that_is_unlocked_under_its_guard_fails_the_check() {
        let locks = VolumeLocks::default();
        let guard = locks.take(vec![VolumeName::new("a")]).await;
        locks.0.send_modify(BTreeSet::clear);

        guard.check();
    }
}
