//! Boxes futures and limits their time, at less cost than the usual functions. Every request does both several times.

use std::pin::{Pin, pin};
use std::task::Poll;
use tokio::time::{Instant, sleep_until};

/// Like `Box::pin`, which copies the whole future although only its arguments are set. If the memory is allocated first, the
/// compiler builds the future there.
#[inline(always)]
pub(crate) fn in_box<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Like `timeout_at`, but work that is ready at once needs no timer. `None` if the deadline has passed.
pub(crate) async fn before<F: Future + Unpin>(deadline: Instant, mut work: F) -> Option<F::Output> {
    let mut timer = pin!(None);

    std::future::poll_fn(|context| {
        if let Poll::Ready(result) = Pin::new(&mut work).poll(context) {
            return Poll::Ready(Some(result));
        }

        if timer.is_none() {
            // Work that always uses up the budget of its task must not keep the timer from firing.
            timer.set(Some(tokio::task::unconstrained(sleep_until(deadline))));
        }

        timer
            .as_mut()
            .as_pin_mut()
            .expect("set above")
            .poll(context)
            .map(|()| None)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn work_ends_at_its_deadline_and_not_before() {
        for (takes, expected) in [(0, (true, 0)), (4, (true, 4)), (6, (false, 5))] {
            let began = Instant::now();
            let work = in_box(|| tokio::time::sleep(Duration::from_secs(takes)));
            let ended = before(began + Duration::from_secs(5), work).await;
            assert_eq!((ended.is_some(), began.elapsed().as_secs()), expected);
        }
    }
}
