//! Lets only one task of a server work on a volume at a time.

use std::collections::BTreeSet;

use api_objects::ids::VolumeName;
use tokio::sync::watch;

/// The names of the volumes that a task works on.
#[derive(Clone, Default)]
pub(crate) struct VolumeLocks(watch::Sender<BTreeSet<VolumeName>>);

/// Other tasks wait for these volumes until it is dropped.
pub(crate) struct VolumeLockGuard {
    locks: VolumeLocks,
    volumes: Vec<VolumeName>,
}

impl VolumeLocks {
    /// Takes all volumes at once, so that two tasks never wait for each other.
    pub(crate) async fn take(&self, volumes: Vec<VolumeName>) -> VolumeLockGuard {
        let mut changes = self.0.subscribe();

        let take = |taken: &mut BTreeSet<VolumeName>| {
            let is_free = !volumes.iter().any(|volume| taken.contains(volume));
            taken.extend(volumes.iter().filter(|_| is_free).cloned());
            is_free
        };

        while !self.0.send_if_modified(take) {
            changes.changed().await.expect("the sender is borrowed");
        }

        VolumeLockGuard {
            locks: self.clone(),
            volumes,
        }
    }
}

impl Drop for VolumeLockGuard {
    fn drop(&mut self) {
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
        let take = |names: &str| Box::pin(locks.take(names.chars().map(VolumeName::new).collect()));
        let first = take("ab").await;
        let mut waiting = take("bc");
        assert!((&mut waiting).now_or_never().is_none());
        assert!(take("c").now_or_never().is_some());
        drop(first);
        assert!(waiting.now_or_never().is_some());
    }
}
