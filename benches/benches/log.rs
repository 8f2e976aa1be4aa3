//! Measures the cost of making a batch of log records durable.
//!
//! CPU time and context switches are those of the whole process, including the threads of sled.

#![expect(clippy::print_stdout, reason = "the report is the output of this program")]

use std::time::{Duration, Instant};

use bytes::Bytes;
use nix::sys::resource::{UsageWho, getrusage};
use raft_store::log::{DiskLog, LogBackend, LogOp, LogRecord};

/// Size of a stored ConfigMap with 1 KiB of data.
const RECORD_BYTES: usize = 1500;
const BATCHES: u64 = 4000;

fn main() {
    println!(
        "{:<10} {:>7} {:>12} {:>12} {:>10}",
        "log", "records", "CPU µs", "wall µs", "switches"
    );

    for records in [1, 16, 64] {
        let dir = tempfile::tempdir().expect("a writable temporary directory");
        let log = DiskLog::open(dir.path()).expect("an empty directory");
        measure("segments", records, Box::new(log));
    }
}

/// Prints the cost of one batch. As in the store, old records are purged from time to time.
fn measure(name: &str, records: u64, mut log: Box<dyn LogBackend>) {
    log.load().expect("an empty log");
    let batches = (BATCHES / records).max(100);
    let began = Instant::now();
    let before = usage();

    for batch in 0..batches {
        let first = batch * records;

        let record = |index| LogRecord {
            index,
            bytes: Bytes::from(vec![b'r'; RECORD_BYTES]),
        };

        let append = LogOp::Append((first..first + records).map(record).collect());

        log.commit(vec![append, LogOp::Committed(Bytes::from_static(b"position"))])
            .expect("a writable directory");

        if batch % 1000 == 999 {
            let purge = LogOp::Purge {
                through: first / 2,
                marker: Bytes::from_static(b"position"),
            };

            log.commit(vec![purge]).expect("a writable directory");
        }
    }

    let wall = began.elapsed();
    let after = usage();
    let each = |total: f64| total / batches as f64;

    println!(
        "{name:<10} {records:>7} {:>12.1} {:>12.1} {:>10.1}",
        each((after.0 - before.0).as_secs_f64() * 1e6),
        each(wall.as_secs_f64() * 1e6),
        each((after.1 - before.1) as f64),
    );
}

/// CPU time and context switches of this process so far.
fn usage() -> (Duration, i64) {
    let usage = getrusage(UsageWho::RUSAGE_SELF).expect("a process can read its own usage");

    let micros = |time: nix::sys::time::TimeVal| {
        Duration::from_micros(
            u64::try_from(time.tv_sec() * 1_000_000 + time.tv_usec()).expect("CPU time is positive"),
        )
    };

    let cpu = micros(usage.user_time()) + micros(usage.system_time());

    (
        cpu,
        usage.voluntary_context_switches() + usage.involuntary_context_switches(),
    )
}
