//! Both forms of an archive in both places, because users copy backups between a directory and a bucket.

use std::sync::Arc;

use object_store::memory::InMemory;

use super::*;
use crate::files::{ArchiveFormat, ArchiveSink};
use crate::parts::part_name;

fn in_new_bucket(name: &str) -> PathBuf {
    let bucket = uuid::Uuid::new_v4().to_string();
    Bucket::register(&bucket, Arc::new(InMemory::new()));
    format!("s3://{bucket}/{name}").into()
}

fn read(path: &Path, range: Range<u64>) -> io::Result<String> {
    io::read_to_string(StoredArchive::new(path.to_owned()).open(range)?)
}

/// The archive has the parts `one`, `two` and `three`.
#[track_caller]
fn check_parts(path: &Path) {
    let around_end = || {
        StoredArchive::new(path.to_owned())
            .range_around(RestoreTarget::Latest)
            .unwrap()
    };

    assert_eq!(read(path, WHOLE).unwrap(), "onetwothree");
    assert_eq!(read(path, 1..6).unwrap(), "netwo");
    assert_eq!(read(path, around_end()).unwrap(), "three");

    files::remove(&path.join(part_name(3))).unwrap();

    for range in [WHOLE, around_end()] {
        assert_eq!(read(path, range).unwrap_err().kind(), ErrorKind::InvalidData);
    }
}

#[test]
fn each_part_of_an_archive_is_written_once_and_a_missing_one_is_noticed() {
    let path = in_new_bucket("backup.archive");
    let mut sink = ArchiveSink::create(&path, b"one", ArchiveFormat::Encrypted).unwrap();
    sink.append(b"two").unwrap();
    sink.append(b"three").unwrap();

    let sizes = list(&path).unwrap().unwrap();
    assert_eq!(sizes.into_values().collect::<Vec<_>>(), [3, 3, 5]);
    check_parts(&path);
}

#[test]
fn an_archive_from_a_bucket_is_read_and_removed_in_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("backup.archive");
    std::fs::create_dir(&path).unwrap();

    for (name, text) in [
        (part_name(0), "one"),
        (part_name(3), "two"),
        (part_name(6), "three"),
        (".DS_Store".into(), "x"),
    ] {
        std::fs::write(path.join(name), text).unwrap();
    }

    assert!(
        ArchiveSink::resume(&path, 11, ArchiveFormat::Encrypted).is_err(),
        "a server begins a new backup instead"
    );
    check_parts(&path);

    files::remove(&path).unwrap();
    assert!(!path.exists());
}

#[test]
fn a_merged_part_counts_only_if_it_is_whole() {
    for (merged, has_single_parts, expected) in [
        ("onetwo", false, Some("onetwo")),
        ("one", true, Some("onetwo")),
        ("one", false, None),
    ] {
        let path = in_new_bucket("backup.archive");
        files::put(&path.join(ArchivePart::merged(0..6).name), merged.as_bytes()).unwrap();

        if has_single_parts {
            files::put(&path.join(part_name(0)), b"one").unwrap();
            files::put(&path.join(part_name(3)), b"two").unwrap();
        }

        assert_eq!(read(&path, WHOLE).ok().as_deref(), expected);
    }
}

/// Such an archive was taken for an empty one, and a restore silently lost all writes after the snapshot.
#[test]
fn an_archive_from_a_directory_is_read_in_a_bucket() {
    let path = in_new_bucket("copied.archive");
    files::put(&path, b"onetwo").unwrap();

    let around_end = StoredArchive::new(path.clone()).range_around(RestoreTarget::Latest);

    assert_eq!(read(&path, around_end.unwrap()).unwrap(), "onetwo");
    assert_eq!(read(&path, 3..6).unwrap(), "two");
    assert_eq!(read(&path.with_file_name("new.archive"), WHOLE).unwrap(), "");
}
