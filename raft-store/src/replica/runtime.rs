//! The runtime of the engine: tasks and timers of tokio, with channels of our own.
//!
//! For each batch, the engine sends sixteen values to watch channels that mostly have no waiting receiver, and looks into empty
//! queues dozens of times. tokio's channels are built for many threads, and those calls cost a quarter of a write. Here each is
//! one lock that is rarely contended, because the engine has one thread.
//!
//! A receiver that stops waiting stays registered, so its task may be woken once without a reason.

pub(super) mod queue;
mod watch;

use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use openraft::impls::TokioRuntime as Tokio;
use openraft::rt::AsyncRuntime;

#[derive(Debug)]
pub(crate) struct EngineRuntime(Tokio);

impl AsyncRuntime for EngineRuntime {
    type JoinError = <Tokio as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <Tokio as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <Tokio as AsyncRuntime>::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = <Tokio as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <Tokio as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <Tokio as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = queue::BoundedQueue;
    type Watch = watch::LatestChannel;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        Tokio::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Tokio::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        Tokio::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + Send>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        Tokio::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Tokio::timeout_at(deadline, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        Tokio::is_panic(error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        Tokio::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Tokio::spawn_blocking(work)
    }
}

/// Spends a unit of the task's budget, so that a task whose channel is always ready lets the others run.
fn spend_budget(context: &mut Context<'_>) -> Poll<()> {
    ready!(tokio::task::coop::poll_proceed(context)).made_progress();
    Poll::Ready(())
}

#[cfg(test)]
mod tests;
