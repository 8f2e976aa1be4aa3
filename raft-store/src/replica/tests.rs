//! Runs openraft's test suite for log storage and state machines with every backend.

use std::sync::Arc;

use openraft::entry::RaftEntry as _;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::storage::{IOFlushed, RaftLogStorage as _};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::vote::RaftLeaderId as _;
use openraft::{EntryPayload, RaftLogReader as _, StorageError};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::applier::AppliedState;
use super::consistency::ConsistencyCheck;
use super::memory_snapshot::MemorySnapshot;
use super::runtime::EngineRuntime;
use super::snapshot::SnapshotContents;
use super::types::{LogId, RaftEntry, StoredMembership, TypeConfig};
use super::{Applier, LogStore, SnapshotStorage};
use crate::alarm::PanicAlarm;
use crate::env::HashSeed;
use crate::log::{DiskLog, FaultyBackend, FaultyDisk, LogBackend, MemBackend};
use crate::machine::StateMachine;

/// A step of a random sequence. Numbers are relative, so that every sequence is valid.
#[derive(Debug, Clone)]
enum LogStoreStep {
    Append(u64),
    Apply { ahead: u64 },
    Truncate { back: u64 },
    Purge { ahead: u64 },
    Read { from: u64, length: u64 },
}

fn step() -> impl Strategy<Value = LogStoreStep> {
    prop_oneof![
        4 => (1_u64..9).prop_map(LogStoreStep::Append),
        3 => (0_u64..9).prop_map(|ahead| LogStoreStep::Apply { ahead }),
        1 => (0_u64..9).prop_map(|back| LogStoreStep::Truncate { back }),
        1 => (0_u64..9).prop_map(|ahead| LogStoreStep::Purge { ahead }),
        3 => (0_u64..60, 0_u64..30).prop_map(|(from, length)| LogStoreStep::Read { from, length }),
    ]
}

/// Compares a log with one that keeps all entries in memory.
async fn agrees_with_memory(mut log: LogStore, steps: &[LogStoreStep]) -> Result<(), TestCaseError> {
    let mut whole = LogStore::in_memory();
    let mut next = 0_u64;
    let mut applied = 0_u64;
    let mut purged = 0_u64;

    for step in steps {
        match step {
            LogStoreStep::Append(count) => {
                let entries: Vec<RaftEntry> = (next..next + count)
                    .map(|index| RaftEntry::new(log_id(index), EntryPayload::Blank))
                    .collect();

                log.append(entries.clone(), IOFlushed::noop()).await?;
                whole.append(entries, IOFlushed::noop()).await?;
                next += count;
            }
            LogStoreStep::Apply { ahead } if next > 0 => {
                applied = (applied + ahead).min(next - 1);
                log.applied(applied);
            }
            LogStoreStep::Truncate { back } if next > applied + 1 => {
                next = next.saturating_sub(*back).max(applied + 1);
                log.truncate_after(Some(log_id(next - 1))).await?;
                whole.truncate_after(Some(log_id(next - 1))).await?;
            }
            LogStoreStep::Purge { ahead } if next > 0 => {
                purged = (purged + ahead).min(applied);
                log.purge(log_id(purged)).await?;
                whole.purge(log_id(purged)).await?;
            }
            LogStoreStep::Read { from, length } => {
                let range = *from..from + length;
                let read = log.try_get_log_entries(range.clone()).await?;
                let expected = whole.try_get_log_entries(range).await?;
                prop_assert_eq!(read, expected);
            }
            LogStoreStep::Apply { .. } | LogStoreStep::Truncate { .. } | LogStoreStep::Purge { .. } => {}
        }

        prop_assert_eq!(
            (log.last(), log.purged(), log.bytes()),
            (whole.last(), whole.purged(), whole.bytes())
        );

        prop_assert_eq!(log.purge_point(500, 5), whole.purge_point(500, 5));
    }

    Ok(())
}

fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId::new(1, 0).to_committed(), index)
}

