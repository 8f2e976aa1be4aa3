//! Writers whose preconditions failed queue up instead of conflicting
//! again.
//!
//! A turn guarantees nothing about the data; preconditions do that. It only saves
//! attempts that would fail, among the writers on this server.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

/// Number of queues from which on empty ones are removed.
const SWEEP_AT: usize = 64;

/// One queue for each name.
#[derive(Default)]
pub(crate) struct WriterLocks {
    queues: Mutex<HashMap<String, Weak<AsyncMutex<()>>>>,
}

/// The turn of one writer. Dropping it lets the next writer in.
pub(crate) type WriterGuard = OwnedMutexGuard<()>;

impl WriterLocks {
    /// Waits for a turn in the queue of this name.
    pub(crate) async fn take(&self, name: &str) -> WriterGuard {
        self.queue(name).lock_owned().await
    }

    fn queue(&self, name: &str) -> Arc<AsyncMutex<()>> {
        let mut queues = self.queues.lock().expect("no panic while the lock is held");

        if let Some(queue) = queues.get(name).and_then(Weak::upgrade) {
            return queue;
        }

        if queues.len() >= SWEEP_AT {
            queues.retain(|_, queue| queue.strong_count() > 0);
        }

        let queue = Arc::new(AsyncMutex::new(()));
        queues.insert(name.to_owned(), Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_queue_admits_one_writer_at_a_time() {
        let turns = WriterLocks::default();
        let first = turns.take("a").await;
        let _other = turns.take("b").await;
        let mut waiting = Box::pin(turns.take("a"));
        assert!(futures::poll!(&mut waiting).is_pending());
        drop(first);
        waiting.await;
    }

    #[tokio::test]
    async fn empty_queues_are_removed() {
        let turns = WriterLocks::default();

        for name in 0..SWEEP_AT * 3 {
            drop(turns.take(&name.to_string()).await);
        }

        assert!(turns.queues.lock().expect("no panic").len() <= SWEEP_AT);
    }
}
