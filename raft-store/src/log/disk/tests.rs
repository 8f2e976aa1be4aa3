//! Crashes, damage and failed syncs of the log in a directory.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};

use bytes::Bytes;
use tempfile::TempDir;

use super::*;
use crate::log::LogRecord;

fn append(index: u64) -> Vec<LogOp> {
    append_of(index, 300)
}

fn append_of(index: u64, size: usize) -> Vec<LogOp> {
    vec![LogOp::Append(vec![LogRecord {
        index,
        bytes: Bytes::from(vec![b'r'; size]),
    }])]
}

fn purge(through: u64) -> Vec<LogOp> {
    vec![LogOp::Purge {
        through,
        marker: Bytes::from_static(b"purged"),
    }]
}

fn raft(dir: &TempDir) -> PathBuf {
    dir.path().join("raft")
}

fn opened(dir: &TempDir) -> DiskLog {
    DiskLog::open_with(&raft(dir), SMALL).expect("the directory is free and whole")
}

/// A closed log with this number of records.
fn written(records: u64) -> TempDir {
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let mut log = opened(&dir);
    log.load().expect("readable");

    log.commit(vec![LogOp::Vote(Bytes::from_static(b"vote"))])
        .expect("writable");

    for index in 0..records {
        log.commit(append(index)).expect("writable");
    }

    dir
}

/// Opens the log again. Returns the first index and the number of records.
fn found(dir: &TempDir) -> (u64, usize) {
    let recovered = opened(dir).load().expect("readable");
    assert_eq!(recovered.vote.as_deref(), Some(&b"vote"[..]));
    let indexes: Vec<u64> = recovered.records.iter().map(|record| record.index).collect();
    let first = indexes.first().copied().unwrap_or_default();
    assert_eq!(indexes, (first..first + indexes.len() as u64).collect::<Vec<_>>());
    (first, indexes.len())
}

fn segments(dir: &TempDir) -> Vec<u64> {
    let mut segments = segment::all(&raft(dir)).expect("readable");
    segments.sort_unstable();
    segments
}

fn file(dir: &TempDir, number: u64) -> File {
    let path = segment::path(&raft(dir), number);

    File::options()
        .read(true)
        .write(true)
        .open(path)
        .expect("it is there")
}

#[test]
fn an_incomplete_frame_does_not_affect_others() {
    let dir = written(5);
    let each = frame::bytes(&append(0));
    let end = opened(&dir).active.offset();

    file(&dir, 0)
        .write_all_at(&[0; 8], (end - each + 100) as u64)
        .expect("writable");

    assert_eq!(found(&dir), (0, 4));

    file(&dir, 0)
        .write_all_at(&[0; 8], (end - 3 * each + 100) as u64)
        .expect("writable");

    assert!(
        DiskLog::open(&raft(&dir)).is_err(),
        "acknowledged frames were treated as incomplete"
    );
}

#[test]
fn a_gap_behind_valid_checksums_is_damage() {
    let dir = written(5);
    let mut log = opened(&dir);
    let mut bytes = Vec::new();
    frame::write(&mut bytes, log.position, &append(7));
    log.active.write(&bytes).expect("writable");
    drop(log);

    let error = DiskLog::open(&raft(&dir))
        .err()
        .expect("entries 5 and 6 are missing");

    assert!(error.to_string().contains("entries are missing"), "{error}");
}

#[test]
fn a_batch_larger_than_a_segment_is_kept() {
    let dir = written(5);
    let mut log = opened(&dir);
    log.load().expect("readable");
    log.commit(append_of(5, 3 * SMALL)).expect("writable");
    log.commit(append(6)).expect("writable");
    drop(log);
    assert_eq!(found(&dir), (0, 7));
    let mut log = opened(&dir);
    log.commit(purge(5)).expect("writable");
    drop(log);
    assert_eq!(found(&dir), (6, 1));
}

#[test]
fn segments_without_records_are_reused() {
    let dir = written(200);
    let before = segments(&dir);
    assert!(before.len() > 10, "{before:?}");
    let mut log = opened(&dir);
    log.commit(purge(100)).expect("writable");
    assert_eq!(log.spares.len(), SPARES_MAX);

    for index in 200..320 {
        log.commit(append(index)).expect("writable");
    }

    assert!(log.spares.is_empty());

    for index in 320..600 {
        log.commit(append(index)).expect("writable");

        if index % 50 == 0 {
            log.commit(purge(index - 100)).expect("writable");
        }
    }

    assert!(
        segments(&dir).len() < before.len() + SPARES_MAX,
        "{:?}",
        segments(&dir)
    );

    drop(log);
    assert_eq!(found(&dir), (451, 149));

    let listed = opened(&dir)
        .segment_list
        .contents()
        .segments
        .keys()
        .copied()
        .collect::<Vec<_>>();

    assert_eq!(segments(&dir), listed, "spare files were not removed");
}

