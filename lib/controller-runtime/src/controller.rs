//! Runs a controller: takes due keys, reconciles each and retries failures. A panic is a failure of one key.
//!
//! A controller implements [`Reconcile`] and passes itself to [`run`]. The queue never gives a key to two workers at
//! once, so a reconcile function needs no lock for the state of its key.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::failure;
use crate::metadata::ObjectKey;
use crate::queue::WorkQueue;

/// The shortest pause before a key is reconciled again. At its deadline, a controller computes a pause of zero, and would
/// not let the clock or other tasks advance.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// When to reconcile a key again. A change that queues the key causes a reconcile in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Only after such a change.
    AwaitChange,
    /// After this time at the latest.
    RequeueAfter(Duration),
    /// After a pause that grows with each retry.
    Retry,
}

/// A controller: reads its caches, plans and executes.
pub trait Reconcile: Send + Sync + 'static {
    /// Identifies the controller in logs, metrics and the count of panics.
    fn name(&self) -> &'static str;

    /// Brings the state of one key a step closer to the desired state. The result must not depend on the
    /// change that queued the key.
    fn reconcile(&self, key: &ObjectKey) -> impl Future<Output = Result<Action, kube::Error>> + Send;
}

/// [`Reconcile`] with a boxed future, so that the loop below is compiled once and not per controller.
trait DynController: Send + Sync {
    fn name(&self) -> &'static str;
    fn reconcile<'a>(&'a self, key: &'a ObjectKey) -> BoxFuture<'a, Result<Action, kube::Error>>;
}

impl<R: Reconcile> DynController for R {
    fn name(&self) -> &'static str {
        Reconcile::name(self)
    }

    fn reconcile<'a>(&'a self, key: &'a ObjectKey) -> BoxFuture<'a, Result<Action, kube::Error>> {
        Box::pin(async move { Reconcile::reconcile(self, key).await })
    }
}

/// Waits until all caches are `ready`, runs `workers` tasks over a queue until cancelled, and waits for them
/// to end.
pub fn run<R: Reconcile>(
    controller: Arc<R>,
    queue: WorkQueue,
    workers: usize,
    ready: Vec<BoxFuture<'static, ()>>,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    run_controller(controller, queue, workers, ready, cancel)
}

fn run_controller(
    controller: Arc<dyn DynController>,
    queue: WorkQueue,
    workers: usize,
    ready: Vec<BoxFuture<'static, ()>>,
    cancel: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // A controller would take an object that its cache still lacks for a deleted one.
        for cache_synced in ready {
            let synced = cancel.run_until_cancelled(cache_synced).await;

            if synced.is_none() {
                return;
            }
        }

        let mut tasks = JoinSet::new();

        for _ in 0..workers {
            let controller = Arc::clone(&controller);
            let queue = queue.clone();
            let cancel = cancel.clone();

            tasks.spawn(async move {
                tokio::select! {
                    biased;
                    () = cancel.cancelled() => {}
                    () = run_worker(&*controller, &queue) => {}
                }
            });
        }

        while let Some(ended) = tasks.join_next().await {
            if let Err(error) = ended {
                tracing::error!(controller = controller.name(), %error, "worker failed");
            }
        }
    })
}

async fn run_worker(controller: &dyn DynController, queue: &WorkQueue) {
    loop {
        let key = queue.next().await;
        let reconciled = panics::contained(controller.name(), &key, controller.reconcile(&key)).await;

        match reconciled {
            Some(Ok(action)) => requeue(queue, &key, action),
            Some(Err(error)) => {
                let message = failure::message(&error);
                tracing::debug!(controller = controller.name(), %key, error = %message, "reconcile failed, retrying");

                queue.add_failed(key.clone());
            }
            None => queue.add_panicked(key.clone()),
        }

        // Only now may another worker take the key.
        queue.done(&key);

        // A reconcile that writes nothing never waits, so a worker would keep its thread for the whole backlog.
        if queue.has_backlog() {
            tokio::task::yield_now().await;
        }
    }
}

/// A success resets the back-off of the key, and a retry extends it.
fn requeue(queue: &WorkQueue, key: &ObjectKey, action: Action) {
    match action {
        Action::AwaitChange => queue.forget(key),
        Action::RequeueAfter(pause) => {
            queue.forget(key);
            queue.add_after(key.clone(), pause.max(PAUSE_MIN));
        }
        Action::Retry => queue.add_failed(key.clone()),
    }
}
