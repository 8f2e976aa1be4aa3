//! The contract of a [`LogBackend`], which every implementation must fulfil: after any sequence of commits, a reopened
//! log has the same content as a list in memory.
//!
//! The sequences are random. The list is implemented here and shares no code with any backend.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use super::{DiskLog, FaultyBackend, FaultyDisk, LogBackend, LogOp, LogRecord, MemBackend, RecoveredLog};

/// A step of a sequence. Indexes are relative, so that every sequence is valid.
#[derive(Debug, Clone)]
enum LogStep {
    Append(Vec<usize>),
    Truncate { back: u64 },
    Purge { ahead: u64 },
    Vote(u8),
    Committed(u8),
    Reopen,
}

fn step() -> impl Strategy<Value = LogStep> {
    let small = prop::collection::vec(0_usize..3000, 1..40);

    // Around and above the size of a small segment.
    let large = prop::collection::vec(prop_oneof![65_500_usize..65_560, 100_000_usize..300_000], 1..3);

    prop_oneof![
        4 => small.prop_map(LogStep::Append),
        1 => large.prop_map(LogStep::Append),
        2 => (0_u64..30).prop_map(|back| LogStep::Truncate { back }),
        2 => (0_u64..30).prop_map(|ahead| LogStep::Purge { ahead }),
        1 => any::<u8>().prop_map(LogStep::Vote),
        1 => any::<u8>().prop_map(LogStep::Committed),
        2 => Just(LogStep::Reopen),
    ]
}

#[derive(Debug, Default)]
struct Model {
    records: BTreeMap<u64, Bytes>,
    purged: Option<u64>,
    vote: Option<Bytes>,
    committed: Option<Bytes>,
}

impl Model {
    fn next_index(&self) -> u64 {
        let last = self
            .records
            .last_key_value()
            .map(|(index, _)| *index)
            .max(self.purged);

        last.map_or(0, |last| last + 1)
    }

    /// Applies a step to the model and returns the corresponding operation.
    fn take(&mut self, step: &LogStep) -> Option<LogOp> {
        match step {
            LogStep::Append(sizes) => {
                let first = self.next_index();

                let records: Vec<LogRecord> = (first..)
                    .zip(sizes)
                    .map(|(index, size)| record(index, *size))
                    .collect();

                self.records
                    .extend(records.iter().map(|record| (record.index, record.bytes.clone())));

                Some(LogOp::Append(records))
            }
            LogStep::Truncate { back } => {
                let lowest = self.purged.map_or(0, |purged| purged + 1);
                let from = self.next_index().saturating_sub(*back).max(lowest);
                self.records.split_off(&from);
                Some(LogOp::Truncate { from })
            }
            LogStep::Purge { ahead } => {
                let through = self.purged.map_or(*ahead, |purged| purged + ahead);
                self.records.retain(|index, _| *index > through);
                self.purged = Some(through);

                Some(LogOp::Purge {
                    through,
                    marker: marker(through),
                })
            }
            LogStep::Vote(vote) => {
                self.vote = Some(Bytes::from(vec![*vote]));
                self.vote.clone().map(LogOp::Vote)
            }
            LogStep::Committed(committed) => {
                self.committed = Some(Bytes::from(vec![*committed]));
                self.committed.clone().map(LogOp::Committed)
            }
            LogStep::Reopen => None,
        }
    }

    /// A range around the newer half of the records. It usually starts and ends in the middle of a batch.
    fn some_range(&self) -> Range<u64> {
        let next = self.next_index();
        let length = self.records.len() as u64;
        next - length.div_ceil(2)..next.saturating_sub(length / 5) + 1
    }

    fn range(&self, indexes: Range<u64>) -> Vec<LogRecord> {
        if indexes.is_empty() {
            return Vec::new();
        }

        let records = self.records.range(indexes);

        records
            .map(|(index, bytes)| LogRecord {
                index: *index,
                bytes: bytes.clone(),
            })
            .collect()
    }

    fn expected(&self) -> RecoveredLog {
        let records = self.records.iter();

        RecoveredLog {
            vote: self.vote.clone(),
            committed: self.committed.clone(),
            purged: self.purged.map(marker),
            records: records
                .map(|(index, bytes)| LogRecord {
                    index: *index,
                    bytes: bytes.clone(),
                })
                .collect(),
        }
    }
}

fn record(index: u64, size: usize) -> LogRecord {
    let seed = index.wrapping_mul(31).to_le_bytes();

    LogRecord {
        index,
        bytes: seed
            .iter()
            .copied()
            .cycle()
            .take(size)
            .collect::<Vec<u8>>()
            .into(),
    }
}

fn marker(through: u64) -> Bytes {
    Bytes::from(format!("purged through {through}"))
}

/// Runs random sequences. `open` is called for each reopening and receives the previous backend.
fn holds<StoreThread>(
    cases: u32,
    home: impl Fn() -> StoreThread,
    open: impl Fn(&mut StoreThread, Option<Box<dyn LogBackend>>) -> Box<dyn LogBackend>,
) {
    let mut runner = TestRunner::new(Config {
        cases,
        failure_persistence: None,
        ..Config::default()
    });

    let outcome = runner.run(&prop::collection::vec(step(), 1..25), |steps| {
        let mut home = home();
        let mut model = Model::default();
        let mut backend = open(&mut home, None);
        prop_assert_eq!(backend.load()?, RecoveredLog::default());

        for step in steps.iter().chain([&LogStep::Reopen]) {
            match model.take(step) {
                Some(op) => {
                    backend.commit(vec![op])?;
                    let range = model.some_range();
                    prop_assert_eq!(backend.read(range.clone())?, model.range(range));
                }
                None => {
                    backend = open(&mut home, Some(backend));
                    prop_assert_eq!(backend.load()?, model.expected());
                    prop_assert_eq!(backend.read(0..u64::MAX)?, model.expected().records);
                }
            }
        }

        prop_assert_eq!(backend.stats().stray_files, 0);
        Ok(())
    });

    outcome.unwrap_or_else(|failure| panic!("{failure}"));
}

