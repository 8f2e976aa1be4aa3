//! The work that stored rules cause for one request. A little of it runs on the thread of the connection. More than that runs on
//! other threads, at which the namespaces take turns, and ends when the request is dropped.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use netproxy::shares::{CapacityHold, FairSemaphore};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use values::patterns::{MatchBudget, Pattern, SearchStopped};

use super::refusal::{BUSY, COSTLY, ProxyRefusal};

/// Steps and bytes on the thread of the connection, which take less than a millisecond.
const INLINE_MAX: (u64, usize) = (100_000, 256 << 10);
/// The same on another thread, where they take as long as the costliest hash of a password.
pub const POOLED_MAX: (u64, usize) = (50_000_000, 16 << 20);
const THREADS_MAX: usize = 4;
const WAITING_MAX: Duration = Duration::from_secs(30);

/// What a request may still spend.
pub struct WorkBudget<'a> {
    semaphore: &'a FairSemaphore,
    hold: &'a CapacityHold,
    inline: AtomicU64,
    pooled: AtomicU64,
}

struct Wakeup(Notify);

/// The threads for costly work take a quarter of the cores.
pub fn semaphore() -> FairSemaphore {
    let threads = std::thread::available_parallelism()
        .map_or(1, usize::from)
        .div_ceil(4)
        .min(THREADS_MAX);

    FairSemaphore::new(threads, threads)
}

impl<'a> WorkBudget<'a> {
    pub fn new(semaphore: &'a FairSemaphore, hold: &'a CapacityHold) -> Self {
        Self {
            semaphore,
            hold,
            inline: INLINE_MAX.0.into(),
            pooled: POOLED_MAX.0.into(),
        }
    }

    /// Runs work on this thread. If it is stopped, the caller repeats it with [`Self::pooled`].
    pub fn inline<T>(&self, work: impl FnOnce(&mut MatchBudget<'_>) -> T) -> T {
        let left = self.inline.load(Relaxed);
        let mut budget = MatchBudget::new(left, INLINE_MAX.1);
        let result = work(&mut budget);
        self.inline.store(left.saturating_sub(budget.spent()), Relaxed);
        result
    }

    /// Runs work on another thread when it is the turn of the namespace.
    pub async fn pooled<T: Send + 'static>(
        &self,
        namespace: &Arc<str>,
        work: impl FnOnce(&mut MatchBudget<'_>) -> Result<T, SearchStopped> + Send + 'static,
    ) -> Result<T, ProxyRefusal> {
        self.hold.assign(namespace);
        let waiting = tokio::time::timeout(WAITING_MAX, self.semaphore.take(namespace, self.hold.client()));
        let turn = waiting.await.map_err(|_| BUSY)?;
        let left = self.pooled.load(Relaxed);
        let gone = CancellationToken::new();
        let _request = gone.clone().drop_guard();

        let working = tasks::spawn_blocking(move || {
            let _turn = turn;
            let is_gone = || gone.is_cancelled();
            let mut budget = MatchBudget::new(left, POOLED_MAX.1).cancelled_by(&is_gone);
            (work(&mut budget), budget.spent())
        });

        let (result, spent) = working.await.map_err(|_| COSTLY)?;
        self.pooled.store(left.saturating_sub(spent), Relaxed);
        result.map_err(|_| COSTLY)
    }

    pub async fn matches(
        &self,
        namespace: &Arc<str>,
        pattern: &Arc<Pattern>,
        text: &str,
    ) -> Result<bool, ProxyRefusal> {
        if let Ok(matches) = self.inline(|budget| pattern.matches(text, budget)) {
            return Ok(matches);
        }

        let pattern = pattern.clone();
        let text = text.to_owned();
        Box::pin(self.pooled(namespace, move |budget| pattern.matches(&text, budget))).await
    }

    /// Runs the steps of a TLS handshake on other threads. It has no turn while it waits for its peer.
    pub async fn handshake<T: Send + 'static>(
        &self,
        namespace: &Arc<str>,
        mut handshake: impl Future<Output = io::Result<T>> + Send + Unpin + 'static,
    ) -> io::Result<T> {
        let wakeup = Arc::new(Wakeup(Notify::new()));

        loop {
            let waker = Waker::from(wakeup.clone());

            let step = self.pooled(namespace, move |_| {
                Ok((
                    Pin::new(&mut handshake).poll(&mut Context::from_waker(&waker)),
                    handshake,
                ))
            });

            match step.await.map_err(|(_, why)| io::Error::other(why))? {
                (Poll::Ready(result), _) => return result,
                (Poll::Pending, unfinished) => handshake = unfinished,
            }

            wakeup.0.notified().await;
        }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_has_one_budget_for_a_request_and_ends_with_it() {
        let semaphore = FairSemaphore::new(1, 1);
        let namespace = Arc::from("a");
        let hold = netproxy::shares::CapacityPool::new(0, 0).enter([127, 0, 0, 1].into(), None);
        let effort = || WorkBudget::new(&semaphore, &hold);
        let first = effort();

        for expected in [Ok(()), Err(COSTLY)] {
            assert_eq!(
                first
                    .pooled(&namespace, |budget| budget.spend(POOLED_MAX.0 / 3 * 2))
                    .await,
                expected
            );
        }

        let (started, start) = tokio::sync::oneshot::channel();
        let (resume, resumed) = std::sync::mpsc::channel();
        let (ended, end) = tokio::sync::oneshot::channel();
        let second = effort();

        let work = move |budget: &mut MatchBudget<'_>| {
            started.send(()).unwrap();
            resumed.recv().unwrap();

            ended
                .send((0..POOLED_MAX.0).try_for_each(|_| budget.spend(1)))
                .unwrap();

            Ok(())
        };

        tokio::select! {
            _ = second.pooled(&namespace, work) => panic!("the work waits"),
            _ = start => resume.send(()).unwrap(),
        }

        assert_eq!(end.await.unwrap(), Err(SearchStopped::Cancelled));
    }
}
