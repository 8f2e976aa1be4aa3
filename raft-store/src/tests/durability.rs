//! Durable before visible: data that was acknowledged, read or sent to a watcher survives any crash.

use std::io;
use std::ops::Range;
use std::time::Duration;

use mvcc::{Interest, Revision};

use super::fixture::{Computer, applied, content, create, delete, key, put, text};
use crate::log::{CommitFault, FaultyBackend, LogBackend, LogOp, LogRecord, LogStats, RecoveredLog};
use crate::{Env, ProposeError, RaftStorage, Store, StoreOptions};

const WRITES: usize = 100;

async fn write_some(store: &Store) {
    for number in 0..WRITES {
        applied(store, put(&format!("c{}", number % 10), &format!("v{number}"))).await;
    }

    applied(store, delete("c3")).await;
}

fn survivors(store: &Store) -> usize {
    let found = (0..10).filter(|number| {
        let wanted = (*number != 3).then(|| format!("v{}", WRITES - 10 + number));
        content(store, &format!("c{number}")) == wanted
    });

    found.count()
}

#[tokio::test]
async fn a_power_cut_loses_nothing_acknowledged() {
    let computer = Computer::default();
    let store = computer.boot().await;
    write_some(&store).await;
    let before = (store.view().revision(), store.hash());
    drop(store);
    computer.disk.cut_power();

    let store = computer.boot().await;

    assert_eq!(survivors(&store), 10);
    assert_eq!((store.view().revision(), store.hash()), before);
}

/// The test above proves something only if it can fail: without the sync, the same power cut must lose the writes.
#[tokio::test]
async fn without_the_sync_a_power_cut_loses_writes() {
    let computer = Computer::default();
    let store = computer.boot_without_sync().await;
    write_some(&store).await;
    drop(store);
    computer.disk.cut_power();

    let store = computer.boot().await;

    assert_eq!(
        store.view().revision(),
        Revision::ZERO,
        "the writes survived without a sync, so the test above proves nothing"
    );
}

