//! System calls on a volume wait for ever while its file server does not answer.
//!
//! The runtime has one worker thread for each CPU, and on a server these also run the API server. A few pods that wait for a file
//! server would otherwise stop the whole process.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs `work` on this thread, after another thread has taken over the other tasks.
///
/// The calling task cannot be cancelled meanwhile. This is intended: a pod that waits remains, so the number of pods bounds the
/// number of waiting threads, and nothing is mounted for a pod after its volumes were released.
pub fn may_hang<T>(work: impl FnOnce() -> T) -> T {
    // `block_in_place` panics in a runtime with one thread, which tests use.
    if Handle::try_current().is_ok_and(|handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_call_hangs() {
        let (answer, answered) = std::sync::mpsc::channel();

        let waiting = tokio::spawn(async move {
            // The only worker thread can begin this task only after the present one.
            tokio::spawn(async move { answer.send(()) });
            may_hang(move || answered.recv_timeout(Duration::from_mins(1)))
        });

        assert_eq!(waiting.await.expect("no panic"), Ok(()));
    }
}
