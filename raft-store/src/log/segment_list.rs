//! The list of segments and the marks of the log. As long as there is only the first segment, its file contains
//! everything, and sled is not needed: its database is created when the second segment starts. A server that has
//! written little, as in most tests, therefore runs without sled's files, buffers and threads.
//!
//! ```text
//! being created   a mark file exists; after a crash, everything else is removed, because the first segment is complete
//! created         sled lists the first segment; the mark is removed; then the file of the second segment is created
//! ```

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::sled::{self, LogIndexContents, LogMarks, SegmentExtent, SegmentIndex};

/// This file exists while sled's database is being created.
pub(super) const FOUNDING: &str = "founding";

/// The list of segments and the marks.
pub(super) struct SegmentList {
    dir: PathBuf,
    /// `None` as long as there is only the first segment.
    pub(super) index: Option<SegmentIndex>,
    contents: LogIndexContents,
}

impl SegmentList {
    /// Reads the list of segments in a directory. The returned data is durable.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        let mark = dir.join(FOUNDING);

        if mark.exists() {
            SegmentIndex::remove(dir)?;

            // The mark must not be removed before the files that it refers to.
            durable::sync_directory(dir)?;
            fs::remove_file(mark)?;
        }

        durable::sync_directory(dir)?;

        if let Some(parent) = dir.parent() {
            durable::sync_directory(parent)?;
        }

        let index = if SegmentIndex::exists(dir) {
            Some(SegmentIndex::open(dir)?)
        } else {
            None
        };

        let index = index.filter(|index| !index.contents().segments.is_empty());

        let contents = match &index {
            Some(index) => index.contents().clone(),
            None => {
                let segments = BTreeMap::from([(0, SegmentExtent::default())]);

                LogIndexContents {
                    marks: LogMarks::default(),
                    segments,
                }
            }
        };