#[tokio::test]
async fn an_incomplete_batch_leaves_a_prefix() {
    for operations in 0..12 {
        let computer = Computer::default();
        let store = computer.boot_without_sync().await;

        for number in 0..6 {
            applied(&store, create(&format!("c{number}"), "v")).await;
        }

        drop(store);
        computer.disk.tear(operations);

        let store = computer.boot().await;

        let there: Vec<bool> = (0..6)
            .map(|number| content(&store, &format!("c{number}")).is_some())
            .collect();

        assert!(
            there.is_sorted_by(|before, after| before >= after),
            "{operations}: {there:?} has a hole"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn writes_are_refused_on_a_full_disk_until_it_has_space() {
    let computer = Computer::default();
    let store = computer.boot().await;
    applied(&store, put("kept", "v")).await;

    let mut watcher = store
        .watch(Interest::Resource("configmaps".into()), Revision::ZERO)
        .expect("from the start");

    assert_eq!(watcher.next().await.expect("one change").len(), 1);
    let term = store.term();

    computer.disk.fill();
    let refused = store.propose(put("lost", "v")).await;

    assert_eq!(refused, Err(ProposeError::Unknown));
    assert_eq!(store.propose(put("lost", "v")).await, Err(ProposeError::Stopped));
    assert_eq!(store.term(), None);
    let view = store.linearizable().await.expect("reads go on");
    assert!(view.get(&key("kept")).is_some());
    assert!(view.get(&key("lost")).is_none(), "visible without being durable");
    assert_eq!(watcher.try_next(), Ok(Vec::new()));

    computer.disk.free();

    store
        .leadership()
        .wait_for(|leads| leads.is_some())
        .await
        .expect("the store lives");

    assert!(
        store.term() > term,
        "writes that are fenced by the old term are refused"
    );

    applied(&store, put("after", "v")).await;
    let changes = watcher.next().await.expect("the watch goes on");
    assert_eq!(&*changes[0].entry.object.key.name, "after");
}

/// A backend whose commits take one millisecond.
struct Slow(FaultyBackend);

impl LogBackend for Slow {
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()> {
        self.0.commit(ops)
    }

    fn load(&mut self) -> io::Result<RecoveredLog> {
        self.0.load()
    }

    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        self.0.read(indexes)
    }

    fn stats(&self) -> LogStats {
        self.0.stats()
    }

    fn is_inline(&self) -> bool {
        true
    }

    fn pause(&self) -> Option<Duration> {
        Some(Duration::from_millis(1))
    }
}

/// Regression test, found by the simulator: at its first start a member read the voters from the engine's metrics,
/// which did not contain them yet if the disk was slow. It did not treat itself as the only voter, and after a disk
/// failure its reads waited for a leader until the next start.
#[tokio::test(start_paused = true)]
async fn a_sole_voter_is_known_as_such_from_its_first_start() {
    let computer = Computer::default();
    let disk = computer.disk.clone();
    let memory_snapshot = computer.memory_snapshot.clone();

    let medium = move || {
        Ok(RaftStorage::new(
            Box::new(Slow(FaultyBackend::open(&disk))),
            &memory_snapshot,
        ))
    };

    let store = Store::open_on(medium, StoreOptions::in_memory(), Env::seeded(1))
        .await
        .expect("an empty disk");

    applied(&store, put("kept", "v")).await;
    computer.disk.fill();
    assert_eq!(store.propose(put("lost", "v")).await, Err(ProposeError::Unknown));

    let view = store.linearizable().await.expect("reads go on");

    assert!(view.get(&key("kept")).is_some());
}

/// After a failed sync it is unknown whether the write is on disk. It may appear after a restart, but must not be
/// readable before.
#[tokio::test]
async fn a_write_whose_sync_failed_is_not_visible() {
    let computer = Computer::default();
    let store = computer.boot().await;
    computer.disk.inject(CommitFault::InputOutput);

    assert_eq!(
        store.propose(put("unknown", "v")).await,
        Err(ProposeError::Unknown)
    );

    assert_eq!(content(&store, "unknown"), None);
}

/// After a failed write the kernel marks the page as written: it can be read, and the next sync succeeds. If the store
/// continued in the same file, a power cut would lose the page and all writes that were acknowledged after it.
#[tokio::test(start_paused = true)]
async fn writes_after_a_failed_sync_survive_a_power_cut() {
    let computer = Computer::default();
    let store = computer.boot().await;
    applied(&store, put("before", "v")).await;
    computer.disk.inject(CommitFault::InputOutput);

    assert_eq!(
        store.propose(put("unknown", "v")).await,
        Err(ProposeError::Unknown)
    );

    store
        .leadership()
        .wait_for(|leads| leads.is_some())
        .await
        .expect("the store lives");

    applied(&store, put("after", "v")).await;
    let before = (store.view().revision(), store.hash());
    drop(store);
    computer.disk.cut_power();

    let store = computer.boot().await;

    assert_eq!(content(&store, "after").as_deref(), Some("v"));
    assert_eq!((store.view().revision(), store.hash()), before);
}

async fn reopened(dir: &std::path::Path) -> Store {
    Store::open(StoreOptions::in_dir(dir), Env::system())
        .await
        .expect("the directory is free and whole")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_restores_state_and_history() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let store = reopened(dir.path()).await;
    write_some(&store).await;
    let large = "x".repeat(300 << 10);
    let last = applied(&store, put("large", &large)).await;
    let before = store.hash();
    store.shutdown().await;
    drop(store);

    let store = reopened(dir.path()).await;

    assert_eq!(survivors(&store), 10);
    assert_eq!(content(&store, "large"), Some(large));
    assert_eq!((store.view().revision(), store.hash()), (last, before));

    let mut watcher = store
        .watch(Interest::Object(key("c3")), Revision(90))
        .expect("history survives");

    let changes = watcher.next().await.expect("the change and the deletion");

    assert_eq!(
        changes.iter().map(|change| change.revision.0).collect::<Vec<_>>(),
        [94, 101]
    );

    assert_eq!(
        store
            .view_at(Revision(94))
            .expect("in history")
            .get(&key("c3"))
            .as_deref()
            .map(text),
        Some("v93".into())
    );

    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_after_snapshot_and_purge_restores_state_and_history() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let store = reopened(dir.path()).await;
    write_some(&store).await;
    store.compact(Revision(50)).await.expect("a sole member answers");
    store.snapshot().await.expect("the disk is writable");
    applied(&store, put("after", "the snapshot")).await;
    let before = (store.view().revision(), store.hash());
    store.shutdown().await;
    drop(store);

    let store = reopened(dir.path()).await;

    assert_eq!(survivors(&store), 10);
    assert_eq!(content(&store, "after").as_deref(), Some("the snapshot"));
    assert_eq!((store.view().revision(), store.hash()), before);
    assert_eq!(store.oldest(), Revision(50));
    assert!(store.watch(Interest::Object(key("c3")), Revision(49)).is_err());

    let mut watcher = store
        .watch(Interest::Object(key("c3")), Revision(50))
        .expect("history survives");

    assert_eq!(watcher.next().await.expect("changes").len(), 6);
    store.shutdown().await;
}

/// Regression test: a snapshot that was requested while another one was being built was never built. The caller waited
/// forever, which stopped housekeeping.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_that_is_requested_during_another_one_is_built_after_it() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let store = reopened(dir.path()).await;
    let large = "x".repeat(4 << 20);

    for name in ["a", "b", "c", "d"] {
        applied(&store, put(name, &large)).await;
    }

    let first = tokio::spawn({
        let store = store.clone();
        async move { store.snapshot().await }
    });

    let asking = async {
        for number in 0..10 {
            applied(&store, put("e", &number.to_string())).await;
            store.snapshot().await.expect("the disk is writable");
        }
    };

    tokio::time::timeout(Duration::from_secs(60), asking)
        .await
        .expect("each is made");

    first.await.expect("no panic").expect("the disk is writable");
    store.shutdown().await;
}

/// Logs in memory, which the simulator and `kontiki dev` use, can be purged as well.
#[tokio::test]
async fn a_snapshot_shortens_a_log_in_memory() {
    let store = Store::open(StoreOptions::in_memory(), Env::seeded(1))
        .await
        .expect("nothing can fail");

    write_some(&store).await;
    store.snapshot().await.expect("nothing can fail");
    store.snapshot().await.expect("a second one of the same state");
    write_some(&store).await;
    assert_eq!(survivors(&store), 10);
    assert_eq!(store.view().revision(), Revision(202));

    let computer = Computer::default();
    let store = computer.boot().await;
    write_some(&store).await;
    store.snapshot().await.expect("the snapshot is stored");
    applied(&store, put("after", "v")).await;
    let before = (store.view().revision(), store.hash());
    drop(store);
    computer.disk.cut_power();
    let store = computer.boot().await;
    assert_eq!((store.view().revision(), store.hash()), before);
}

#[tokio::test]
async fn a_damaged_snapshot_is_refused() {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let store = reopened(dir.path()).await;
    write_some(&store).await;
    store.snapshot().await.expect("the disk is writable");
    store.shutdown().await;
    drop(store);
    let snapshots = std::fs::read_dir(dir.path().join("snapshots")).expect("a directory");

    let path = snapshots
        .map(|file| file.expect("a file").path())
        .next()
        .expect("one snapshot");

    let mut bytes = std::fs::read(&path).expect("readable");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&path, bytes).expect("writable");

    let opened = Store::open(StoreOptions::in_dir(dir.path()), Env::system()).await;

    assert!(opened.is_err(), "a changed bit was not detected");
}

/// A sole voter must not wait for an election timeout at its start. Virtual time advances only while the store waits,
/// so the test measures every wait.
#[tokio::test(start_paused = true)]
async fn a_sole_member_leads_at_once_and_in_a_new_term() {
    let computer = Computer::default();
    let begun = tokio::time::Instant::now();
    let store = computer.boot().await;
    let first = store.term();
    assert!(first.is_some());
    applied(&store, put("c", "v")).await;
    store.shutdown().await;

    let store = computer.boot().await;

    assert!(store.term() > first);
    applied(&store, put("c", "v")).await;

    // A heartbeat interval is 100 ms, and an election timeout at least 300 ms.
    assert!(begun.elapsed() < Duration::from_millis(50));
}
