//! Decides when the store compacts its history, takes snapshots and purges its log. Pure.
//!
//! History is compacted by a replicated command, so that every member keeps the same history. Each member decides about
//! its own snapshots and log.
//!
//! Upstream: `k8s.io/apiserver/pkg/storage/etcd3`, `go.etcd.io/etcd/server/v3/etcdserver/api/v3compactor`.

use std::collections::VecDeque;
use std::time::Duration;

use mvcc::{RecentHistory, Revision, View};

/// Limits for history, log and snapshots.
#[derive(Debug, Clone, Copy)]
pub struct StoreLimits {
    /// Maximum size of the history. A client resumes a watch without a new list as long as history reaches back to it.
    /// A large state gets more, see [`StoreLimits::for_state`].
    pub history_bytes_max: usize,
    /// Maximum number of changes in the history. Limits the overhead of many small changes.
    pub history_changes_max: usize,
    /// Maximum age of the history.
    pub history_age_max: Duration,
    /// Size of the log at which a snapshot is taken. If the last snapshot is larger than this, its size is the limit,
    /// so that a large state is not written again after a few changes. Beyond 256 MiB, the limit is a quarter of the snapshot, because a
    /// start applies the log more slowly than it reads a snapshot.
    pub log_bytes_max: usize,
    /// For this long after a snapshot, the log may grow to eight times `log_bytes_max`. Under heavy load, snapshots would
    /// otherwise write every change a second time, because they contain the history.
    pub snapshot_pause: Duration,
    /// Size of the log that is kept after a snapshot, for members that are slightly behind.
    pub log_keep_bytes: usize,
    /// Number of log entries that are kept after a snapshot.
    pub log_keep_entries: usize,
    /// Size of the applied log entries that stay in memory. Members that are further behind are served from disk.
    pub log_held_bytes_max: usize,
}

impl Default for StoreLimits {
    fn default() -> Self {
        Self {
            history_bytes_max: 32 << 20,
            history_changes_max: 1 << 16,
            history_age_max: Duration::from_secs(600),
            log_bytes_max: 32 << 20,
            snapshot_pause: Duration::from_secs(10),
            log_keep_bytes: 8 << 20,
            log_keep_entries: 2000,
            log_held_bytes_max: 2 << 20,
        }
    }
}

impl StoreLimits {
    /// The limits for a state. Each watch needs a bookmark whenever a part of the history has been replaced, so the history grows
    /// with the nodes, which have most watches. The open watches would not do: a server that starts has none yet.
    pub(crate) fn for_state(self, view: &View) -> Self {
        self.for_size(view.bytes(), view.count("nodes", None))
    }

    fn for_size(self, bytes: usize, nodes: usize) -> Self {
        const BYTES_A_NODE: usize = 32 << 10;
        /// The size of the largest supported cluster.
        const NODES_MAX: usize = 5000;
        let needed = (bytes / 12).max(nodes.min(NODES_MAX) * BYTES_A_NODE);

        Self {
            history_bytes_max: self.history_bytes_max.max(needed),
            ..self
        }
    }

    /// Whether idle watchers should learn their progress after changes of this number and size. The rest of the history is their
    /// time to reconnect.
    pub(crate) fn wants_progress(&self, changes: usize, bytes: usize) -> bool {
        changes >= self.history_changes_max / 4 || bytes >= self.history_bytes_max / 4
    }

    /// The limits at this time after a snapshot.
    pub(crate) fn after_snapshot(self, since: Duration) -> Self {
        let factor = if since < self.snapshot_pause { 8 } else { 1 };

        Self {
            log_bytes_max: self.log_bytes_max.saturating_mul(factor),
            ..self
        }
    }

    /// Whether the log is long enough for a snapshot. This is checked after every write, so `snapshot_bytes`, which
    /// reads the disk, is only called if the result depends on it.
    pub(crate) fn wants_snapshot(&self, log_bytes: usize, snapshot_bytes: impl FnOnce() -> u64) -> bool {
        let limit = |snapshot: u64| snapshot.min(LONG_LOG_BYTES).max(snapshot / 4);
        log_bytes > self.log_bytes_max && log_bytes as u64 > limit(snapshot_bytes())
    }
}

/// The log of a large state grows to this size between two snapshots, and further only with the size of the snapshot's file.
pub(crate) const LONG_LOG_BYTES: u64 = 256 << 20;

/// History may exceed its limits by this fraction, so that one command compacts a sixteenth of it instead of one
/// change.
const SLACK: usize = 16;

/// Interval between two recorded times. It limits the number of records and how long a change is kept beyond its age.
pub(crate) const MARK_INTERVAL: Duration = Duration::from_secs(30);

/// Records when revisions were reached, and decides how far to compact.
#[derive(Debug, Default)]
pub(crate) struct CompactionPlanner {
    marks: VecDeque<(Duration, Revision)>,
}

impl CompactionPlanner {
    /// The compaction that is due, if any. While the history on disk waits for space, only the state can bring its recent changes
    /// through a restart, so they go only for their size.
    pub(crate) fn plan(
        &mut self,
        now: Duration,
        history: &RecentHistory,
        limits: &StoreLimits,
        waits_for_space: bool,
    ) -> Option<Revision> {
        let mut aged = self.aged(now, history.newest(), limits.history_age_max);

        if waits_for_space {
            aged = None;
        }

        let over_bytes = history.bytes() > limits.history_bytes_max + limits.history_bytes_max / SLACK;
        let over_changes = history.len() > limits.history_changes_max + limits.history_changes_max / SLACK;

        let crowded = (over_bytes || over_changes)
            .then(|| history.compaction_point(limits.history_bytes_max, limits.history_changes_max));

        aged.max(crowded).filter(|at| *at > history.oldest())
    }

