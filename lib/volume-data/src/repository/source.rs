//! Gives the files of a view to rustic, and accounts for each of them, because rustic silently skips what it cannot read.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use rustic_core::{ReadSource, ReadSourceEntry, RusticResult};

use super::backend::RusticBackend;
use super::gaps::{EMPTY_DIRECTORY, GapKind, IncompleteFiles};
use super::{BLOB_BYTES, TOP, nodes};
use crate::failure::{Result, WorkerError};
use crate::instant::{ContentState, FileListing, ListedFile};
use crate::link::WorkerPipes;
use crate::tree::{FileContents, FileEntryKind, SpillLogReader};

/// The source of one run of rustic.
#[derive(Clone)]
pub(super) struct ListingSource(Arc<ArchiveRun>);

pub(super) struct SourceEntries {
    run: Arc<ArchiveRun>,
    records: SpillLogReader<ListedFile>,
}

/// Opens its file at the first read. rustic drops it unread if a parent has the file.
pub(super) struct LazyFileReader {
    run: Arc<ArchiveRun>,
    record: ListedFile,
    contents: Option<FileContents>,
    offset: u64,
    /// Up to here, each blob is known to have data.
    data_end: u64,
    /// The bytes that rustic has got.
    given: u64,
    /// As in [`GapKind::Holes`].
    holes: Vec<(usize, u64)>,
    is_like_empty_directory: bool,
}

struct ArchiveRun {
    link: Arc<WorkerPipes>,
    backend: Arc<RusticBackend>,
    view: Arc<FileListing>,
    tally: Mutex<ArchiveCounts>,
}

#[derive(Default)]
struct ArchiveCounts {
    /// The entries other than directories that were given to rustic, and those of them that could not be read.
    given: u64,
    missed: u64,
    incomplete: IncompleteFiles,
    is_complete: bool,
    failure: Option<WorkerError>,
}

impl ListingSource {
    pub fn new(link: &Arc<WorkerPipes>, backend: &Arc<RusticBackend>, view: &Arc<FileListing>) -> Self {
        let link = link.clone();
        let backend = backend.clone();
        let view = view.clone();

        Self(Arc::new(ArchiveRun {
            link,
            backend,
            view,
            tally: Mutex::default(),
        }))
    }

    /// Checks that each file is stored, or reported to the view as missed. Returns those that are stored with gaps.
    pub fn account(&self, stored: u64) -> Result<IncompleteFiles> {
        let tally = std::mem::take(&mut *self.0.tally.lock());

        match tally.failure {
            None if tally.is_complete && stored + tally.missed == tally.given => Ok(tally.incomplete),
            failure => Err(failure.unwrap_or(WorkerError::Incomplete)),
        }
    }
}

impl ReadSource for ListingSource {
    type Open = LazyFileReader;
    type Iter = SourceEntries;

    fn size(&self) -> RusticResult<Option<u64>> {
        Ok(None)
    }

    fn entries(&self) -> SourceEntries {
        SourceEntries {
            run: self.0.clone(),
            records: self.0.view.records.records(),
        }
    }
}

impl Iterator for SourceEntries {
    type Item = RusticResult<ReadSourceEntry<LazyFileReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        match self.next_entry() {
            Ok(entry) => entry.map(Ok),
            Err(reason) => {
                self.run.tally.lock().failure.get_or_insert(reason);
                None
            }
        }
    }
}

