//! Locks by name, which order the operations on a resource that several pods share, such as a volume.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::task::Poll;

use tokio::sync::watch;

/// One asynchronous lock for each name. The set contains the names that are locked. Clones share the locks.
#[derive(Clone, Default)]
pub struct KeyedLocks(watch::Sender<BTreeSet<String>>);

/// Releases its lock when it is dropped.
pub struct KeyedGuard(Arc<HeldKey>);

struct HeldKey(watch::Sender<BTreeSet<String>>, String);

impl KeyedLocks {
    /// Waits until no other task holds the lock of `name`, and takes it.
    pub async fn lock(&self, name: &str) -> KeyedGuard {
        let mut changes = self.0.subscribe();

        while !self.0.send_if_modified(|busy| busy.insert(name.to_owned())) {
            // The sender lives as long as `self`.
            let _ = changes.changed().await;
        }

        KeyedGuard(Arc::new(HeldKey(self.0.clone(), name.to_owned())))
    }

    pub fn is_locked(&self, name: &str) -> bool {
        self.0.borrow().contains(name)
    }

    /// Waits until no task holds the lock of `name`.
    pub async fn unlocked(&self, name: &str) {
        // The sender lives as long as `self`.
        let _ = self.0.subscribe().wait_for(|busy| !busy.contains(name)).await;
    }

    /// Runs `attempt` while no task holds the lock of `name`. If one takes it, the attempt is dropped and repeated afterwards.
    pub async fn outside<F: Future>(&self, name: &str, mut attempt: impl FnMut() -> F) -> F::Output {
        loop {
            self.unlocked(name).await;
            let locked = async { drop(self.0.subscribe().wait_for(|busy| busy.contains(name)).await) };

            tokio::select! {
                biased;
                () = locked => {}
                result = attempt() => return result,
            }
        }
    }
}

impl KeyedGuard {
    /// Runs `work` to its end and keeps the lock until then, also if the caller is cancelled. A driver goes on with a call
    /// that is abandoned, and the call that undoes it must not overtake it. The work begins before the first wait.
    pub async fn run_to_end<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> T {
        let held = Arc::clone(&self.0);

        let mut work = Box::pin(async move {
            let _held = held;
            work.await
        });

        if let Poll::Ready(result) = futures::poll!(&mut work) {
            return result;
        }

        match tasks::spawn(work)
            .await
            .map_err(tokio::task::JoinError::try_into_panic)
        {
            Ok(result) => result,
            Err(Ok(panic)) => std::panic::resume_unwind(panic),
            // The runtime is ending, and drops the caller too.
            Err(Err(_)) => std::future::pending().await,
        }
    }
}

impl Drop for HeldKey {
    fn drop(&mut self) {
        self.0.send_if_modified(|busy| busy.remove(&self.1));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    #[tokio::test]
    async fn an_attempt_that_a_lock_interrupts_is_repeated_after_it() {
        let locks = KeyedLocks::default();
        let attempts = AtomicU32::new(0);

        let attempt = || async {
            let number = attempts.fetch_add(1, Relaxed) + 1;
            tokio::task::yield_now().await;
            number
        };

        let mut probe = Box::pin(locks.outside("a", attempt));
        assert!(futures::poll!(&mut probe).is_pending());
        let guard = locks.lock("a").await;
        assert!(futures::poll!(&mut probe).is_pending() && futures::poll!(&mut probe).is_pending());
        assert_eq!(attempts.load(Relaxed), 1);
        drop(guard);
        assert_eq!(probe.await, 2);
    }
}