        Ok(Self {
            dir: dir.to_owned(),
            index,
            contents,
        })
    }

    pub(super) fn contents(&self) -> &LogIndexContents {
        &self.contents
    }

    /// Returns sled's index, and creates it if there is none yet. Must be called before a second segment is created.
    pub(super) fn ensure_index(&mut self) -> io::Result<&mut SegmentIndex> {
        let index = match self.index.take() {
            Some(index) => index,
            None => self.create_index()?,
        };

        Ok(self.index.insert(index))
    }

    fn create_index(&self) -> io::Result<SegmentIndex> {
        let mark = self.dir.join(FOUNDING);
        File::create(&mark)?;
        durable::sync_directory(&self.dir)?;
        let mut index = SegmentIndex::open(&self.dir)?;
        index.write(self.contents.clone())?;
        index.sync()?;
        fs::remove_file(mark)?;
        durable::sync_directory(&self.dir)?;
        sled::keep_ballast(&self.dir);
        Ok(index)
    }

    /// Replaces the stored data atomically. It is durable after [`SegmentList::sync`].
    pub(super) fn write(&mut self, contents: LogIndexContents) -> io::Result<()> {
        // An index without segments would be read as no index at all.
        assert!(
            !contents.segments.is_empty(),
            "the active segment is always listed"
        );

        self.ensure_index()?.write(contents.clone())?;
        self.contents = contents;

        if cfg!(debug_assertions) {
            self.check();
        }

        Ok(())
    }

    /// Asserts that a restart would read this list. Whether the segments agree with it depends on the disk, so the log
    /// reports that as damage when it is opened.
    fn check(&self) {
        match &self.index {
            Some(index) => assert_eq!(index.contents(), &self.contents, "the index has the current list"),
            None => assert!(
                self.contents.segments.keys().eq([&0]),
                "only the first segment needs no index"
            ),
        }
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.index.as_ref().map_or(Ok(()), SegmentIndex::sync)
    }

    /// Size on disk in bytes.
    pub(super) fn disk_bytes(&self) -> u64 {
        self.index.as_ref().map_or(0, SegmentIndex::disk_bytes)
    }

    /// Number of files that are not synced.
    pub(super) fn stray_files(&self) -> u64 {
        self.index.as_ref().map_or(0, SegmentIndex::stray_files)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tempfile::TempDir;

    use super::super::disk::{DiskLog, SMALL};
    use super::super::segment::{self, LogSegment};
    use super::super::{LogBackend as _, LogOp, LogRecord};
    use super::*;

    fn log(dir: &TempDir) -> DiskLog {
        DiskLog::open_with(dir.path(), SMALL).expect("the directory is free and whole")
    }

    fn append(log: &mut DiskLog, indexes: std::ops::Range<u64>) {
        for index in indexes {
            let record = LogRecord {
                index,
                bytes: Bytes::from(vec![b'r'; 300]),
            };

            log.commit(vec![LogOp::Append(vec![record])]).expect("writable");
        }
    }

    fn written(records: u64) -> TempDir {
        let dir = tempfile::tempdir().expect("a writable temporary directory");
        let mut log = log(&dir);
        log.load().expect("readable");
        append(&mut log, 0..records);
        dir
    }

    fn found(dir: &TempDir) -> usize {
        log(dir).load().expect("readable").records.len()
    }

    fn names(dir: &Path) -> Vec<String> {
        let files = fs::read_dir(dir)
            .expect("readable")
            .map(|file| file.expect("readable").file_name());

        let mut names: Vec<_> = files.filter_map(|name| name.into_string().ok()).collect();
        names.retain(|name| !name.starts_with("segment-") && name != "ballast");
        names.sort();
        names
    }

    #[test]
    fn one_segment_needs_no_index() {
        let dir = written(5);
        assert_eq!(found(&dir), 5);
        assert_eq!(names(dir.path()), Vec::<String>::new());
        append(&mut log(&dir), 5..40);
        assert!(names(dir.path()).contains(&"db".to_owned()));
        assert!(!names(dir.path()).contains(&FOUNDING.to_owned()));
        assert_eq!(found(&dir), 40);
    }

    /// Crashes at each step of the creation, and in the middle of a file.
    #[test]
    fn an_interrupted_creation_of_the_index_is_repeated() {
        let states: [fn(&Path); 5] = [
            |dir| {
                File::create(dir.join(FOUNDING)).expect("writable");
            },
            |dir| {
                fs::write(dir.join("conf"), b"{").expect("writable");
                fs::write(dir.join("db"), b"").expect("writable");
                File::create(dir.join(FOUNDING)).expect("writable");
            },
            |dir| {
                drop(SegmentIndex::open(dir).expect("writable"));
                File::create(dir.join(FOUNDING)).expect("writable");
            },
            |dir| drop(SegmentIndex::open(dir).expect("writable")),
            |dir| {
                SegmentList::open(dir)
                    .expect("readable")
                    .ensure_index()
                    .expect("writable");
            },
        ];

        for (number, crash) in states.into_iter().enumerate() {
            let dir = written(5);
            crash(dir.path());
            assert_eq!(found(&dir), 5, "{number}");
            append(&mut log(&dir), 5..40);
            assert_eq!(found(&dir), 40, "{number}");
            assert!(!dir.path().join(FOUNDING).exists(), "{number}");
        }
    }

    #[test]
    fn a_lost_index_is_detected() {
        let dir = written(40);
        SegmentIndex::remove(dir.path()).expect("writable");

        let error = DiskLog::open_with(dir.path(), SMALL)
            .err()
            .expect("it is refused");

        assert!(error.to_string().contains("index"), "{error}");
    }

    /// A crash may leave the file of the first segment incomplete, before anything was written to it.
    #[test]
    fn an_incomplete_first_segment_is_created_again() {
        let dir = tempfile::tempdir().expect("a writable temporary directory");
        drop(LogSegment::create(dir.path(), 0, 100, None).expect("writable"));
        append(&mut log(&dir), 0..5);

        let length = fs::metadata(segment::path(dir.path(), 0))
            .expect("it is there")
            .len();

        assert_eq!((found(&dir), length), (5, SMALL as u64));
    }

    #[test]
    #[should_panic(expected = "only the first segment needs no index")]
    fn the_check_finds_a_segment_that_a_restart_would_miss() {
        let dir = written(5);
        let mut list = SegmentList::open(dir.path()).expect("readable");

        list.contents.segments.insert(1, SegmentExtent::default());

        list.check();
    }

    #[test]
    fn a_log_has_one_owner() {
        let dir = written(5);
        let open = log(&dir);
        let error = DiskLog::open_with(dir.path(), SMALL).err().expect("it is in use");
        assert_eq!(error.kind(), io::ErrorKind::ResourceBusy);
        drop(open);
        assert_eq!(found(&dir), 5);
    }
}
