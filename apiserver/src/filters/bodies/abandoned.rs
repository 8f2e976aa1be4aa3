//! Tells a long computation that its client has gone.
//!
//! A connection notices this only while the task of the request is idle, and a computation occupies that task. A write therefore
//! runs in a task of its own, and the first one only waits for it.

use crate::resources::status::{ApiError, ApiResult};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio_util::task::AbortOnDropHandle;

tokio::task_local! {
    static IS_ABANDONED: Arc<AtomicBool>;
}

struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a request in a task of its own, which stops when this future is dropped. Returns `None` if that task has failed.
pub(crate) async fn watched<T: Send + 'static>(
    request: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let is_abandoned = SetOnDrop(Arc::default());

    AbortOnDropHandle::new(tasks::spawn(IS_ABANDONED.scope(is_abandoned.0.clone(), request)))
        .await
        .ok()
}

/// Runs a pure function that counts its [steps](values::work). Inside of [`watched`], it fails as soon as the client has gone.
pub(super) fn stoppable<T>(work: impl FnOnce() -> T) -> ApiResult<T> {
    let Ok(is_abandoned) = IS_ABANDONED.try_with(Arc::clone) else {
        return Ok(work());
    };

    values::work::cancellable(&is_abandoned, work)
        .map_err(|_| ApiError::Timeout("the client has closed the request".into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn endless_work_fails_when_its_request_is_dropped() {
        let (began, has_begun) = oneshot::channel();
        let (ended, has_ended) = oneshot::channel();

        let request = watched(async move {
            began.send(()).unwrap();

            ended
                .send(stoppable(|| while values::work::spend(1).is_ok() {}))
                .unwrap();
        });

        tokio::select! {
            _ = request => panic!("the work has no end"),
            _ = has_begun => {}
        }

        assert!(matches!(has_ended.await.unwrap(), Err(ApiError::Timeout(_))));
    }
}