    /// The newest revision that exceeds the maximum age.
    fn aged(&mut self, now: Duration, newest: Revision, age_max: Duration) -> Option<Revision> {
        if self.marks.back().is_none_or(|(at, _)| *at + MARK_INTERVAL <= now) {
            self.marks.push_back((now, newest));
        }

        let mut aged = None;

        while self.marks.front().is_some_and(|(at, _)| *at + age_max <= now) {
            aged = self.marks.pop_front().map(|(_, revision)| revision);
        }

        aged
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mvcc::{
        Command, CommandBody, Key, ProposalId, StoreState, StoredObject, Term, Transaction, WriteOperation,
    };

    use super::*;

    /// A history of this many changes of a kilobyte each.
    fn history(changes: usize) -> RecentHistory {
        let key = Key {
            resource: "r".into(),
            namespace: "".into(),
            name: Arc::from("n"),
        };

        let bytes = vec![0; 1024].into();
        let metadata = 0..0;
        let revision_at = 0;
        let labels = Vec::new();
        let attributes = Vec::new();
        let owners = Vec::new();
        let uid = "u".into();
        let version = "v1".into();
        let sealing = None;

        let object = StoredObject {
            key,
            uid,
            version,
            sealing,
            labels,
            attributes,
            owners,
            metadata,
            revision_at,
            bytes,
        };

        let mut state = StoreState::default();

        for _ in 0..changes {
            let operations = vec![WriteOperation::Put(object.clone())];

            let body = CommandBody::Transact(Transaction {
                operations,
                ..Transaction::default()
            });

            state.apply(
                &Command {
                    proposal: ProposalId(0),
                    feature_level: 0,
                    body,
                },
                Term(1),
            );
        }

        state.history().clone()
    }

    const LIMITS: StoreLimits = StoreLimits {
        history_bytes_max: 160 * 1280,
        history_changes_max: 320,
        history_age_max: Duration::from_secs(600),
        log_bytes_max: 64 << 20,
        snapshot_pause: Duration::from_secs(10),
        log_keep_bytes: 8 << 20,
        log_keep_entries: 2000,
        log_held_bytes_max: 2 << 20,
    };

    /// Each row is (seconds, changes so far, expected compaction). All rows use the same [`CompactionPlanner`].
    fn check(table: &[(u64, usize, Option<u64>)]) {
        let mut retention = CompactionPlanner::default();

        for (seconds, changes, due) in table {
            let planned = retention.plan(Duration::from_secs(*seconds), &history(*changes), &LIMITS, false);

            assert_eq!(
                planned,
                due.map(Revision),
                "after {seconds} s and {changes} changes"
            );
        }
    }

    /// Otherwise 5,000 nodes without pods get 40 bookmarks for each pod that starts.
    #[test]
    fn bookmarks_for_each_written_byte_do_not_grow_with_the_nodes() {
        for nodes in [100, 1000, 5000] {
            assert!(
                !StoreLimits::default()
                    .for_size(0, nodes)
                    .wants_progress(1, nodes * 8000),
                "{nodes}"
            );
        }

        assert!(StoreLimits::default().for_size(0, 1 << 20).history_bytes_max < 160 << 20);
    }

    #[test]
    fn a_watch_finds_its_changes_at_each_position_of_a_long_history() {
        let history = history(700);
        let interest = mvcc::Interest::Resource("r".into());

        for after in 0..702 {
            let found = history.concerning(&interest, Revision(after)).unwrap();

            assert!(
                found.map(|change| change.revision.0).eq(after + 1..=700),
                "{after}"
            );
        }
    }

    #[test]
    fn history_within_its_limits_is_kept() {
        check(&[(0, 0, None), (1, 160, None), (2, 170, None)]);
    }

    #[test]
    fn history_that_is_too_large_is_compacted_to_its_limit() {
        check(&[(0, 171, Some(11)), (1, 300, Some(140))]);
    }

    #[test]
    fn history_with_too_many_changes_is_compacted_to_its_limit() {
        let limits = StoreLimits {
            history_bytes_max: usize::MAX / 2,
            ..LIMITS
        };

        for waits_for_space in [false, true] {
            let due =
                CompactionPlanner::default().plan(Duration::ZERO, &history(341), &limits, waits_for_space);
            assert_eq!(due, Some(Revision(21)));
        }
    }

    #[test]
    fn history_that_is_too_old_is_compacted() {
        check(&[
            (0, 10, None),
            (20, 20, None),
            (40, 30, None),
            (599, 40, None),
            (600, 50, Some(10)),
            (640, 50, Some(30)),
        ]);
    }

    #[test]
    fn a_snapshot_needs_a_log_that_is_longer_than_the_last_one() {
        assert!(!LIMITS.wants_snapshot(64 << 20, || panic!("the disk is not read for a short log")));
        assert!(LIMITS.wants_snapshot((64 << 20) + 1, || 0));
        assert!(!LIMITS.wants_snapshot(100 << 20, || 100 << 20));

        assert_eq!(
            [500, 501].map(|mib| LIMITS.wants_snapshot(mib << 20, || 2000 << 20)),
            [false, true]
        );
    }

    #[test]
    fn the_log_grows_further_shortly_after_a_snapshot() {
        let wants = |seconds, mib: usize| {
            LIMITS
                .after_snapshot(Duration::from_secs(seconds))
                .wants_snapshot(mib << 20, || 0)
        };

        assert_eq!([wants(9, 512), wants(9, 513), wants(10, 65)], [false, true, true]);
    }
}
