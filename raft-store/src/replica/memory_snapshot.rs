//! Storage for a snapshot in memory, for tests and the simulator.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

/// Keeps one snapshot in memory, and outlives the store. Only the store that has opened it last may write to it,
/// because a process that has ended cannot write any more either.
#[derive(Debug, Clone, Default)]
pub struct MemorySnapshot {
    slot: Arc<Mutex<SnapshotSlot>>,
    opening: u64,
}

#[derive(Debug, Default)]
struct SnapshotSlot {
    snapshot: Option<Bytes>,
    openings: u64,
}

impl MemorySnapshot {
    /// Another storage with the same snapshot.
    #[must_use]
    pub fn copy(&self) -> Self {
        let copy = Self::default();
        copy.slot().snapshot = self.snapshot();
        copy
    }

    /// Opens the storage for another store. Earlier ones can still read it.
    pub(crate) fn open(&self) -> Self {
        let mut slot = self.slot();
        slot.openings += 1;

        Self {
            slot: self.slot.clone(),
            opening: slot.openings,
        }
    }

    pub(super) fn snapshot(&self) -> Option<Bytes> {
        self.slot().snapshot.clone()
    }

    /// Replaces the snapshot with the result of `choose`.
    pub(super) fn replace(
        &self,
        choose: impl FnOnce(Option<Bytes>) -> io::Result<Option<Bytes>>,
    ) -> io::Result<()> {
        let mut slot = self.slot();

        if slot.openings != self.opening {
            return Err(io::Error::other("another store has opened the shelf"));
        }

        slot.snapshot = choose(slot.snapshot.clone())?;
        Ok(())
    }

    fn slot(&self) -> MutexGuard<'_, SnapshotSlot> {
        self.slot.lock().expect("no panic while the lock is held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_store_can_write() {
        let storage = MemorySnapshot::default();

        let put =
            |storage: &MemorySnapshot, text: &'static str| storage.replace(|_| Ok(Some(Bytes::from(text))));

        let first = storage.open();
        put(&first, "first").expect("it was opened last");
        let second = storage.open();
        assert!(put(&first, "late").is_err());
        assert_eq!(second.snapshot().as_deref(), Some(&b"first"[..]));
        put(&second, "second").expect("it was opened last");
        assert_eq!(first.snapshot().as_deref(), Some(&b"second"[..]));
    }
}