#[test]
fn large_segments_are_reused_while_the_load_lasts() {
    const FRAME: usize = 2 * LARGE_FRAME_BYTES + 1;
    let dir = tempfile::tempdir().expect("a writable temporary directory");
    let open = || DiskLog::open_with(&raft(&dir), 2 * FRAME - 2).expect("the directory is free and whole");
    let mut log = open();
    (0..100).for_each(|index| log.commit(append_of(index, FRAME)).expect("writable"));
    let before = segments(&dir).len();

    log.commit([append_of(100, FRAME), purge(99)].concat())
        .expect("writable");

    (101..150).for_each(|index| log.commit(append_of(index, FRAME)).expect("writable"));

    assert!(
        segments(&dir).len() <= before + 1 && !log.large_spares.is_empty(),
        "this needs 1 GiB of free space"
    );

    log.busy_at -= LARGE_PAUSE;
    (150..170).for_each(|index| log.commit(append(index)).expect("writable"));
    assert!(log.large_spares.is_empty() && segments(&dir).len() < before);
    drop(log);

    let indexes: Vec<u64> = open()
        .load()
        .expect("readable")
        .records
        .iter()
        .map(|record| record.index)
        .collect();

    assert_eq!(
        indexes,
        (100..170).collect::<Vec<_>>(),
        "no frame of an earlier use is read"
    );
}

/// Crashes between the steps of starting a segment and of removing others.
#[test]
fn a_crash_between_two_files_loses_nothing() {
    let dir = written(30);
    let kept = found(&dir);
    let before = segments(&dir);

    // A file that sled does not list yet.
    let next = before.last().expect("several") + 1;
    drop(LogSegment::create(&raft(&dir), next, SMALL, None).expect("writable"));
    assert_eq!(found(&dir), kept);
    assert_eq!(segments(&dir), before);

    // A segment that sled lists and that is empty.
    let mut log = opened(&dir);
    log.begin_segment(1).expect("writable");
    drop(log);
    assert_eq!(found(&dir), kept);
    let mut log = opened(&dir);
    log.commit(append(30)).expect("writable");
    drop(log);
    assert_eq!(found(&dir), (0, 31));

    // A file that sled does not list any more.
    let first = std::fs::read(segment::path(&raft(&dir), 0)).expect("readable");
    let mut log = opened(&dir);
    log.commit(purge(25)).expect("writable");
    drop(log);
    std::fs::write(segment::path(&raft(&dir), 0), first).expect("writable");
    assert_eq!(found(&dir), (26, 5));
    assert!(!segments(&dir).contains(&0));
}

#[test]
fn a_missing_or_incomplete_segment_is_detected() {
    let dir = written(30);
    let path = segment::path(&raft(&dir), 1);
    let whole = std::fs::read(&path).expect("readable");
    std::fs::remove_file(&path).expect("it is there");
    assert!(DiskLog::open(&raft(&dir)).is_err(), "a segment is missing");
    let end = whole.len() / 2;
    std::fs::write(&path, [&whole[..end], &vec![0; whole.len() - end]].concat()).expect("writable");
    assert!(DiskLog::open(&raft(&dir)).is_err(), "a segment ends early");
    std::fs::write(&path, whole).expect("writable");
    assert_eq!(found(&dir), (0, 30));
}

#[test]
fn a_log_of_an_earlier_version_is_refused() {
    let dir = written(0);
    std::fs::write(raft(&dir).join(JOURNAL), b"").expect("writable");
    let error = DiskLog::open(&raft(&dir)).err().expect("it is refused");
    assert!(error.to_string().contains("earlier version"), "{error}");
}

fn inodes(dir: &TempDir) -> [u64; 2] {
    let inode = |path: PathBuf| std::fs::metadata(path).map_or(0, |file| file.ino());
    [inode(raft(dir).join("db")), inode(segment::path(&raft(dir), 0))]
}

/// The kernel marks pages that it could not write as written: they can be read and a later sync succeeds, but a
/// power loss removes them. The old files must therefore not be used after a failed sync.
///
/// The null device accepts a write and refuses the sync.
fn check_failed_sync(spoil: fn(&mut DiskLog), fail: fn(&mut DiskLog) -> io::Result<()>) {
    let dir = written(5);
    opened(&dir).segment_list.ensure_index().expect("writable");
    let before = inodes(&dir);
    let mut log = opened(&dir);
    log.load().expect("readable");
    spoil(&mut log);
    assert!(fail(&mut log).is_err());
    drop(log);

    assert_eq!(found(&dir), (0, 5));
    let after = inodes(&dir);

    assert!(
        after[0] != before[0] && after[1] != before[1],
        "{after:?} was {before:?}"
    );

    let mut log = opened(&dir);
    log.load().expect("readable");
    log.commit(append(5)).expect("writable");
    drop(log);
    assert_eq!(found(&dir), (0, 6));
    assert_eq!(inodes(&dir), after, "the files were copied again");
}

fn null() -> File {
    File::options()
        .write(true)
        .open("/dev/null")
        .expect("every Linux system has it")
}

#[test]
fn a_segment_whose_sync_failed_is_replaced() {
    check_failed_sync(|log| log.active.file = null(), |log| log.commit(append(5)));
}

#[test]
fn an_index_whose_sync_failed_is_replaced() {
    check_failed_sync(
        |log| log.segment_list.ensure_index().expect("writable").data = null(),
        |log| log.begin_segment(1),
    );
}
