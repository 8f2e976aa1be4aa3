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
    use self::Arrival::{Accepted, Refused};
    use super::RequestDeduplicator;

    /// The number of a request, and what must happen to it.
    #[derive(Debug)]
    enum Arrival {
        Accepted(u64),
        Refused(u64),
    }

    fn check(arrivals: &[Arrival]) {
        const SENDER: u64 = 7;
        let mut seen = RequestDeduplicator::default();

        for arrival in arrivals {
            match *arrival {
                Accepted(number) => assert!(seen.is_new(SENDER, number), "{arrival:?} in {arrivals:?}"),
                Refused(number) => assert!(!seen.is_new(SENDER, number), "{arrival:?} in {arrivals:?}"),
            }
        }
    }

    #[test]
    fn a_request_is_accepted_once() {
        check(&[Accepted(1), Refused(1), Accepted(2), Refused(2), Refused(1)]);
        check(&[
            Accepted(3),
            Accepted(1),
            Accepted(2),
            Refused(1),
            Refused(2),
            Refused(3),
        ]);
        check(&[
            Accepted(1),
            Accepted(64),
            Refused(1),
            Accepted(65),
            Refused(1),
            Accepted(2),
            Accepted(66),
            Refused(2),
        ]);
        check(&[
            Accepted(1),
            Accepted(100),
            Refused(100),
            Refused(1),
            Refused(36),
            Accepted(37),
            Refused(37),
        ]);
        check(&[
            Accepted(5),
            Accepted(500),
            Refused(5),
            Accepted(499),
            Refused(499),
        ]);
    }

    #[test]
    fn each_sender_has_its_own_numbers() {
        let mut seen = RequestDeduplicator::default();
        assert!(seen.is_new(1, 1));
        assert!(seen.is_new(2, 1));
        assert!(!seen.is_new(1, 1));
    }
}
