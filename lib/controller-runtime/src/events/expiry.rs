//! Decides when a recorder forgets events. Most are about objects that are gone, and are never repeated.

use jiff::{SignedDuration, Timestamp};

/// By then the Event has expired, and the rate limit of its object has recovered.
const AGE_MAX: SignedDuration = SignedDuration::from_hours(3);
const INTERVAL: SignedDuration = SignedDuration::from_mins(10);

/// The time at which a recorder has last forgotten events.
#[derive(Debug, Default)]
pub struct EventExpiry(Timestamp);

impl EventExpiry {
    /// If it is time to forget events: the last occurrence of the oldest one that is kept.
    pub fn due(&mut self, now: Timestamp) -> Option<Timestamp> {
        (now.duration_since(self.0).abs() >= INTERVAL).then(|| {
            self.0 = now;
            now - AGE_MAX
        })
    }
}
