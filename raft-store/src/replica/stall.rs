//! Notices that heartbeats pass and entries do not, as with a disk that hangs or a path that drops large packets. Pure.

use std::time::Duration;

use tokio::time::Instant;

use super::types::LogId;

/// The time without progress after which replication counts as stalled. It is longer than the timeout of an append.
const STALL_MIN: Duration = Duration::from_secs(5);

/// Follows one position: for a follower its acknowledged entry, and for a leader the committed one.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    waiting: Option<Standstill>,
}

#[derive(Debug)]
struct Standstill {
    reached: Option<LogId>,
    since: Instant,
    until: Instant,
}

impl StallDetector {
    /// Takes the position and the leader's last entry from a heartbeat.
    pub(super) fn observe(&mut self, reached: Option<LogId>, wanted: Option<LogId>, now: Instant) {
        let since = match &self.waiting {
            Some(waiting) if waiting.reached == reached => waiting.since,
            _ => now,
        };

        self.waiting = (reached < wanted).then_some(Standstill {
            reached,
            since,
            until: now,
        });
    }

    /// Without recent heartbeats, nothing is known.
    pub(super) fn is_stalled(&self, now: Instant) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| {
            waiting.until - waiting.since >= STALL_MIN && now - waiting.until < STALL_MIN
        })
    }
}
