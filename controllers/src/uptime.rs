//! Measures how long something has lasted while the cluster had a working server.
//!
//! A node can report only to a server with a quorum. Timers that end in an eviction, a deletion or a detachment therefore
//! begin again after an outage. The controllers of a new leader start without timers, but a leader also keeps its term
//! while it has no quorum or its process is paused. Changes of the wall clock have no effect.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// Time between two calls of [`ClusterUptime::confirm`] while the server works.
const CONFIRM_EVERY: Duration = Duration::from_secs(10);
/// A longer time without a confirmation is an outage. One slow renewal of a lease is not.
const GAP_MAX: Duration = Duration::from_secs(25);

/// Clones share the state.
#[derive(Clone)]
pub(crate) struct ClusterUptime(Arc<Mutex<UptimePeriod>>);

struct UptimePeriod {
    began: Instant,
    confirmed: Instant,
}

impl ClusterUptime {
    pub(crate) fn new() -> ClusterUptime {
        let now = Instant::now();

        ClusterUptime(Arc::new(Mutex::new(UptimePeriod {
            began: now,
            confirmed: now,
        })))
    }

    /// Records that the server has answered a write.
    pub(crate) fn confirm(&self) {
        let began = self.began();

        *self.lock() = UptimePeriod {
            began,
            confirmed: Instant::now(),
        };
    }

    /// Confirms for as long as the process runs. For the winner of an election, which ends when it has no server.
    pub(crate) async fn follow_process(self) {
        loop {
            tokio::time::sleep(CONFIRM_EVERY).await;
            self.confirm();
        }
    }

    /// The end of the last outage. During an outage, it is the present.
    pub(crate) fn began(&self) -> Instant {
        let period = self.lock();
        let now = Instant::now();

        if now - period.confirmed > GAP_MAX {
            now
        } else {
            period.began
        }
    }

    /// The time since `start`, or since the last outage if that ended later.
    pub(crate) fn elapsed(&self, start: Instant) -> Duration {
        start.max(self.began()).elapsed()
    }

    fn lock(&self) -> MutexGuard<'_, UptimePeriod> {
        self.0.lock()
    }
}