#[test]
fn reads_do_not_depend_on_how_much_is_in_memory() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .expect("a thread");

    let mut runner = TestRunner::new(Config {
        cases: 60,
        failure_persistence: None,
        ..Config::default()
    });

    let sequences = (
        prop::collection::vec(step(), 1..60),
        prop::sample::select(vec![0, 300, 1000]),
    );

    let outcome = runner.run(&sequences, |(steps, held)| {
        let dir = tempfile::tempdir().expect("a writable temporary directory");

        let backends: [Box<dyn LogBackend>; 2] = [
            Box::new(FaultyBackend::open(&FaultyDisk::default())),
            Box::new(DiskLog::open(dir.path()).expect("an empty directory")),
        ];

        let _entered = runtime.enter();

        for backend in backends {
            let log = LogStore::open(
                backend,
                held,
                false,
                PanicAlarm::default(),
                std::sync::Arc::default(),
            )
            .expect("a fresh log is readable");

            runtime.block_on(agrees_with_memory(log, &steps))?;
        }

        Ok(())
    });

    outcome.unwrap_or_else(|failure| panic!("{failure}"));
}

type LeaderId = openraft::type_config::alias::LeaderIdOf<TypeConfig>;

/// Creates an empty backend, and a guard that must outlive it.
struct Fresh<G>(fn() -> (G, Box<dyn LogBackend>));

impl<G: Send + Sync + 'static> StoreBuilder<TypeConfig, LogStore, Applier, G> for Fresh<G> {
    async fn build(&self) -> Result<(G, LogStore, Applier), StorageError<TypeConfig>> {
        let (guard, backend) = (self.0)();

        let log = LogStore::open(
            backend,
            0,
            false,
            PanicAlarm::default(),
            std::sync::Arc::default(),
        )
        .expect("a fresh log is readable");

        let machine = StateMachine::new(mvcc::StoreState::default(), HashSeed(0));
        let core = AppliedState::new(machine, Arc::new(ConsistencyCheck::new(1)));

        let applier = Applier::new(
            core,
            log.clone(),
            SnapshotStorage::nowhere(),
            PanicAlarm::default(),
        );

        Ok((guard, log, applier))
    }
}

async fn passes<G: Send + Sync + 'static>(fresh: fn() -> (G, Box<dyn LogBackend>)) {
    let suite = Suite::test_all(Fresh(fresh));

    DeterministicRng::<EngineRuntime>::scope(1, suite)
        .await
        .expect("the suite passes");
}

#[tokio::test(start_paused = true)]
async fn in_memory() {
    passes(|| ((), Box::new(MemBackend::default()))).await;
}

#[tokio::test(start_paused = true)]
async fn on_a_faulty_disk_without_faults() {
    passes(|| ((), Box::new(FaultyBackend::open(&FaultyDisk::default())))).await;
}

#[tokio::test(start_paused = true)]
async fn in_a_directory() {
    passes(|| {
        let dir = tempfile::tempdir().expect("a writable temporary directory");
        let backend = DiskLog::open(dir.path()).expect("an empty directory");
        (dir, Box::new(backend) as Box<dyn LogBackend>)
    })
    .await;
}

/// Regression test: a member may finish its own snapshot after it has received a newer one from the leader. When it
/// replaced the newer one, the purged entries were in no snapshot, and the member could not start again.
#[test]
fn an_older_snapshot_does_not_replace_a_newer_one() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");

    let places = [
        SnapshotStorage::nowhere(),
        SnapshotStorage::Memory(MemorySnapshot::default()),
        SnapshotStorage::in_dir(dir.path()).expect("a writable directory"),
    ];

    for snapshots in places {
        let at = |index| SnapshotContents {
            state: mvcc::StoreState::default(),
            last_applied: Some(LogId::new(LeaderId::new(1, 0).to_committed(), index)),
            membership: StoredMembership::default(),
        };

        for (index, newest) in [(80, 80), (92, 92), (85, 92), (93, 93)] {
            snapshots.save(&at(index)).expect("the place takes it");

            let current = snapshots
                .current()
                .expect("it is readable")
                .expect("there is one");

            assert_eq!(
                current.meta.last_log_id.map(|id| id.index()),
                Some(newest),
                "{snapshots:?}"
            );
        }
    }
}
