//! Detects repeated requests of followers, so that the leader appends a forwarded proposal at most once.

use std::collections::HashMap;

use tokio::time::Instant;

/// Maximum number of senders whose requests are recorded. A member is a new sender after each start. Five members can
/// start a dozen times each before a running one is removed, and its next request then creates a new window.
const SENDERS_MAX: usize = 64;

/// Records which requests have arrived, so that a repeated one is accepted only once. The last 64 requests of each
/// sender are distinguished. Older ones count as repeated, because a sender never has that many requests in flight.
#[derive(Debug, Default)]
pub(crate) struct RequestDeduplicator {
    windows: HashMap<u64, Window>,
}

#[derive(Debug)]
struct Window {
    /// The highest number that has arrived.
    newest: u64,
    /// Bit n is set if the number `newest - n` has arrived.
    seen: u64,
    used: Instant,
}

impl RequestDeduplicator {
    /// Records a request. Returns whether it is the first one with its number.
    pub(crate) fn is_new(&mut self, sender: u64, sequence: u64) -> bool {
        let now = Instant::now();

        if !self.windows.contains_key(&sender) && self.windows.len() == SENDERS_MAX {
            let oldest = self
                .windows
                .iter()
                .min_by_key(|(sender, window)| (window.used, **sender));

            let oldest = *oldest.expect("the map is full").0;
            self.windows.remove(&oldest);
        }

        let window = self.windows.entry(sender).or_insert(Window {
            newest: 0,
            seen: 0,
            used: now,
        });

        window.used = now;
        window.is_new(sequence)
    }
}

impl Window {
    fn is_new(&mut self, sequence: u64) -> bool {
        if sequence > self.newest {
            let ahead = sequence - self.newest;
            self.seen = if ahead < 64 { self.seen << ahead } else { 0 };
            self.newest = sequence;
        }

        let behind = self.newest - sequence;

        if behind >= 64 || self.seen & (1 << behind) != 0 {
            return false;
        }

        self.seen |= 1 << behind;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::RequestDeduplicator;

    /// `arrivals` contains request numbers in the order of their arrival; `!` marks those that must be refused.
    fn check(arrivals: &str) {
        let mut seen = RequestDeduplicator::default();

        for word in arrivals.split_whitespace() {
            let (number, expected) = word
                .strip_suffix('!')
                .map_or((word, true), |number| (number, false));

            let number: u64 = number.parse().expect("a number");
            assert_eq!(seen.is_new(7, number), expected, "{word} in {arrivals}");
        }
    }

    #[test]
    fn a_request_is_accepted_once() {
        check("1 1! 2 2! 1!");
        check("3 1 2 1! 2! 3!");
        check("1 64 1! 65 1! 2 66 2!");
        check("1 100 100! 1! 36! 37 37!");
        check("5 500 5! 499 499!");
    }

    #[test]
    fn each_sender_has_its_own_numbers() {
        let mut seen = RequestDeduplicator::default();
        assert!(seen.is_new(1, 1));
        assert!(seen.is_new(2, 1));
        assert!(!seen.is_new(1, 1));
    }
}
