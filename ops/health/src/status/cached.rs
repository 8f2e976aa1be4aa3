//! A value that is expensive to compute. One computation runs at a time, and continues if its callers give up.
//!
//! A check can take longer than a status waits. Cancelling it would mean that it never yields a result, and starting one for
//! each caller would accumulate threads on a disk that hangs. The previous value is used only for a limited time, so that it
//! cannot hide a check that hangs.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// A value is computed again after this many times as long as that took, so that it takes a small share of one thread.
const PAUSE_FACTOR: u32 = 20;
/// A finding has to appear and to end within a minute.
const PAUSE_MAX: Duration = Duration::from_secs(45);
/// A shorter computation is repeated for each caller, so that the answers of a small cluster are always new.
const CHEAP_MAX: Duration = Duration::from_secs(1);
/// How long the previous value stands in for a computation that does not end.
const PATIENCE: Duration = Duration::from_secs(20);

/// Clones share the value.
#[derive(Clone)]
pub(super) struct CachedValue<T>(Arc<Mutex<Computations<T>>>);

struct Computations<T> {
    last: Option<ComputedValue<T>>,
    /// When the last computation began. Its task holds the sender.
    running: Option<(Instant, watch::Receiver<()>)>,
}

#[derive(Clone)]
pub(super) struct ComputedValue<T> {
    pub(super) value: T,
    pub(super) began: Instant,
    took: Duration,
}

impl<T> Default for CachedValue<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Computations {
            last: None,
            running: None,
        })))
    }
}

impl<T: Clone + Send + 'static> CachedValue<T> {
    /// A value whose computation began at most `max_age` before this call; `None` if the computation has panicked.
    pub(super) async fn get<F>(&self, max_age: Duration, compute: impl Fn() -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let asked = Instant::now();

        let fresh = || {
            self.last()
                .filter(|last| asked.saturating_duration_since(last.began) <= max_age)
        };

        // The computation that is running may have begun too early.
        for _ in 0..2 {
            if fresh().is_some() {
                break;
            }

            let _ = self.start(&compute).changed().await;
        }

        fresh().map(|last| last.value)
    }

    /// Like [`Self::get`], but waits at most `wait_max`, and accepts older values the longer a computation takes. `None` if there
    /// is no recent value, or if the computation hangs.
    pub(super) async fn recent<F>(
        &self,
        max_age: Duration,
        wait_max: Duration,
        compute: impl Fn() -> F,
    ) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        match tokio::time::timeout(wait_max, self.get(max_age.max(self.pause()), compute)).await {
            Ok(value) => value,
            Err(_) => {
                let is_patient = self
                    .lock()
                    .running
                    .as_ref()
                    .is_some_and(|(began, _)| began.elapsed() < PATIENCE);

                let is_recent =
                    |last: &ComputedValue<T>| last.began.elapsed() < last.took + PAUSE_MAX + PATIENCE;

                self.last()
                    .filter(|last| is_patient && is_recent(last))
                    .map(|last| last.value)
            }
        }
    }

    pub(super) fn last(&self) -> Option<ComputedValue<T>> {
        self.lock().last.clone()
    }

    /// The age up to which a value should be used because of its cost.
    pub(super) fn pause(&self) -> Duration {
        let took = self
            .lock()
            .last
            .as_ref()
            .map(|last| last.took)
            .filter(|took| *took > CHEAP_MAX);

        took.map_or(Duration::ZERO, |took| (took * PAUSE_FACTOR).min(PAUSE_MAX))
    }

    /// Returns a channel that closes at the end of the running computation.
    fn start<F>(&self, compute: impl Fn() -> F) -> watch::Receiver<()>
    where
        F: Future<Output = T> + Send + 'static,
    {
        let mut state = self.lock();

        if let Some((_, running)) = state
            .running
            .as_ref()
            .filter(|(_, running)| running.has_changed().is_ok())
        {
            return running.clone();
        }

        let (sender, running) = watch::channel(());
        let began = Instant::now();
        state.running = Some((began, running.clone()));
        drop(state);
        let cached = self.clone();
        let computing = compute();

        tasks::spawn(async move {
            if let Some(value) = controller_runtime::panics::contained("status", "", computing).await {
                cached.lock().last = Some(ComputedValue {
                    value,
                    began,
                    took: began.elapsed(),
                });
            }

            drop(sender);
        });

        running
    }

    fn lock(&self) -> MutexGuard<'_, Computations<T>> {
        self.0.lock()
    }
}

/// Runs work that may block for good, as on a lost network file system. A thread of the runtime would delay the shutdown.
pub(super) async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (sender, result) = oneshot::channel();
    std::thread::spawn(move || drop(sender.send(work())));
    result.await.expect("a check does not panic")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn callers_share_a_computation_that_began_late_enough() {
        let cached = CachedValue::default();
        let count = AtomicU32::new(0);

        let compute = || {
            let number = count.fetch_add(1, Ordering::Relaxed);

            async move {
                tokio::time::sleep(SECOND * if number < 2 { 2 } else { 1000 }).await;
                number
            }
        };

        let late = async |max_age| {
            tokio::time::sleep(SECOND).await;
            cached.get(max_age, compute).await
        };

        let all = tokio::join!(
            cached.get(Duration::ZERO, compute),
            late(SECOND),
            late(Duration::ZERO),
            late(Duration::ZERO)
        );

        assert_eq!(all, (Some(0), Some(0), Some(1), Some(1)));

        assert_eq!(
            cached.recent(Duration::ZERO, SECOND, compute).await,
            Some(1),
            "it was expensive"
        );

        assert_eq!(count.load(Ordering::Relaxed), 2);

        tokio::time::sleep(PAUSE_MAX).await;

        assert_eq!(
            cached.recent(Duration::ZERO, SECOND, compute).await,
            Some(1),
            "the next one is late"
        );

        tokio::time::sleep(PATIENCE).await;

        assert_eq!(
            cached.recent(Duration::ZERO, SECOND, compute).await,
            None,
            "it hangs"
        );

        assert_eq!(count.load(Ordering::Relaxed), 3);
    }
}
