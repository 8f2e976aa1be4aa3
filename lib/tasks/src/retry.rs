//! Repeats an operation that has failed, with the crate `backon`.
//!
//! The pauses here never end, unlike those that `backon` has by default. A caller that gives up adds its limit.

use std::time::Duration;

use backon::ExponentialBuilder;
pub use backon::{BlockingRetryable, Retryable};

/// The same pause after each failure.
pub fn every(pause: Duration) -> ExponentialBuilder {
    doubling(pause, pause)
}

/// Pauses of which each is twice as long as the one before, up to `longest`.
pub fn doubling(first: Duration, longest: Duration) -> ExponentialBuilder {
    ExponentialBuilder::new()
        .with_min_delay(first)
        .with_max_delay(longest)
        .without_max_times()
}

/// Repeats an attempt until it succeeds, whatever the error is. `pauses` must have no limit.
pub async fn until_ok<T, E, F: Future<Output = Result<T, E>>>(
    pauses: ExponentialBuilder,
    attempt: impl FnMut() -> F,
    mut on_failure: impl FnMut(&E),
) -> T {
    match attempt.retry(pauses).notify(|error, _| on_failure(error)).await {
        Ok(value) => value,
        Err(_) => unreachable!("the pauses do not end"),
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    /// By default, `backon` gives up after three repetitions, and pauses for at most a minute.
    #[tokio::test(start_paused = true)]
    async fn attempts_go_on_until_one_succeeds() {
        let seconds = Duration::from_secs;

        for (pauses, expected) in [
            (every(seconds(100)), [0, 100, 200, 300, 400]),
            (doubling(seconds(30), seconds(100)), [0, 30, 90, 190, 290]),
        ] {
            let began = Instant::now();
            let mut results = [Err(()); 5].into_iter().chain([Ok("done")]);
            let attempt = || std::future::ready(results.next().expect("no attempt after the success"));
            let mut failures = Vec::new();

            let value = until_ok(pauses, attempt, |()| failures.push(began.elapsed().as_secs())).await;

            assert_eq!(value, "done");
            assert_eq!(failures, expected);
        }
    }
}
