//! Confines a panic to one piece of work, counts it, and retries with back-off.
//!
//! The caller decides what a piece of work is, and it must not use state that the work may have left half updated:
//!
//! - [`contain`] and [`contained`] are for work on one object that only reads shared state, or changes it in single steps.
//! - [`retrying`] and [`restarting`] are for a whole component, which builds its state again in each attempt.
//! - [`Quarantine`] outlives the attempts, and keeps an object that ends them repeatedly out of the next one.
//!
//! The store uses none of them, because a panic there ends the server. A stack overflow and a failed allocation are no panics:
//! they end the process.

mod quarantine;

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt::Display;
use std::panic::AssertUnwindSafe;
use std::sync::LockResult;
use std::time::Duration;

use futures::FutureExt as _;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use values::metrics::Scrape;

pub use quarantine::{Quarantine, set_aside};

/// Pause after the first panic. Each further panic doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Longest pause, so that a component is back within a minute after the cause was removed.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Time that an attempt must last until its panic counts as the first one again.
const STABLE: Duration = Duration::from_secs(600);

/// The panics of this process by component.
static COUNTS: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

/// The last series of panics of each component: their number, and the time of the last one.
static SERIES: Mutex<BTreeMap<&str, (u64, Instant)>> = Mutex::new(BTreeMap::new());

/// The back-off of one task.
pub struct PanicBackoff {
    component: &'static str,
    failures: u32,
}

impl PanicBackoff {
    /// A task that has not failed yet.
    pub fn of(component: &'static str) -> Self {
        Self {
            component,
            failures: 0,
        }
    }

    /// Runs one attempt. After a panic, it waits until the next attempt is due and returns `None`.
    pub async fn run<T>(&mut self, subject: impl Display, work: impl Future<Output = T>) -> Option<T> {
        let began = Instant::now();
        let result = contained(self.component, subject, work).await;

        if result.is_none() {
            self.back_off(began).await;
        }

        result
    }

    async fn back_off(&mut self, began: Instant) {
        self.failures = if began.elapsed() < STABLE {
            self.failures.saturating_add(1)
        } else {
            1
        };

        tokio::time::sleep(pause(self.failures)).await;
    }
}

/// Runs a function. Returns `None` if it panics; the log then names `subject`, the object that it worked on.
pub fn contain<T>(component: &'static str, subject: impl Display, work: impl FnOnce() -> T) -> Option<T> {
    std::panic::catch_unwind(AssertUnwindSafe(work))
        .map_err(|panic| report(component, &subject, &*panic))
        .ok()
}

/// Like [`contain`], for a future. It is no `async fn`, whose future would be twice as large as `work`.
pub fn contained<T>(
    component: &'static str,
    subject: impl Display,
    work: impl Future<Output = T>,
) -> impl Future<Output = Option<T>> {
    let caught = AssertUnwindSafe(work).catch_unwind();
    caught.map(move |result| result.map_err(|panic| report(component, &subject, &*panic)).ok())
}

/// Runs a task, and starts it again after each panic.
pub async fn retrying<F: Future>(component: &'static str, mut start: impl FnMut() -> F) -> F::Output {
    let mut attempts = PanicBackoff::of(component);

    loop {
        if let Some(result) = attempts.run("", async { start().await }).await {
            return result;
        }
    }
}

/// Runs a component that has tasks of its own. Returns `None` if `stop` comes between two attempts.
///
/// Each attempt gets a token, which is cancelled with `stop` and at the end of the attempt. The component starts again after a
/// panic, and when it ends after it has cancelled the token itself because its state is unusable.
pub async fn restarting<F: Future>(
    component: &'static str,
    stop: CancellationToken,
    mut start: impl FnMut(CancellationToken) -> F,
) -> Option<F::Output> {
    let mut attempts = PanicBackoff::of(component);

    loop {
        let attempt = stop.child_token();
        let began = Instant::now();
        let ending = attempt.clone().drop_guard();
        let result = contained(component, "", async { start(attempt.clone()).await }).await;

        if result.is_some() && (!attempt.is_cancelled() || stop.is_cancelled()) {
            return result;
        }

        drop(ending);
        stop.run_until_cancelled(attempts.back_off(began)).await?;
        tracing::warn!(component, "starting a component again after a panic");
    }
}

