//! Queues the published changes until the history on disk reads them. After a burst of large writes, the state may compact
//! them before that, and the history on disk has to start again if it misses one change.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

use mvcc::{Change, ChangeKind, Revision};

/// With more than this, the reader is stuck, and the changes are dropped.
const BYTES_MAX: usize = 256 << 20;

/// A deletion keeps only memory that the state had before, so the deletion of many large objects does not fill the queue.
const DELETION_BYTES: usize = 256;

/// The changes with their size.
type UnreadQueue = (VecDeque<Arc<Change>>, usize);

/// Keeps nothing until it has a reader.
#[derive(Default)]
pub(crate) struct UnreadChanges(Mutex<Option<UnreadQueue>>);

fn cost(change: &Change) -> usize {
    if change.kind == ChangeKind::Deleted {
        DELETION_BYTES
    } else {
        change.cost()
    }
}

impl UnreadChanges {
    /// From now on, changes are kept.
    pub(crate) fn subscribe(&self) {
        *self.lock() = Some(Default::default());
    }

    pub(crate) fn add(&self, added: &[Arc<Change>]) {
        let Some((changes, bytes)) = &mut *self.lock() else {
            return;
        };

        debug_assert!(
            changes
                .back()
                .zip(added.first())
                .is_none_or(|(last, next)| last.revision < next.revision),
            "unread changes are in order of revision"
        );

        changes.extend(added.iter().cloned());
        *bytes += added.iter().map(|change| cost(change)).sum::<usize>();

        if *bytes > BYTES_MAX {
            (*changes, *bytes) = Default::default();
        }
    }

    /// Removes and returns the changes up to a revision.
    pub(crate) fn take(&self, until: Revision) -> Vec<Arc<Change>> {
        let Some((changes, bytes)) = &mut *self.lock() else {
            return Vec::new();
        };

        let taken: Vec<_> = changes
            .drain(..changes.partition_point(|change| change.revision <= until))
            .collect();

        *bytes -= taken.iter().map(|change| cost(change)).sum::<usize>();
        changes.shrink_to(2 * taken.len());
        taken
    }

    fn lock(&self) -> MutexGuard<'_, Option<UnreadQueue>> {
        self.0.lock().expect("no panic while the lock is held")
    }
}
