//! Limits the number of events: similar events are combined, and each object has a rate limit.
//!
//! The limits are upstream's, so that `kubectl describe` shows the same. Pure: the caller passes the time and
//! writes.
//!
//! Upstream: `k8s.io/client-go/tools/record`.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use super::EventType;
use super::digest::EventDigest;

/// From this number of different messages on, the events of one object and reason are combined.
const MESSAGES_MAX: usize = 10;
/// The messages of an object and reason are forgotten after this time without a new event.
const MESSAGES_AGE_MAX: SignedDuration = SignedDuration::from_mins(10);
/// Events about one object that may follow each other without a pause.
const BURST: f64 = 25.0;
/// Seconds after which an object may have one event more.
const REFILL_SECONDS: f64 = 300.0;
/// Objects with state. The state of all is reset when there would be more.
const OBJECTS_MAX: usize = 4096;

#[derive(Debug)]
struct SimilarEvents {
    messages: Vec<EventDigest>,
    last: Timestamp,
}

#[derive(Debug)]
struct TokenBucket {
    tokens: f64,
    at: Timestamp,
}

/// The recent events of one component.
#[derive(Debug, Default)]
pub(super) struct EventCorrelator {
    /// By object, type and reason.
    similar: BTreeMap<EventDigest, SimilarEvents>,
    /// By object.
    allowances: BTreeMap<EventDigest, TokenBucket>,
}

impl EventCorrelator {
    /// Returns the message to write for an event, and the message that distinguishes the event from others.
    pub(super) fn message(
        &mut self,
        kind: (EventDigest, EventType, &str),
        message: &str,
        now: Timestamp,
    ) -> (String, String) {
        if self.similar.len() >= OBJECTS_MAX {
            self.similar.clear();
        }

        let key = EventDigest::of(kind);

        let similar = self.similar.entry(key).or_insert_with(|| SimilarEvents {
            messages: Vec::new(),
            last: now,
        });

        if now.duration_since(similar.last) > MESSAGES_AGE_MAX {
            similar.messages.clear();
        }

        similar.last = now;
        let digest = EventDigest::of(message);

        if similar.messages.contains(&digest) {
            return (message.to_owned(), message.to_owned());
        }

        // The list stays one below the limit, so that each further message is combined.
        if similar.messages.len() + 1 < MESSAGES_MAX {
            similar.messages.push(digest);
            return (message.to_owned(), message.to_owned());
        }

        (
            format!("(combined from similar events): {message}"),
            String::new(),
        )
    }

    pub(super) fn forget_before(&mut self, oldest: Timestamp) {
        self.similar.retain(|_, similar| similar.last >= oldest);
        self.allowances.retain(|_, allowance| allowance.at >= oldest);
    }

    /// Whether the rate limit allows another event about an object.
    pub(super) fn allows(&mut self, regarding: EventDigest, now: Timestamp) -> bool {
        if self.allowances.len() >= OBJECTS_MAX {
            self.allowances.clear();
        }

        let allowance = self.allowances.entry(regarding).or_insert(TokenBucket {
            tokens: BURST,
            at: now,
        });

        let passed = now.duration_since(allowance.at).as_secs_f64();
        allowance.tokens = (allowance.tokens + passed / REFILL_SECONDS).min(BURST);
        allowance.at = now;

        if allowance.tokens < 1.0 {
            return false;
        }

        allowance.tokens -= 1.0;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn regarding() -> EventDigest {
        EventDigest::of("an object")
    }

    #[test]
    fn similar_events_are_combined_from_the_tenth_message_on() {
        let mut correlator = EventCorrelator::default();
        let object = regarding();

        let mut message = |number: i64, second: i64| {
            let now = Timestamp::from_second(second).expect("in range");
            let text = format!("Created pod: {number}");
            correlator.message((object, EventType::Normal, "SuccessfulCreate"), &text, now)
        };

        for number in 0..9 {
            assert_eq!(message(number, 0).0, format!("Created pod: {number}"));
        }

        let combined = "(combined from similar events): Created pod: 9";
        assert_eq!(message(9, 0), (combined.to_owned(), String::new()));
        assert_eq!(message(10, 0).1, "");
        assert_eq!(message(11, 601).0, "Created pod: 11");
    }

    #[test]
    fn events_of_one_object_are_rate_limited() {
        let mut correlator = EventCorrelator::default();
        let object = regarding();

        let mut allowed = |second: i64, times: usize| {
            let now = Timestamp::from_second(second).expect("in range");
            (0..times).filter(|_| correlator.allows(object, now)).count()
        };

        assert_eq!(allowed(0, 100), 25);
        assert_eq!(allowed(299, 100), 0);
        assert_eq!(allowed(600, 100), 2);
    }
}
