//! Limits how often batches are sent to the webhook, with a bucket of tokens.

use std::time::Duration;
use tokio::time::Instant;

/// The highest rate of batches.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AuditThrottle {
    /// Average number of batches per second. It is positive.
    pub rate: f64,
    /// Number of batches that may follow each other without a pause.
    pub burst: u32,
}

pub(super) struct BatchTokens {
    throttle: AuditThrottle,
    /// Negative while a batch waits.
    tokens: f64,
    counted_at: Instant,
}

impl BatchTokens {
    pub(super) fn new(throttle: AuditThrottle, now: Instant) -> Self {
        Self {
            throttle,
            tokens: throttle.burst.into(),
            counted_at: now,
        }
    }

    /// Takes the token for a batch, and returns how long the batch has to wait.
    pub(super) fn take(&mut self, now: Instant) -> Duration {
        let AuditThrottle { rate, burst } = self.throttle;
        let refilled = now.duration_since(self.counted_at).as_secs_f64() * rate;

        self.tokens = (self.tokens + refilled).min(burst.into()) - 1.0;
        self.counted_at = now;

        if self.tokens >= 0.0 {
            return Duration::ZERO;
        }

        Duration::try_from_secs_f64(-self.tokens / rate).unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_batches_keep_to_the_rate() {
        let start = Instant::now();
        let mut tokens = BatchTokens::new(AuditThrottle { rate: 2.0, burst: 2 }, start);

        let pauses = [0, 0, 0, 500, 60_000, 60_000, 60_000]
            .map(|ms| tokens.take(start + Duration::from_millis(ms)).as_millis());

        assert_eq!(pauses, [0, 0, 500, 500, 0, 0, 500]);
    }
}
