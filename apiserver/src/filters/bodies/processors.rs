//! Runs costly steps of requests while another thread serves the other requests. Parties take the processors in turn.
//!
//! The size of a request does not always show its cost, because stored rules, patterns and selectors multiply it. So the other
//! steps are measured, and after a costly one, the party's requests for that kind count as heavy for a while.

use super::PASS_BYTES_MAX;
use super::abandoned::stoppable;
use crate::filters::parties::FairSlots;
use crate::resources::status::ApiResult;
use foldhash::quality::RandomState;
use nix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::Instant;

use parking_lot::{Mutex, MutexGuard};

/// CPU time of a step that is too long for a thread that also serves other requests.
const STEP_MAX: Duration = Duration::from_millis(100);
/// Requests count as heavy for this multiple of the time of a costly step, so such steps take a hundredth of one thread.
const PENALTY_FACTOR: u32 = 100;
/// Number of [steps](values::work) of a validation that runs on the thread of its request, which take about 5 ms. An ordinary
/// object needs a tenth of them.
const INLINE_STEPS_MAX: u64 = 1_000_000;

pub(crate) struct CpuLimiter {
    slots: FairSlots,
    /// Until when requests count as heavy, by the hash of their party and kind.
    costly: Mutex<HashMap<u64, Instant, RandomState>>,
    hasher: RandomState,
}

impl Default for CpuLimiter {
    fn default() -> Self {
        let count = std::thread::available_parallelism().map_or(1, usize::from);

        Self {
            slots: FairSlots::new(count.max(2)),
            costly: Mutex::default(),
            hasher: RandomState::default(),
        }
    }
}

impl CpuLimiter {
    /// Runs one costly step. A step of [`Self::run`] must not wait for this, because its party may have only one processor.
    pub(crate) async fn compute<T>(&self, party: Option<&str>, step: impl FnOnce() -> T) -> T {
        let _turn = match party {
            Some(party) => Some(self.slots.take(party).await),
            None => None,
        };

        aside(step)
    }

    /// Runs a pure function that counts its [steps](values::work). If it needs many, it is repeated beside the other requests, and
    /// the next requests of the party for the kind wait for a processor. Fails if the client has gone.
    pub(crate) fn repeatable<T>(&self, party: &str, kind: u32, work: impl Fn() -> T) -> ApiResult<T> {
        stoppable(|| values::work::limited(INLINE_STEPS_MAX, &work))?.or_else(|_| {
            self.note(self.hasher.hash_one((party, kind)), STEP_MAX);
            aside(|| stoppable(work))
        })
    }

    /// Runs work all of whose steps are costly.
    pub(super) async fn run<T>(&self, party: Option<&str>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);

        loop {
            let turn = match party {
                Some(party) => Some(self.slots.take(party).await),
                None => None,
            };

            let step = std::future::poll_fn(|context| Poll::Ready(aside(|| work.as_mut().poll(context))));

            if let Poll::Ready(result) = step.await {
                return result;
            }

            // The work has registered the waker of this task, and needs no processor until that is woken.
            drop(turn);
            futures::pending!();
        }
    }

    /// Runs work of unknown cost on this thread, until a step of the party for the kind is costly.
    pub(super) async fn measure<T>(&self, party: &str, kind: u32, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        let key = self.hasher.hash_one((party, kind));

        let cheap = std::future::poll_fn(|context| {
            let began = Instant::now();

            if self.costly().get(&key).is_some_and(|until| *until > began) {
                return Poll::Ready(None);
            }

            let used = thread_time();
            let polled = work.as_mut().poll(context);

            // On a busy host, the clock alone would blame a cheap step.
            if began.elapsed() > STEP_MAX {
                self.note(key, thread_time().saturating_sub(used));
            }

            polled.map(Some)
        });

        match cheap.await {
            Some(result) => result,
            None => Box::pin(self.run(Some(party), work)).await,
        }
    }

    fn note(&self, key: u64, took: Duration) {
        if took >= STEP_MAX {
            let mut costly = self.costly();
            let now = Instant::now();
            costly.retain(|_, until| *until > now);
            let until = costly.entry(key).or_insert(now);
            *until = (*until).max(now + took * PENALTY_FACTOR);
        }
    }

    fn costly(&self) -> MutexGuard<'_, HashMap<u64, Instant, RandomState>> {
        self.costly.lock()
    }
}

/// Runs a function that makes one pass over this number of bytes, without delaying other requests.
pub(crate) fn pass<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes > PASS_BYTES_MAX {
        aside(work)
    } else {
        work()
    }
}

/// Hands the other tasks of this thread to another one, if the runtime has several.
fn aside<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::MultiThread => tokio::task::block_in_place(work),
        _ => work(),
    }
}

/// It asks the C library, because the clocks of `rustix` crash under valgrind, which counts the instructions of requests.
fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn after_a_costly_step_other_tasks_run_beside_the_next() {
        let measuring = tokio::spawn(async {
            let processors = CpuLimiter::default();
            let began = thread_time();

            let costly = async {
                while thread_time() - began < 2 * STEP_MAX {
                    std::hint::spin_loop();
                }
            };

            processors
                .measure("ann", 1, async { std::thread::sleep(2 * STEP_MAX) })
                .await;

            assert!(
                processors.costly().is_empty(),
                "a thread that does not run is not costly"
            );

            processors.measure("eve", 1, costly).await;

            let blocking = async {
                let (sender, receiver) = std::sync::mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(60))
            };

            processors.measure("eve", 1, blocking).await
        });

        assert_eq!(measuring.await.unwrap(), Ok(()));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_beside_a_long_validation() {
        let validating = tokio::spawn(async {
            let processors = CpuLimiter::default();

            let result = processors.repeatable("eve", 1, || {
                values::work::spend(2_000_000).ok()?;
                let (sender, receiver) = std::sync::mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                receiver.recv_timeout(Duration::from_secs(60)).ok()
            });

            (result.ok().flatten(), processors.costly().len())
        });

        assert_eq!(validating.await.unwrap(), (Some(()), 1));
    }
}
