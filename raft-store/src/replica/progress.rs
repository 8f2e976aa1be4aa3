//! Reads the positions and the leader of a running engine for reports.

use openraft::rt::WatchReceiver as _;

use super::member::Member;
use crate::raft_metrics::RaftProgress;

impl Member {
    pub(super) fn progress(&self) -> RaftProgress {
        let log_bytes = self.log().bytes() as u64;
        let snapshot_bytes = self.snapshots().bytes();
        let metrics = self.metrics();
        let now = metrics.borrow_watched();
        let index = |position: &Option<super::types::LogId>| position.as_ref().map_or(0, |id| id.index());
        let last_index = now.last_log_index.unwrap_or_default();

        let others = now
            .replication
            .iter()
            .flatten()
            .filter(|(id, _)| **id != self.id().0);

        RaftProgress {
            term: now.current_term,
            last_index,
            commit_index: index(&now.local_committed),
            applied_index: index(&now.last_applied),
            log_bytes,
            snapshot_bytes,
            lags: others
                .map(|(id, matched)| (*id, last_index.saturating_sub(index(matched))))
                .collect(),
        }
    }

    /// Records the leader if its term is later than `noted`.
    pub(super) fn note_leader(&self, noted: &mut u64) {
        let metrics = self.metrics();
        let now = metrics.borrow_watched();

        if let Some(leader) = now.current_leader.filter(|_| now.current_term > *noted) {
            *noted = now.current_term;

            self.context()
                .raft_metrics
                .on_leader(self.context().clock.now(), *noted, leader);
        }
    }

    /// The clock of this member in milliseconds since 1970.
    pub(super) fn time_ms(&self) -> u64 {
        u64::try_from(self.context().clock.now().as_millis()).unwrap_or(u64::MAX)
    }
}
