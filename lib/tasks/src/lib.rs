//! Starts tasks without compiling a copy of tokio's task code for each.
//!
//! `tokio::spawn` is generic over its future, so the compiler generates that code four times for every call: for two schedulers,
//! and for a large and a small future. These functions box the work first. That costs one more allocation for each task.
//!
//! [`retry`] repeats work that has failed.

pub mod retry;

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle, JoinSet};
use tokio_util::sync::CancellationToken;

type AnyResult = Box<dyn Any + Send>;

/// Like `tokio::spawn`.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}

/// Like `tokio::task::spawn_blocking`: the work begins at once, and goes on if the result is dropped.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingWork<T> {
    BlockingWork {
        handle: spawn_boxed_function(Box::new(move || Box::new(work()))),
        result: PhantomData,
    }
}

fn spawn_boxed_function(work: Box<dyn FnOnce() -> AnyResult + Send>) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// The future result of [`spawn_blocking`].
#[derive(Debug)]
pub struct BlockingWork<T> {
    handle: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T> BlockingWork<T> {
    /// Whether the work has ended.
    pub fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }
}

impl<T: 'static> Future for BlockingWork<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.handle
            .poll_unpin(context)
            .map_ok(|result| *result.downcast().expect("the type that the work returns"))
    }
}

/// Tasks without a result that belong to one owner. Dropping the set aborts them.
#[derive(Debug, Default)]
pub struct TaskSet(JoinSet<()>);

impl TaskSet {
    /// Starts a task that ends by itself.
    pub fn spawn(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(work.boxed());
    }

    /// Starts a task that is dropped at the point where it waits when `stop` is cancelled.
    pub fn spawn_until(&mut self, stop: &CancellationToken, work: impl Future + Send + 'static) {
        self.spawn_boxed_until(stop.clone(), work.map(drop).boxed());
    }

    /// Waits until all tasks have ended.
    pub async fn join(&mut self) {
        while self.0.join_next().await.is_some() {}
    }

    fn spawn_boxed(&mut self, work: BoxFuture<'static, ()>) {
        self.0.spawn(work);
    }

    fn spawn_boxed_until(&mut self, stop: CancellationToken, work: BoxFuture<'static, ()>) {
        self.spawn(stop.run_until_cancelled_owned(work).map(drop));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn blocking_work_returns_its_result_or_its_panic() {
        assert_eq!(spawn_blocking(|| "done").await.unwrap(), "done");

        let boxed: AnyResult = spawn_blocking(|| Box::new(7) as AnyResult).await.unwrap();
        assert_eq!(boxed.downcast_ref(), Some(&7));

        let failed = spawn_blocking(|| panic!("an injected fault")).await;
        assert!(failed.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_runs_although_nobody_waits_for_it() {
        let (sender, receiver) = oneshot::channel();

        drop(spawn_blocking(move || sender.send("ran")));
        assert_eq!(receiver.await, Ok("ran"));
    }

    #[tokio::test]
    async fn a_set_waits_for_the_tasks_that_a_stop_does_not_end() {
        let stop = CancellationToken::new();
        let (release, released) = oneshot::channel();
        let mut tasks = TaskSet::default();

        tasks.spawn_until(&stop, std::future::pending::<()>());
        tasks.spawn(released.map(Result::unwrap));

        stop.cancel();
        tokio::task::yield_now().await;
        assert!(tasks.join().now_or_never().is_none());

        release.send(()).unwrap();
        tasks.join().await;
    }
}