#[test]
fn memory_fulfils_the_contract_without_reopening() {
    holds(
        100,
        || (),
        |(), before| before.unwrap_or_else(|| Box::new(MemBackend::default())),
    );
}

#[test]
fn a_faulty_disk_fulfils_the_contract_across_power_cuts() {
    holds(100, FaultyDisk::default, |disk, before| {
        drop(before);
        disk.cut_power();
        Box::new(FaultyBackend::open(disk))
    });
}

#[test]
fn a_directory_fulfils_the_contract_across_reopening() {
    let dir = || tempfile::tempdir().expect("a writable temporary directory");

    holds(24, dir, |dir, before| {
        drop(before);
        Box::new(DiskLog::open(dir.path()).expect("the directory is free and whole"))
    });
}

/// The segments are so small that new ones are started and old ones are removed all the time.
#[test]
fn a_directory_with_small_segments_fulfils_the_contract_across_reopening() {
    let dir = || tempfile::tempdir().expect("a writable temporary directory");

    holds(24, dir, |dir, before| {
        drop(before);
        Box::new(DiskLog::open_with(dir.path(), 50_000).expect("the directory is free and whole"))
    });
}

/// A crash while sled writes a file must not prevent the next start.
#[test]
fn an_incomplete_file_of_sled_does_not_prevent_opening() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let mut backend = DiskLog::open(dir.path()).expect("an empty directory");
    backend.load().expect("readable");

    backend
        .commit(vec![LogOp::Append(vec![record(0, 10)])])
        .expect("writable");

    drop(backend);
    std::fs::write(dir.path().join("snap.0000000000000FFF.generating"), b"half").expect("writable");

    let mut backend = DiskLog::open(dir.path()).expect("the unfinished file is removed");

    assert_eq!(backend.load().expect("readable").records, [record(0, 10)]);
}

/// The size on disk depends on the remaining records and a few spare files, not on how much was written.
#[test]
fn a_purge_releases_disk_space() {
    let home = tempfile::tempdir().expect("a writable temporary directory");
    let dir = home.path().join("raft");
    let mut backend = DiskLog::open(&dir).expect("an empty directory");
    backend.load().expect("readable");

    for first in (0..640).step_by(64) {
        let records = (first..first + 64).map(|index| record(index, 60_000)).collect();
        backend.commit(vec![LogOp::Append(records)]).expect("writable");
    }

    let before = backend.stats().disk_bytes;
    assert!(before > 32 << 20, "{before}");

    backend
        .commit(vec![LogOp::Purge {
            through: 637,
            marker: marker(637),
        }])
        .expect("writable");

    let after = backend.stats().disk_bytes;
    assert!(after < before / 2, "{after} of {before}");
    assert_eq!(backend.stats().stray_files, 0);
}

/// Each row contains the directories that a crash during a replacement has left, and the one whose records must be
/// found.
#[test]
fn an_interrupted_replacement_is_completed() {
    for (left, found) in [
        (&["raft", "raft.new"][..], "raft"),
        (&["raft.old", "raft.new"], "raft.new"),
        (&["raft.old"], "raft.old"),
        (&["raft.old", "raft"], "raft"),
    ] {
        let home = tempfile::tempdir().expect("a writable temporary directory");

        for name in left {
            let dir = home.path().join(name);
            std::fs::create_dir(&dir).expect("writable");
            std::fs::write(dir.join("is"), name).expect("writable");
        }

        super::rebuild::finish(&home.path().join("raft")).expect("writable");

        let kept = std::fs::read_to_string(home.path().join("raft/is")).expect("there is a log");
        assert_eq!(kept, found, "after {left:?}");

        assert_eq!(
            std::fs::read_dir(home.path()).expect("readable").count(),
            1,
            "after {left:?}"
        );
    }
}

#[test]
fn large_batches_are_read_from_large_segments_and_small_ones_return_to_the_usual_size() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let open = || DiskLog::open_with(dir.path(), 256 << 10).expect("the directory is free and whole");
    let size = |index| if index < 40 { 50_001 } else { 4001 };

    let record = |index: u64| LogRecord {
        index,
        bytes: vec![index.to_le_bytes()[0]; size(index)].into(),
    };

    let mut log = open();

    for index in 0..400 {
        log.commit(vec![LogOp::Append(vec![record(index)])])
            .expect("writable");

        assert_eq!(log.read(index..index + 1).expect("readable"), [record(index)]);

        if index % 30 == 29 {
            drop(log);
            log = open();
        }
    }

    drop(log);

    assert_eq!(
        open().load().expect("readable").records,
        (0..400).map(record).collect::<Vec<_>>()
    );

    let count = super::segment::all(dir.path()).expect("readable").len() as u64;

    let kib = |number| {
        std::fs::metadata(super::segment::path(dir.path(), number))
            .expect("a segment")
            .len()
            >> 10
    };

    assert_eq!(
        [kib(0), kib(1), kib(count - 1)],
        [256, 1024, 256],
        "this needs 1 GiB of free space"
    );
}