/// Takes the guard of a lock whose state a panic may leave half updated. If that has happened, it cancels the `attempt` of
/// [`restarting`] and ends the calling work, without another message or count.
pub fn intact<G>(locked: LockResult<G>, attempt: &CancellationToken) -> G {
    locked.unwrap_or_else(|poisoned| {
        drop(poisoned);
        attempt.cancel();
        std::panic::resume_unwind(Box::new(Abandoned))
    })
}

/// The pause after a number of panics in a row.
pub fn pause(failures: u32) -> Duration {
    (PAUSE_MIN * (1 << failures.saturating_sub(1).min(16))).min(PAUSE_MAX)
}

/// The number of panics of a component in this process.
pub fn count(component: &str) -> u64 {
    counts().get(component).copied().unwrap_or(0)
}

/// The components that are likely to panic again, each with its number of panics in a row. A series ends after twice the
/// longest pause.
pub fn series() -> Vec<(&'static str, u64)> {
    let all = SERIES.lock();
    let lasting = all.iter().filter(|(_, (_, last))| last.elapsed() < 2 * PAUSE_MAX);

    lasting
        .map(|(component, (count, _))| (*component, *count))
        .collect()
}

/// Writes the metric with the panics of this process.
pub fn write(scrape: &mut Scrape) {
    let family = scrape.counters(
        "kontiki_panics_total",
        "Panics that ended a piece of work in this process.",
    );

    for (component, count) in counts().iter() {
        family.add(&[("component", component)], *count);
    }
}

/// The payload with which [`intact`] unwinds.
struct Abandoned;

fn counts() -> parking_lot::MutexGuard<'static, BTreeMap<&'static str, u64>> {
    COUNTS.lock()
}

fn report(component: &'static str, subject: &dyn Display, panic: &(dyn Any + Send)) {
    if panic.is::<Abandoned>() {
        return;
    }

    *counts().entry(component).or_default() += 1;
    let mut all = SERIES.lock();

    let before = all
        .get(component)
        .filter(|(_, last)| last.elapsed() < 2 * PAUSE_MAX)
        .map_or(0, |last| last.0);

    all.insert(component, (before + 1, Instant::now()));
    drop(all);

    let message = panic
        .downcast_ref::<String>()
        .map(String::as_str)
        .or(panic.downcast_ref::<&str>().copied());

    let object = Some(subject.to_string()).filter(|object| !object.is_empty());

    tracing::error!(
        component,
        object,
        panic = message,
        "a panic ended a piece of work; please report it"
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_panic_doubles_the_pause_until_an_attempt_lasts() {
        let began = Instant::now();
        let mut starts = Vec::new();

        let result = retrying("doubling", || {
            starts.push(began.elapsed().as_secs());
            let attempt = starts.len();

            async move {
                if attempt == 9 {
                    tokio::time::sleep(STABLE).await;
                }

                assert!(attempt == 10, "an injected fault");
                "done"
            }
        });

        assert_eq!(result.await, "done");
        assert_eq!(starts, [0, 1, 3, 7, 15, 31, 63, 123, 183, 784]);
        let mut scrape = Scrape::default();
        write(&mut scrape);

        assert!(
            scrape
                .into_string()
                .contains("kontiki_panics_total{component=\"doubling\"} 9\n")
        );
    }

    #[tokio::test(start_paused = true)]
    async fn half_updated_state_is_built_again() {
        let mut tokens = Vec::new();

        let result = restarting("stateful", CancellationToken::new(), |attempt| {
            assert!(
                tokens.iter().all(CancellationToken::is_cancelled),
                "the tasks of earlier attempts have ended"
            );

            tokens.push(attempt.clone());
            let state = std::sync::Mutex::new(0);
            let is_first = tokens.len() == 1;

            async move {
                for _ in 0..2 {
                    contain("stateful", "a/b", || {
                        let mut state = intact(state.lock(), &attempt);
                        *state += 1;
                        assert!(!is_first, "an injected fault");
                    });
                }

                state.into_inner().ok()
            }
        });

        assert_eq!(result.await, Some(Some(2)));
        assert_eq!((tokens.len(), count("stateful")), (2, 1));
        assert!(series().contains(&("stateful", 1)));
        tokio::time::advance(2 * PAUSE_MAX).await;
        assert!(!series().contains(&("stateful", 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_component_that_is_stopped_does_not_start_again() {
        let stop = CancellationToken::new();
        let began = Instant::now();

        let failing = restarting("stopped", stop.clone(), |_| async {
            stop.cancel();
            panic!("an injected fault");
        });

        assert!(failing.await.is_none());
        assert_eq!((began.elapsed(), count("stopped")), (Duration::ZERO, 1));
    }
}
