//! The changes that the history on the disk has not looked at yet. After a burst of large writes, the state compacts them
//! within a moment, and a history that has missed one change is lost as a whole.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use mvcc::{Change, Revision};

/// With more than this, the reader is stuck, and the changes are dropped.
const BYTES_MAX: usize = 256 << 20;

/// The changes with their size.
type Queue = (VecDeque<Arc<Change>>, usize);

/// Keeps nothing until it has a reader.
#[derive(Default)]
pub(crate) struct Unread(Mutex<Option<Queue>>);

impl Unread {
    /// From now on, changes are kept.
    pub(crate) fn subscribe(&self) {
        *self.lock() = Some(Default::default());
    }

    pub(crate) fn add(&self, added: &[Arc<Change>]) {
        let Some((changes, bytes)) = &mut *self.lock() else { return };
        changes.extend(added.iter().cloned());
        *bytes += added.iter().map(|change| change.cost()).sum::<usize>();
        if *bytes > BYTES_MAX {
            (*changes, *bytes) = Default::default();
        }
    }

    /// Removes and returns the changes up to a revision.
    pub(crate) fn take(&self, until: Revision) -> Vec<Arc<Change>> {
        let Some((changes, bytes)) = &mut *self.lock() else { return Vec::new() };
        let taken: Vec<_> =
            changes.drain(..changes.partition_point(|change| change.revision <= until)).collect();
        *bytes -= taken.iter().map(|change| change.cost()).sum::<usize>();
        changes.shrink_to(2 * taken.len());
        taken
    }

    fn lock(&self) -> MutexGuard<'_, Option<Queue>> {
        self.0.lock().expect("no panic while the lock is held")
    }
}
