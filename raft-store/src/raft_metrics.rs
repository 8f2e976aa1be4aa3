//! The metrics of replication on one member: positions in the log, durations and elections. No decision depends on them.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use values::metrics::{Histogram, MetricRegistry};

/// From 0.25 ms, each bound twice the one before.
const BOUNDS: [f64; 16] = [
    0.00025, 0.0005, 0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048,
    4.096, 8.192,
];

/// Number of elections that are remembered.
const ELECTIONS_MAX: usize = 32;
/// A transfer or a slow sync is taken for the cause of an election that follows within this time.
const CAUSE_AGE_MAX: Duration = Duration::from_secs(5);
/// A sync of this length lets a leader miss its heartbeats.
const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Number of syncs whose durations are remembered one by one.
const SYNCS_MAX: usize = 9;
/// A disk that can be opened and not written fails again within this time.
const RELAPSE_MAX: Duration = Duration::from_secs(12);

/// The observations since this member started.
#[derive(Debug)]
pub struct RaftMetrics {
    /// Has the histograms, for a scrape.
    pub registry: MetricRegistry,
    /// The time to write and sync one group of log entries.
    pub fsync: Histogram,
    /// The time until an entry is durable on this member, including its wait for the previous group.
    pub append: Histogram,
    /// The time from a proposal on this member until the leader has applied it.
    pub replicate: Histogram,
    leaders: Mutex<ElectionLog>,
    disk: Mutex<DiskObservations>,
}

/// The recent behaviour of the disk of the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskMetrics {
    /// The last syncs, oldest first: the time since each has ended, and its duration.
    pub syncs: Vec<(Duration, Duration)>,
    /// How long the sync that is in progress has taken so far.
    pub pending: Option<Duration>,
    /// The error because of which this member refuses writes, or has just refused them.
    pub failure: Option<String>,
}

#[derive(Debug, Default)]
struct DiskObservations {
    syncs: VecDeque<(tokio::time::Instant, Duration)>,
    pending: Option<tokio::time::Instant>,
    /// The last error, and when the files were opened again after it.
    failure: Option<(String, Option<tokio::time::Instant>)>,
}

#[derive(Debug, Default)]
struct ElectionLog {
    elections: VecDeque<ObservedElection>,
    counts: [u64; ElectionCause::ALL.len()],
    /// The last event that may cause an election.
    omen: Option<(tokio::time::Instant, ElectionCause)>,
}

/// A leader as this member first saw it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObservedElection {
    /// The time since 1970.
    pub time: Duration,
    /// The leader's term.
    pub term: u64,
    /// The leader's number.
    pub leader: u64,
    /// Why the previous leader ended.
    pub cause: ElectionCause,
}

/// The cause of an election, as far as one member can tell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionCause {
    /// This member has started, and knew no leader before.
    Start,
    /// The leader handed over.
    Transfer,
    /// The disk of this member did not sync in time.
    SlowDisk,
    /// The leader stopped answering.
    LostLeader,
}

/// The positions of this member in the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftProgress {
    /// The current term.
    pub term: u64,
    /// The last entry in the log.
    pub last_index: u64,
    /// The last entry that a quorum has.
    pub commit_index: u64,
    /// The last entry in the state.
    pub applied_index: u64,
    /// The size of the log since the last snapshot.
    pub log_bytes: u64,
    /// The size of the last snapshot.
    pub snapshot_bytes: u64,
    /// On the leader, the number of each other member with the entries that it lacks.
    pub lags: Vec<(u64, u64)>,
}

impl ElectionCause {
    /// Every cause.
    pub const ALL: [Self; 4] = [Self::Start, Self::Transfer, Self::SlowDisk, Self::LostLeader];

    /// The name in metrics and reports.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Start => "start",
            Self::Transfer => "transfer",
            Self::SlowDisk => "slow_disk",
            Self::LostLeader => "lost_leader",
        }
    }
}

impl Default for RaftMetrics {
    fn default() -> Self {
        let registry = MetricRegistry::default();
        let durations = |word: &str, help| {
            registry.histogram(&format!("kontiki_raft_{word}_duration_seconds"), help, &BOUNDS)
        };

        Self {
            fsync: durations("fsync", "Time to write and sync a group of log entries."),
            append: durations("append", "Time until an entry is durable on this server."),
            replicate: durations(
                "replicate",
                "Time from a proposal until the leader has applied it.",
            ),
            registry,
            leaders: Mutex::default(),
            disk: Mutex::default(),
        }
    }
}

