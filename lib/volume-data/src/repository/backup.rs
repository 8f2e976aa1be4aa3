//! Backs up volumes. Each pass is a backup of rustic whose parent is the pass before, and only the last snapshot reaches the server.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use rustic_core::repofile::{SnapshotFile, SnapshotId};
use rustic_core::{BackupOptions, ReadSource, ReadSourceEntry, Repository, RusticResult};

use super::backend::{Backend, describe};
use super::{TOP, nodes};
use crate::failure::Result;
use crate::instant::{Content, Copier, Procedure, Record, Tuning, View};
use crate::jobs::{BackupVolume, Scratch};
use crate::link::{Link, lock};
use crate::orders::{Outcome, Snapshot, Stillness};
use crate::tree::{Contents, Kind, Records};

struct Archiver {
    link: Arc<Link>,
    backend: Arc<Backend>,
    /// The newest earlier backup.
    parent: Option<SnapshotId>,
    /// The result of the last pass.
    draft: Option<SnapshotFile>,
}

/// A view as a source of rustic, which skips what it cannot read and does not report it.
#[derive(Clone)]
struct Pass {
    link: Arc<Link>,
    backend: Arc<Backend>,
    view: Arc<View>,
    tally: Arc<Mutex<Tally>>,
}

/// What was given to rustic.
#[derive(Default)]
struct Tally {
    /// All entries but directories.
    files: u64,
    is_complete: bool,
    failure: Option<String>,
}

struct Entries {
    pass: Pass,
    records: Records<Record>,
}

/// Opens its file at the first read. rustic drops it unread if the parent has the file.
struct Reader {
    link: Arc<Link>,
    view: Arc<View>,
    record: Record,
    contents: Option<Contents>,
    offset: u64,
}

pub(crate) fn back_up(
    link: &Arc<Link>,
    tuning: Tuning,
    volumes: &[BackupVolume],
    scratch: &Scratch,
    host: &str,
) -> Result<Outcome> {
    let (mut archivers, mut warnings) = (Vec::new(), Vec::new());
    for (number, volume) in volumes.iter().enumerate() {
        let backend = Backend::new(link, number, &volume.key)?;
        let parent = backend.snapshots(&mut warnings)?.last().map(|snapshot| snapshot.id);
        archivers.push(Archiver { link: link.clone(), backend, parent, draft: None });
    }
    let sources = Vec::from_iter(volumes.iter().map(|volume| &volume.source));
    let taken =
        Procedure { link, tuning, scratch, stillness: Stillness::Paused }.run(&sources, &mut archivers)?;
    let publish =
        |(archiver, volume): (Archiver, &BackupVolume)| archiver.publish(taken.time, host, &volume.tags);
    let snapshots = archivers.into_iter().zip(volumes).map(publish).collect::<Result<_>>()?;
    Ok(Outcome { snapshots, pause_ms: taken.pause_ms(), warnings: [warnings, taken.warnings].concat() })
}

impl Archiver {
    fn publish(self, time: Timestamp, host: &str, tags: &[String]) -> Result<Snapshot> {
        let mut snapshot = self.draft.expect("each volume has a live pass");
        (snapshot.time, snapshot.hostname) = (time.to_zoned(TimeZone::UTC), host.to_owned());
        (snapshot.parent, snapshot.parents) = (self.parent, Vec::new());
        tags.iter().for_each(|tag| snapshot.tags.add(tag.clone()));
        self.backend
            .explain("write the snapshot", self.backend.open()?.save_snapshots(vec![snapshot.clone()]))?;
        snapshot.id = self.backend.publish()?.into();
        Ok(describe(&snapshot))
    }

    fn options(&self) -> BackupOptions {
        let parent = self.draft.as_ref().map(|draft| draft.id).or(self.parent);
        let mut options = BackupOptions::default().no_scan(true);
        options.parent_opts.force = parent.is_none();
        options.parent_opts.parents = Vec::from_iter(parent.map(|id| id.to_hex().to_string()));
        // rustic 0.13 compares inodes only if this is set. Without it, two exchanged directories could pass as unchanged.
        options.parent_opts.ignore_inode = true;
        options
    }
}

impl Copier for Archiver {
    fn copy(&mut self, view: &Arc<View>) -> Result<()> {
        self.link.expect_bytes(view.summary.due_length);
        let repository = self.backend.indexed(Repository::to_indexed_ids)?;
        let (link, backend) = (self.link.clone(), self.backend.clone());
        let pass = Pass { link, backend, view: view.clone(), tally: Arc::default() };
        let paths = [Path::new("/").join(TOP)];
        let archived = repository.archive(&self.options(), &pass, SnapshotFile::default(), &paths);
        let draft = self.backend.explain("store the files", archived)?;
        let tally = std::mem::take(&mut *lock(&pass.tally));
        let stored = draft.summary.as_ref().map_or(0, |summary| summary.total_files_processed);
        if !tally.is_complete || stored + view.missed_count() != tally.files {
            return Err(tally
                .failure
                .unwrap_or_else(|| "not all files of the volume were stored".to_owned()));
        }
        self.draft = Some(draft);
        Ok(())
    }
}

impl ReadSource for Pass {
    type Open = Reader;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        Entries { pass: self.clone(), records: self.view.records.records() }
    }
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<Reader>>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_entry();
        next.unwrap_or_else(|reason| {
            lock(&self.pass.tally).failure.get_or_insert(reason);
            None
        })
        .map(Ok)
    }
}

impl Entries {
    fn next_entry(&mut self) -> Result<Option<ReadSourceEntry<Reader>>> {
        // The pause captures a hot file anyway.
        let is_hot = |record: &Record| record.content == Content::Hot && record.entry.kind == Kind::File;
        while self.records.take_if(is_hot)?.is_some() {}
        if self.pass.backend.has_failed() || lock(&self.pass.tally).failure.is_some() {
            return Ok(None);
        }
        let Some(record) = self.records.take()? else {
            lock(&self.pass.tally).is_complete = true;
            return Ok(None);
        };
        let path = PathBuf::from_iter([OsStr::new(TOP), OsStr::from_bytes(&record.entry.path)]);
        let mut node = nodes::node(path.file_name().expect("a path ends with a name"), &record.entry)?;
        if let Content::Captured(_) = record.content {
            // A mapped page of the file may still be dirty, and so change without a new ctime. With this value, the next backup does
            // not find the file in its parent.
            node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        }
        lock(&self.pass.tally).files += u64::from(!record.entry.is_directory());
        let (link, view) = (self.pass.link.clone(), self.pass.view.clone());
        Ok(Some(ReadSourceEntry {
            path,
            node,
            open: Some(Reader { link, view, record, contents: None, offset: 0 }),
        }))
    }
}

impl Reader {
    fn read_next(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let contents = match &mut self.contents {
            Some(contents) => contents,
            None if self.record.entry.bytes() == 0 => return Ok(0),
            missing => missing.insert(self.view.open(&self.record)?),
        };
        let length = (contents.bytes() - self.offset).min(buffer.len() as u64) as usize;
        if length == 0 {
            return contents.verify().map(|()| 0);
        }
        contents.read(&mut buffer[..length], self.offset)?;
        self.advance(length as u64);
        Ok(length)
    }

    fn advance(&mut self, bytes: u64) {
        self.offset += bytes;
        if self.record.content != Content::Same {
            self.link.advance(bytes);
        }
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_next(buffer).map_err(|error| {
            self.view.miss(&self.record, &error);
            // The caller would repeat the read after an error of the kind `Interrupted`.
            io::Error::other(error)
        })
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.advance(self.record.entry.bytes() - self.offset);
    }
}
