//! Gives the files of a view to rustic, and accounts for each of them, because rustic silently skips what it cannot read.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use jiff::Timestamp;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use super::backend::Backend;
use super::{TOP, nodes};
use crate::failure::{Error, Result};
use crate::instant::{Content, Record, View};
use crate::link::{Link, lock};
use crate::tree::{Contents, Kind, Records};

/// The blob of a directory without entries. An application may well have a file with this content.
pub(super) const EMPTY_DIRECTORY: &[u8] = b"{\"nodes\":[]}\n";

/// The source of one run of rustic.
#[derive(Clone)]
pub(super) struct Source(Arc<Run>);

pub(super) struct Entries {
    run: Arc<Run>,
    records: Records<Record>,
}

/// Opens its file at the first read. rustic drops it unread if a parent has the file.
pub(super) struct Reader {
    run: Arc<Run>,
    record: Record,
    contents: Option<Contents>,
    offset: u64,
}

struct Run {
    link: Arc<Link>,
    backend: Arc<Backend>,
    view: Arc<View>,
    /// The files that an earlier run has deferred, if this run is for them.
    only: Option<BTreeSet<u64>>,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    /// The entries other than directories that were given to rustic, and those of them that could not be read.
    given: u64,
    missed: u64,
    /// The files with the content [`EMPTY_DIRECTORY`].
    deferred: BTreeSet<u64>,
    is_complete: bool,
    failure: Option<Error>,
}

impl Source {
    pub fn new(
        link: &Arc<Link>,
        backend: &Arc<Backend>,
        view: &Arc<View>,
        only: Option<BTreeSet<u64>>,
    ) -> Self {
        let (link, backend, view) = (link.clone(), backend.clone(), view.clone());
        Self(Arc::new(Run { link, backend, view, only, tally: Mutex::default() }))
    }

    /// Checks that each file is stored, reported to the view as missed, or deferred. Returns the deferred ones.
    pub fn account(&self, stored: u64) -> Result<BTreeSet<u64>> {
        let tally = std::mem::take(&mut *lock(&self.0.tally));
        match tally.failure {
            None if tally.is_complete
                && stored + tally.missed + tally.deferred.len() as u64 == tally.given =>
            {
                Ok(tally.deferred)
            }
            failure => Err(failure.unwrap_or(Error::Incomplete)),
        }
    }
}

impl ReadSource for Source {
    type Open = Reader;
    type Iter = Entries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> Entries {
        Entries { run: self.0.clone(), records: self.0.view.records.records() }
    }
}

impl Iterator for Entries {
    type Item = RusticResult<ReadSourceEntry<Reader>>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.next_entry() {
            Ok(entry) => entry.map(Ok),
            Err(reason) => {
                lock(&self.run.tally).failure.get_or_insert(reason);
                None
            }
        }
    }
}

impl Entries {
    fn next_entry(&mut self) -> Result<Option<ReadSourceEntry<Reader>>> {
        let run = self.run.clone();
        while self.records.take_if(|record| run.skips(record))?.is_some() {}
        if run.backend.has_failed() {
            return Ok(None);
        }
        let Some(record) = self.records.take()? else {
            lock(&run.tally).is_complete = true;
            return Ok(None);
        };
        let path = PathBuf::from_iter([OsStr::new(TOP), OsStr::from_bytes(&record.entry.path)]);
        let mut node = nodes::node(path.file_name().expect("a path ends with a name"), &record.entry)?;
        if let Content::Captured(_) = record.content {
            // A mapped page of the file may still be dirty, and so change without a new ctime. With this value, the live pass of the
            // next backup does not find the file in its parent.
            node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        }
        lock(&run.tally).given += u64::from(!record.entry.is_directory());
        Ok(Some(ReadSourceEntry {
            path,
            node,
            open: Some(Reader { run, record, contents: None, offset: 0 }),
        }))
    }
}

impl Run {
    /// The pause captures hot and missed files anyway.
    fn skips(&self, record: &Record) -> bool {
        (record.content == Content::Hot && record.entry.kind == Kind::File)
            || self.view.has_missed(record)
            || self.only.as_ref().is_some_and(|only| !only.contains(&record.number))
    }
}

impl Read for Reader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.read_next(buffer) {
            Ok(Some(length)) => return Ok(length),
            Ok(None) => drop(lock(&self.run.tally).deferred.insert(self.record.number)),
            Err(error) => {
                self.run.view.miss(&self.record, &error);
                lock(&self.run.tally).missed += 1;
            }
        }
        Err(io::Error::other("the file is left out"))
    }
}

impl Reader {
    /// Returns `None` if the file is deferred.
    fn read_next(&mut self, buffer: &mut [u8]) -> io::Result<Option<usize>> {
        let contents = match &mut self.contents {
            Some(contents) => contents,
            None if self.record.entry.bytes() == 0 => return Ok(Some(0)),
            missing => missing.insert(self.run.view.open(&self.record)?),
        };
        if self.offset == 0 && self.run.only.is_none() && is_like_empty_directory(contents)? {
            return Ok(None);
        }
        let length = (contents.bytes() - self.offset).min(buffer.len() as u64) as usize;
        if length == 0 {
            return contents.verify().map(|()| Some(0));
        }
        contents.read(&mut buffer[..length], self.offset)?;
        self.advance(length as u64);
        Ok(Some(length))
    }

    fn advance(&mut self, bytes: u64) {
        self.offset += bytes;
        if self.record.content != Content::Same {
            self.run.link.advance(bytes);
        }
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.advance(self.record.entry.bytes() - self.offset);
    }
}

fn is_like_empty_directory(contents: &Contents) -> io::Result<bool> {
    let mut content = [0; EMPTY_DIRECTORY.len()];
    if contents.bytes() == content.len() as u64 {
        contents.read(&mut content, 0)?;
    }
    Ok(content == EMPTY_DIRECTORY)
}
