//! After a `kill -9` at any time, acknowledged writes are there and deleted objects stay deleted.
//!
//! The writer is a second process of this test binary. It prints each number after the write was acknowledged.

use std::env;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::fixture::{applied, content, delete, put};
use crate::{Env, Store, StoreLimits, StoreOptions};

const CHILD: &str = "KONTIKI_TEST_WRITER_DIR";

/// Number of rounds of writing and killing with the same data.
const ROUNDS: usize = 4;

/// Number of acknowledged writes before each kill. The first kill happens shortly after the start, the last one after
/// snapshots and purges.
const WRITES: [usize; ROUNDS] = [1, 150, 1500, 400];

#[test]
fn a_kill_neither_loses_writes_nor_restores_deleted_objects() {
    if let Some(dir) = env::var_os(CHILD) {
        return write_forever(Path::new(&dir));
    }

    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let mut acknowledged = 0;

    for writes in WRITES {
        acknowledged = killed_after(writes, dir.path());
        check(dir.path(), acknowledged);
    }

    assert!(acknowledged >= WRITES.iter().sum());
}

/// Starts a writer, kills it after that many writes and returns the last number that it has acknowledged.
fn killed_after(writes: usize, dir: &Path) -> usize {
    let mut child = writer(dir);
    let lines = BufReader::new(child.stdout.take().expect("piped")).lines();
    let mut last = 0;

    // The test harness prints other lines too.
    let numbers = lines
        .map_while(Result::ok)
        .filter_map(|line| line.strip_prefix("ack ")?.parse().ok());

    for (count, number) in numbers.enumerate() {
        last = number;

        if count + 1 == writes {
            child.kill().expect("a child of our own");
        }
    }

    child.wait().expect("a child of our own");
    last
}

fn writer(dir: &Path) -> Child {
    Command::new(env::current_exe().expect("a test binary has a path"))
        .args(["--exact", "--nocapture", "--test-threads=1"])
        .arg("tests::killed::a_kill_neither_loses_writes_nor_restores_deleted_objects")
        .env(CHILD, dir)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("the test binary runs again")
}

#[tokio::main(flavor = "current_thread")]
async fn write_forever(dir: &Path) {
    let limits = StoreLimits {
        log_bytes_max: 64 << 10,
        snapshot_pause: std::time::Duration::ZERO,
        log_keep_entries: 10,
        ..StoreLimits::default()
    };

    let options = StoreOptions {
        limits,
        ..StoreOptions::in_dir(dir)
    };

    let store = Store::open(options, Env::system())
        .await
        .expect("the directory is free and whole");

    let mut number = newest(&store).map_or(0, |newest| newest + 1);

    // The previous writer may have been killed between the newest number and the deletion that belongs to it.
    if number > 10 && content(&store, &name(number - 11)).is_some() {
        applied(&store, delete(&name(number - 11))).await;
    }

    loop {
        applied(&store, put(&name(number), &number.to_string())).await;

        if number >= 10 && content(&store, &name(number - 10)).is_some() {
            applied(&store, delete(&name(number - 10))).await;
        }

        writeln!(std::io::stdout(), "ack {number}").expect("the parent reads");
        number += 1;
    }
}

fn name(number: usize) -> String {
    format!("c{number:08}")
}

fn newest(store: &Store) -> Option<usize> {
    let entries = store.view();

    entries
        .list("configmaps", None, None)
        .last()
        .and_then(|entry| entry.object.key.name[1..].parse().ok())
}

/// Checks that the last ten numbers are there, and at most two more writes that the writer has not acknowledged.
#[tokio::main(flavor = "current_thread")]
async fn check(dir: &Path, acknowledged: usize) {
    let store = Store::open(StoreOptions::in_dir(dir), Env::system())
        .await
        .expect("the directory is whole");

    let newest = newest(&store).expect("something was acknowledged");

    assert!(
        (acknowledged..=acknowledged + 1).contains(&newest),
        "{newest} after {acknowledged}"
    );

    for number in acknowledged.saturating_sub(8)..=acknowledged {
        assert_eq!(content(&store, &name(number)), Some(number.to_string()));
    }

    for number in 0..acknowledged.saturating_sub(9) {
        assert_eq!(
            content(&store, &name(number)),
            None,
            "{number} was deleted, {acknowledged} acknowledged"
        );
    }

    store.shutdown().await;
}
