//! Reads a range of an archive, and finds a moment in it without reading what precedes that moment.
//!
//! An archive in a bucket consists of parts, and each part begins with a frame. A binary search over these frames finds a moment.
//! An archive that is one file is read from its beginning.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

use command::machine;
use raft_store::backup::ArchiveFrame;

use crate::bucket::Bucket;
use crate::files;
use crate::moment::RestoreTarget;
use crate::parts::{self, ArchivePart, ArchiveParts};

/// All bytes of an archive.
pub(crate) const WHOLE: Range<u64> = 0..u64::MAX;

/// An archive in a directory or in a bucket. Its parts are listed once, so it does not show what is appended later.
pub(crate) struct StoredArchive {
    path: PathBuf,
    /// The sizes of the parts by their names; `None` for an archive that is one file.
    sizes: OnceCell<Option<BTreeMap<String, u64>>>,
}

/// Goes on with a new listing if a part is gone. A server removes the parts that it has merged.
struct RelistingReader {
    path: PathBuf,
    /// What remains to be read.
    range: Range<u64>,
    listed: Box<dyn Read>,
    relisted_at: Option<u64>,
}

impl StoredArchive {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            sizes: OnceCell::new(),
        }
    }

    /// Reads from the frame at the start of a range. The reader may go on beyond the end of the range, and fails where a part
    /// is missing.
    pub(crate) fn open(&self, range: Range<u64>) -> io::Result<Box<dyn Read>> {
        let listed = match self.open_listed(range.clone()) {
            // The part in which the range begins is gone.
            Err(error) if error.kind() == ErrorKind::NotFound => relisted(&self.path, range.clone(), error),
            opened => opened,
        };

        Ok(Box::new(RelistingReader {
            path: self.path.clone(),
            range,
            listed: listed?,
            relisted_at: None,
        }))
    }

    fn open_listed(&self, range: Range<u64>) -> io::Result<Box<dyn Read>> {
        if range.is_empty() {
            return Ok(Box::new(io::empty()));
        }

        let Some(mut parts) = self.parts()? else {
            return skipped(self.open_file()?, range.start);
        };

        if parts
            .parts
            .last()
            .is_some_and(|last| last.range.start >= range.end)
        {
            parts.gap = None;
        }

        // A range can begin inside a part, because a part can have several frames.
        let before = parts
            .parts
            .partition_point(|part| part.range.start <= range.start);
        parts.parts.drain(..before.saturating_sub(1));
        parts.parts.retain(|part| part.range.start < range.end);
        let first = parts.parts.first().map_or(range.start, |part| part.range.start);

        let reader = match Bucket::of(&self.path)? {
            Some((bucket, prefix)) => bucket.read_parts(&prefix, parts),
            None => parts::read_folder(&machine::path(&self.path)?, parts),
        };

        skipped(reader, range.start - first)
    }

    /// A short range that has the last frame up to a moment, and the frame after it.
    pub(crate) fn range_around(&self, at: RestoreTarget) -> io::Result<Range<u64>> {
        let Some(ArchiveParts { parts, .. }) = self.parts()? else {
            return Ok(WHOLE);
        };

        // The part `low` is the first one or begins at or before the moment. The part `high` does not.
        let mut low = 0;
        let mut high = parts.len();

        while high - low > 1 {
            let middle = low.midpoint(high);

            if self.begins_by(&parts[middle], at)? {
                low = middle;
            } else {
                high = middle;
            }
        }

        let start = parts.get(low).map_or(WHOLE.start, |part| part.range.start);
        let end = parts.get(high + 1).map_or(WHOLE.end, |part| part.range.start);
        Ok(start..end)
    }

    /// Whether the first frame of a part is not after a moment. A damaged part counts as later, so that the search ends before
    /// it, and the reader reports it if the moment needs it.
    fn begins_by(&self, part: &ArchivePart, at: RestoreTarget) -> io::Result<bool> {
        let first_frame = || {
            let file = files::open(&self.path.join(&part.name));

            match file.and_then(|mut file| ArchiveFrame::read(&mut file)) {
                // The reader would find the merged part, and so not notice that the search has ended too early.
                Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(format!(
                    "its part {} was removed during the search; repeat the command",
                    part.name
                ))),
                Err(error) if is_damage(&error) => Ok(None),
                read => read,
            }
        };

        Ok(match at {
            RestoreTarget::Latest => true,
            RestoreTarget::Time(time) => {
                first_frame()?.is_some_and(|frame| frame.time_ms <= time.as_millisecond())
            }
            RestoreTarget::Revision(revision) => {
                first_frame()?.is_some_and(|frame| frame.revision.0 <= revision)
            }
        })
    }

    fn parts(&self) -> io::Result<Option<ArchiveParts>> {
        let sizes = match self.sizes.get() {
            Some(sizes) => sizes,
            None => {
                let listed = list(&self.path)?;
                self.sizes.get_or_init(|| listed)
            }
        };

        Ok(sizes.as_ref().map(ArchiveParts::listed))
    }

    /// In a bucket, an archive without frames has no object.
    fn open_file(&self) -> io::Result<Box<dyn Read>> {
        match files::open(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound && files::is_url(&self.path) => {
                Ok(Box::new(io::empty()))
            }
            opened => opened,
        }
    }
}

impl Read for RelistingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.listed.read(buffer) {
                Ok(length) => {
                    self.range.start += length as u64;
                    return Ok(length);
                }
                Err(error)
                    if error.kind() == ErrorKind::NotFound && self.relisted_at != Some(self.range.start) =>
                {
                    self.relisted_at = Some(self.range.start);
                    self.listed = relisted(&self.path, self.range.clone(), error)?;
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// The room that an archive takes in its destination; 0 if it is missing.
pub(crate) fn stored_bytes(path: &Path) -> io::Result<u64> {
    let stored = match list(path)? {
        Some(sizes) => Ok(sizes.values().sum()),
        None => files::size(path),
    };

    match stored {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        stored => stored,
    }
}

/// Whether an error says that an archive is damaged, and not that it is out of reach.
pub(crate) fn is_damage(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound
    )
}

/// Opens a range again after `error`. An archive that was removed as a whole must not look as if it ended here.
fn relisted(path: &Path, range: Range<u64>, error: io::Error) -> io::Result<Box<dyn Read>> {
    let archive = StoredArchive::new(path.to_owned());

    if archive.parts()?.is_none_or(|parts| parts.end() <= range.start) {
        return Err(error);
    }

    archive.open_listed(range)
}

fn list(path: &Path) -> io::Result<Option<BTreeMap<String, u64>>> {
    if let Some((bucket, prefix)) = Bucket::of(path)? {
        let sizes = bucket.sizes(&prefix)?;
        return Ok((!sizes.is_empty()).then_some(sizes));
    }

    let path = machine::path(path)?;
    path.is_dir().then(|| parts::sizes_in(&path)).transpose()
}

fn skipped(mut reader: Box<dyn Read>, bytes: u64) -> io::Result<Box<dyn Read>> {
    io::copy(&mut reader.by_ref().take(bytes), &mut io::sink())?;
    Ok(reader)
}

#[cfg(test)]
mod tests;
