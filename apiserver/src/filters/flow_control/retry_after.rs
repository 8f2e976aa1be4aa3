//! Calculates `Retry-After` for rejected requests: it grows while a level keeps rejecting requests and
//! shrinks afterwards.

use std::collections::VecDeque;

/// Upper limit of `Retry-After`.
const SECONDS_MAX: u64 = 32;

/// The recent rejections of a level.
pub(super) struct RetryAfter {
    /// Second and number of rejections, oldest first.
    past: VecDeque<(u64, u64)>,
    second: u64,
    count: u64,
    seconds: u64,
    grown_at: u64,
}

impl Default for RetryAfter {
    fn default() -> Self {
        Self {
            past: VecDeque::new(),
            second: 0,
            count: 0,
            seconds: 1,
            grown_at: 0,
        }
    }
}

impl RetryAfter {
    /// Counts a rejection in `second` and returns the value for `Retry-After`.
    pub(super) fn reject(&mut self, second: u64) -> u64 {
        if second == self.second {
            self.count += 1;
            return self.seconds;
        }

        self.past.push_back((self.second, self.count));
        let kept = (2 * self.seconds).min(SECONDS_MAX);

        while self
            .past
            .front()
            .is_some_and(|(past, _)| self.second.saturating_sub(*past) > kept)
        {
            self.past.pop_front();
        }

        self.second = second;
        self.count = 1;
        self.adjust();
        self.seconds
    }

    /// Decides by the rejections of the last `seconds` seconds: at least three per second double the value,
    /// less than one per second reduces it by one.
    fn adjust(&mut self) {
        let now = self.second;
        let wait = self.seconds;

        let recent = self
            .past
            .iter()
            .filter(|(past, _)| now.saturating_sub(*past) <= wait);

        let rejected: u64 = recent.map(|(_, count)| count).sum();

        if now.saturating_sub(self.grown_at) >= wait && rejected >= 3 * wait {
            self.seconds = (2 * wait).min(SECONDS_MAX);
            self.grown_at = now;
        } else if rejected < wait && wait > 1 {
            self.seconds -= 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rejects `count` requests in each of the seconds and returns the last value for each.
    fn reject(retry_after: &mut RetryAfter, seconds: std::ops::Range<u64>, count: usize) -> Vec<u64> {
        seconds
            .map(|second| {
                (0..count)
                    .map(|_| retry_after.reject(second))
                    .last()
                    .expect("at least one")
            })
            .collect()
    }

    #[test]
    fn repeated_rejections_increase_the_value() {
        let mut retry_after = RetryAfter::default();
        assert_eq!(reject(&mut retry_after, 100..101, 5), [1]);
        assert_eq!(reject(&mut retry_after, 101..110, 5), [2, 2, 4, 4, 4, 4, 8, 8, 8]);
        assert_eq!(reject(&mut retry_after, 110..500, 50).last(), Some(&SECONDS_MAX));
        assert_eq!(reject(&mut retry_after, 600..603, 1), [31, 30, 29]);
        assert!(retry_after.past.len() <= 64);
    }

    #[test]
    fn one_rejection_per_second_does_not_change_the_value() {
        let mut retry_after = RetryAfter::default();
        assert_eq!(reject(&mut retry_after, 100..200, 1), [1; 100]);
    }
}
