//! The delay before an operation that keeps failing is repeated.
//!
//! The delay doubles with every attempt, from ten seconds to five minutes. It starts again at ten seconds if the
//! operation has succeeded for ten minutes.

use jiff::{SignedDuration, Timestamp};

/// The first delay.
pub const FIRST: SignedDuration = SignedDuration::from_secs(10);
/// The longest delay.
pub const LONGEST: SignedDuration = SignedDuration::from_secs(300);

/// The state of one repeated operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetryBackoff {
    /// The delay after the next failure.
    pub delay: SignedDuration,
    /// Time of the last permitted attempt.
    pub updated: Timestamp,
}

impl RetryBackoff {
    /// Returns when the next attempt may start after a failure at `failed`; `None` if it may start now.
    pub fn until(this: Option<Self>, failed: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let backoff = this.filter(|backoff| !backoff.is_stale(failed))?;
        let until = failed.saturating_add(backoff.delay).ok()?;
        (now < until).then_some(until)
    }

    /// Returns the state after an attempt was permitted at `now`. The previous attempt failed at `failed`.
    pub fn next(this: Option<Self>, failed: Timestamp, now: Timestamp) -> Self {
        let delay = match this.filter(|backoff| !backoff.is_stale(failed)) {
            Some(backoff) => (backoff.delay * 2).min(LONGEST),
            None => FIRST,
        };

        assert!(
            (FIRST..=LONGEST).contains(&delay),
            "the delay stays between its bounds"
        );

        RetryBackoff { delay, updated: now }
    }

    /// Whether the operation has succeeded for so long that its earlier failures no longer count.
    fn is_stale(&self, failed: Timestamp) -> bool {
        failed.duration_since(self.updated) > LONGEST * 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A container that exits one second after each start.
    #[test]
    fn delays_double_up_to_five_minutes() {
        let mut now = Timestamp::UNIX_EPOCH;
        let mut backoff = None;
        let mut delays = Vec::new();

        for _ in 0..7 {
            let failed = now + SignedDuration::from_secs(1);
            now = RetryBackoff::until(backoff, failed, failed).unwrap_or(failed);
            backoff = Some(RetryBackoff::next(backoff, failed, now));
            delays.push(values::duration::format(backoff.expect("set above").delay));
        }

        assert_eq!(delays, ["10s", "20s", "40s", "1m20s", "2m40s", "5m0s", "5m0s"]);
    }

    #[test]
    fn ten_minutes_of_success_reset_the_delay() {
        let start = Timestamp::UNIX_EPOCH;

        let backoff = Some(RetryBackoff {
            delay: LONGEST,
            updated: start,
        });

        let failed = start + SignedDuration::from_secs(601);
        assert_eq!(RetryBackoff::until(backoff, failed, failed), None);
        assert_eq!(RetryBackoff::next(backoff, failed, failed).delay, FIRST);
    }
}