impl SourceEntries {
    fn next_entry(&mut self) -> Result<Option<ReadSourceEntry<LazyFileReader>>> {
        let run = self.run.clone();
        while self.records.take_if(|record| run.skips(record))?.is_some() {}

        if run.backend.has_failed() {
            return Ok(None);
        }

        let Some(record) = self.records.take()? else {
            run.tally.lock().is_complete = true;
            return Ok(None);
        };

        let path = path_of(&record);
        let mut node = nodes::node(path.file_name().expect("a path ends with a name"), &record.entry)?;

        if let ContentState::Captured(_) = record.content {
            // A mapped page of the file may still be dirty, and so change without a new ctime. With this value, the live pass of the
            // next backup does not find the file in its parent.
            node.meta.ctime = Some(Timestamp::UNIX_EPOCH);
        }

        run.tally.lock().given += u64::from(!record.entry.is_directory());

        let reader = LazyFileReader {
            run,
            record,
            contents: None,
            offset: 0,
            data_end: 0,
            given: 0,
            holes: Vec::new(),
            is_like_empty_directory: false,
        };

        Ok(Some(ReadSourceEntry {
            path,
            node,
            open: Some(reader),
        }))
    }
}

impl ArchiveRun {
    /// The pause captures hot and missed files anyway.
    fn skips(&self, record: &ListedFile) -> bool {
        (record.content == ContentState::Hot && record.entry.kind == FileEntryKind::File)
            || self.view.has_missed(record)
    }
}

impl Read for LazyFileReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read_next(buffer)
            .inspect_err(|error| {
                self.run.view.miss(&self.record, error);
                self.run.tally.lock().missed += 1;
            })
            // rustic would repeat a read that was interrupted.
            .map_err(|_| io::Error::other("the file is left out"))
    }
}

impl LazyFileReader {
    fn read_next(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const BLOB: u64 = BLOB_BYTES as u64;
        let bytes = self.record.entry.bytes();

        let contents = match &mut self.contents {
            Some(contents) => contents,
            None if bytes == 0 => return Ok(0),
            missing => missing.insert(self.run.view.open(&self.record)?),
        };

        if self.offset == 0 && is_like_empty_directory(contents)? {
            self.offset = bytes;
            self.is_like_empty_directory = true;
        }

        // Only whole blobs are left out, so that the others begin where they would in a file without holes.
        if self.offset >= self.data_end && bytes - self.offset >= BLOB {
            let data = contents.next_data(self.offset)?.unwrap_or(bytes..bytes);
            let blobs = (data.start - self.offset) / BLOB;

            self.holes
                .extend((blobs > 0).then_some(((self.given / BLOB) as usize, blobs)));

            self.offset += blobs * BLOB;
            self.data_end = data.end.next_multiple_of(BLOB);
        }

        let end = if self.offset < self.data_end {
            self.data_end.min(bytes)
        } else {
            bytes
        };

        if self.offset == end {
            return contents.verify().map(|()| self.report_gaps()).map(|()| 0);
        }

        let length = (end - self.offset).min(buffer.len() as u64);
        contents.read(&mut buffer[..length as usize], self.offset)?;
        self.advance(length.min(self.record.data_bytes.saturating_sub(self.given)));
        self.offset += length;
        self.given += length;
        Ok(length as usize)
    }

    fn report_gaps(&mut self) {
        let gaps = match std::mem::take(&mut self.holes) {
            _ if self.is_like_empty_directory => GapKind::Content,
            holes if holes.is_empty() => return,
            holes => GapKind::Holes(holes),
        };

        let components = path_of(&self.record).iter().map(OsStr::to_owned).collect();
        self.run.tally.lock().incomplete.insert(components, gaps);
    }

    fn advance(&self, bytes: u64) {
        if self.record.content != ContentState::Same {
            self.run.link.advance(bytes);
        }
    }
}

impl Drop for LazyFileReader {
    fn drop(&mut self) {
        self.advance(self.record.data_bytes.saturating_sub(self.given));
    }
}

fn path_of(record: &ListedFile) -> PathBuf {
    [OsStr::new(TOP), OsStr::from_bytes(&record.entry.path)]
        .into_iter()
        .collect()
}

fn is_like_empty_directory(contents: &FileContents) -> io::Result<bool> {
    let mut content = [0; EMPTY_DIRECTORY.len()];

    if contents.bytes() == content.len() as u64 {
        contents.read(&mut content, 0)?;
    }

    Ok(content == EMPTY_DIRECTORY)
}