impl RaftMetrics {
    /// The last elections, oldest first.
    pub fn elections(&self) -> Vec<ObservedElection> {
        self.leaders().elections.iter().copied().collect()
    }

    /// The number of all elections with a cause.
    pub fn elections_by(&self, cause: ElectionCause) -> u64 {
        self.leaders().counts[cause as usize]
    }

    /// The recent behaviour of the disk.
    pub fn recent_disk(&self) -> DiskMetrics {
        let disk = self.disk();

        let failure = disk
            .failure
            .as_ref()
            .filter(|(_, reopened)| reopened.is_none_or(|at| at.elapsed() < RELAPSE_MAX));

        DiskMetrics {
            syncs: disk
                .syncs
                .iter()
                .map(|(ended, took)| (ended.elapsed(), *took))
                .collect(),
            pending: disk.pending.map(|began| began.elapsed()),
            failure: failure.map(|(error, _)| error.clone()),
        }
    }

    pub(crate) fn on_disk_failure(&self, error: String) {
        self.disk().failure = Some((error, None));
    }

    pub(crate) fn on_reopened(&self) {
        if let Some((_, reopened)) = &mut self.disk().failure {
            reopened.get_or_insert_with(tokio::time::Instant::now);
        }
    }

    pub(crate) fn on_sync_begun(&self) {
        self.disk().pending = Some(tokio::time::Instant::now());
    }

    pub(crate) fn on_sync(&self, took: Duration) {
        self.fsync.observe(took.as_secs_f64());
        let mut disk = self.disk();

        if disk.syncs.len() == SYNCS_MAX {
            disk.syncs.pop_front();
        }

        disk.syncs.push_back((tokio::time::Instant::now(), took));
        disk.pending = None;
        drop(disk);

        if took >= SLOW_SYNC {
            self.expect(ElectionCause::SlowDisk);
        }
    }

    pub(crate) fn expect(&self, cause: ElectionCause) {
        self.leaders().omen = Some((tokio::time::Instant::now(), cause));
    }

    /// Records a leader, unless its term is known.
    pub(crate) fn on_leader(&self, time: Duration, term: u64, leader: u64) {
        let mut leaders = self.leaders();

        let cause = match (leaders.elections.back(), leaders.omen) {
            (Some(last), _) if last.term >= term => return,
            (None, _) => ElectionCause::Start,
            (_, Some((at, cause))) if at.elapsed() <= CAUSE_AGE_MAX => cause,
            _ => ElectionCause::LostLeader,
        };

        if leaders.elections.len() == ELECTIONS_MAX {
            leaders.elections.pop_front();
        }

        leaders.elections.push_back(ObservedElection {
            time,
            term,
            leader,
            cause,
        });

        leaders.counts[cause as usize] += 1;
        leaders.omen = None;
    }

    fn disk(&self) -> MutexGuard<'_, DiskObservations> {
        self.disk.lock().expect("no panic while the lock is held")
    }

    fn leaders(&self) -> MutexGuard<'_, ElectionLog> {
        self.leaders.lock().expect("no panic while the lock is held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_election_has_the_cause_that_preceded_it() {
        let raft_metrics = RaftMetrics::default();
        let elect = |term| raft_metrics.on_leader(Duration::ZERO, term, 1);
        elect(1);
        raft_metrics.expect(ElectionCause::Transfer);
        elect(1);
        elect(2);
        elect(3);
        raft_metrics.on_sync(SLOW_SYNC);
        elect(4);
        raft_metrics.expect(ElectionCause::Transfer);
        tokio::time::sleep(2 * CAUSE_AGE_MAX).await;
        elect(5);

        let causes: Vec<&str> = raft_metrics
            .elections()
            .iter()
            .map(|election| election.cause.as_str())
            .collect();

        assert_eq!(
            causes,
            ["start", "transfer", "lost_leader", "slow_disk", "lost_leader"]
        );

        assert_eq!(raft_metrics.elections_by(ElectionCause::LostLeader), 2);
    }
}
