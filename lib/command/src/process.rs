//! Runs the asynchronous part of a command, and receives the signals that stop it.

use std::time::Duration;

use crate::failure::{Failure, FailureContext};

/// How long the components may take to shut down.
pub const STOP_MAX: Duration = Duration::from_secs(10);
/// How long an unused thread for blocking work stays. The threads of a burst take turns at later work, so with a longer time none
/// would ever end, and the allocator keeps megabytes for each.
const KEEP_ALIVE: Duration = Duration::from_millis(250);

/// Runs a future in a new multi-threaded runtime.
///
/// # Errors
/// The runtime cannot start, or the future fails.
pub fn run<T>(server: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_keep_alive(KEEP_ALIVE)
        .build();

    let runtime = runtime.step("cannot start the runtime")?;
    let ended = runtime.block_on(server);

    // After a panic in one component, another one may wait for it forever.
    runtime.shutdown_timeout(STOP_MAX);
    ended
}

/// Waits for SIGINT or SIGTERM.
///
/// # Errors
/// The signals cannot be received.
pub async fn signalled() -> Result<(), Failure> {
    signals()?.await
}

/// Receives SIGINT and SIGTERM from now on. The result ends with the first one. A program that prints that it is ready calls
/// this before: its user may stop it at once.
///
/// # Errors
/// The signals cannot be received.
pub fn signals() -> Result<impl Future<Output = Result<(), Failure>>, Failure> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate()).step("cannot wait for SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).step("cannot wait for SIGINT")?;

    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }

        Ok(())
    })
}
