//! The log in a directory. Batches are written as frames to segment files, with one write and one sync each. From the
//! second segment on, sled stores the list of segments and the marks (vote, committed position, purge) of the removed
//! ones.
//!
//! ```text
//! commit     frame -> last segment, fdatasync                       one thread, no metadata
//! full       next segment; sled stores it and the marks             flush, fdatasync
//! purge      sled removes segments without remaining records; their files are reused
//! open       reads the segments that sled lists, in their order
//! ```
//!
//! After a failed sync, the kernel marks the pages as written: they can be read, but will never reach the disk. Such a
//! directory is marked as well, and the next opening copies the log into new files before it is used.

use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::frame::{self, FramePosition};
use super::segment::{self, LogSegment};
use super::segment_list::SegmentList;
use super::sled::{self, LogIndexContents, LogMarks, SegmentExtent};
use super::spans::{FrameRange, SpanIndex};
use super::{LogBackend, LogOp, LogRecord, LogStats, MemBackend, RecoveredLog, damaged, lock, rebuild};
use crate::space::DiskSpace;
use crate::volume::MountedFileSystem;

/// Size of a segment. It contains about two thousand writes. Starting one takes about twenty milliseconds, mostly in
/// sled.
pub(super) const SEGMENT_BYTES: usize = 4 << 20;

/// After frames of this average size, the next segment is this many times as large and is not filled with zeros first. That
/// would write as many bytes again, while the metadata that each sync then writes is shared by many entries.
const LARGE_FRAME_BYTES: usize = 32 << 10;
pub(super) const LARGE_SEGMENT_FACTOR: usize = 4;
const LARGE_FREE_BYTES_MIN: u64 = 1 << 30;

/// If a purge frees this many large segments, the load has lasted, and they are kept for reuse: removing one stops the log for
/// tens of milliseconds. After a pause without large frames, each commit removes one.
const LARGE_SPARES_MIN: usize = 8;
const LARGE_PAUSE: Duration = Duration::from_secs(1);

/// Space that starting a segment needs besides its file, mostly for sled.
const BESIDE_BYTES: u64 = 4 << 20;

/// Number of files that are kept for reuse: about as many as the log of a small cluster fills between two snapshots. A new file is
/// filled with zeros first, which doubles what the log writes.
const SPARES_MAX: usize = 8;

/// Number of records that are copied with one sync.
const COPY_RECORDS: usize = 64;

/// This file exists after a failed sync. It survives the end of the process. A power loss may remove it, but then the
/// kernel's pages are gone too.
const DOUBTED: &str = "doubted";

/// A file of the format before segments.
const JOURNAL: &str = "journal";

/// A log that is stored in a directory.
pub struct DiskLog {
    dir: PathBuf,
    segment_list: SegmentList,
    active: LogSegment,
    /// The last frame.
    position: FramePosition,
    marks: LogMarks,
    /// The index after the last record.
    end: u64,
    spans: SpanIndex,
    spares: Vec<u64>,
    large_spares: Vec<u64>,
    /// When the last large frame was written.
    busy_at: Instant,
    segment_bytes: usize,
    frame: Vec<u8>,
    /// The log as it was read at opening, until it is loaded.
    found: Option<MemBackend>,
    /// Where a full disk gets the space for the next segment from.
    space: Option<Arc<DiskSpace>>,
    /// The lock on the directory. Declared last, so that it is released last.
    _lock: File,
}

impl DiskLog {
    /// Opens or creates the log in a directory. Files that cannot be trusted are replaced.
    pub fn open(dir: &Path) -> io::Result<Self> {
        Self::open_with(dir, SEGMENT_BYTES)
    }

    pub(super) fn open_with(dir: &Path, segment_bytes: usize) -> io::Result<Self> {
        rebuild::finish(dir)?;
        let opened = Self::open_as_it_is(dir, segment_bytes)?;

        if !dir.join(DOUBTED).exists() {
            return Ok(opened);
        }

        tracing::info!(dir = %dir.display(), "copying the log into new files after a failed sync");
        opened.copy(&rebuild::copy_dir(dir)?)?;
        rebuild::swap(dir)?;
        Self::open_as_it_is(dir, segment_bytes)
    }

    fn open_as_it_is(dir: &Path, segment_bytes: usize) -> io::Result<Self> {
        if dir.join(JOURNAL).exists() {
            return Err(damaged(
                "the log was written by an earlier version, which is not supported",
            ));
        }

        fs::create_dir_all(dir)?;
        let lock = lock::take(dir)?;
        let segment_list = SegmentList::open(dir)?;
        let contents = segment_list.contents().clone();

        if segment_list.index.is_none() {
            prepare_first(dir, segment_bytes)?;
        }

        let mut replay = Replay::after(contents.marks);
        let mut segments = contents.segments.iter().peekable();

        let active = loop {
            let (number, extent) = segments.next().ok_or_else(|| damaged("the log has no segment"))?;
            let mut segment = LogSegment::open(dir, *number).map_err(missing)?;
            let mut position = extent.begin;
            segment.read(&mut position, |frames, ops| replay.take(frames, ops))?;

            match segments.peek() {
                Some((_, next)) if next.begin == position => {}
                Some(_) => return Err(damaged("a segment of the log ends early")),
                None => break (segment, position),
            }
        };

        let (active, position) = active;

        let opened = Self {
            dir: dir.to_owned(),
            segment_list,
            active,
            position,
            marks: replay.marks,
            end: replay.end,
            spans: replay.spans,
            spares: Vec::new(),
            large_spares: Vec::new(),
            busy_at: Instant::now(),
            segment_bytes,
            frame: Vec::new(),
            found: Some(replay.log),
            space: None,
            _lock: lock,
        };

        opened.tidy()?;
        Ok(opened)
    }

    /// Continues on a full disk as long as there is reserved space.
    pub(crate) fn with_reserve(self, space: Arc<DiskSpace>) -> Self {
        Self {
            space: Some(space),
            ..self
        }
    }

    /// Removes files that sled does not list. A crash has left them, or they were kept for reuse.
    fn tidy(&self) -> io::Result<()> {
        for number in segment::all(&self.dir)? {
            if !self.segment_list.contents().segments.contains_key(&number) {
                fs::remove_file(segment::path(&self.dir, number))?;
            }
        }

        Ok(())
    }

    /// Writes a copy of the log to another directory and closes this one.
    fn copy(mut self, to: &Path) -> io::Result<()> {
        // The copy needs the space.
        sled::drop_ballast(&self.dir)?;
        let mut copy = Self::open_as_it_is(to, self.segment_bytes)?;
        let records = self.load()?.records;

        let LogMarks {
            vote,
            committed,
            purged,
        } = self.marks;

        let purge = purged.map(|(through, marker)| LogOp::Purge { through, marker });
        let marks = [vote.map(LogOp::Vote), purge].into_iter().flatten().collect();
        copy.commit(marks)?;

        for records in records.chunks(COPY_RECORDS) {
            copy.commit(vec![LogOp::Append(records.to_vec())])?;
        }

        copy.commit(committed.map(LogOp::Committed).into_iter().collect())
    }

    /// Starts the next segment. It is large enough for a frame of this size.
    fn begin_segment(&mut self, frame_bytes: usize) -> io::Result<()> {
        if let Some(space) = &self.space {
            let bytes = self.segment_bytes.max(frame_bytes) as u64;
            let _ = space.make_room(bytes + BESIDE_BYTES) || space.make_room(bytes);
        }

        let created = self.segment_list.ensure_index().map(drop);
        created.map_err(|error| self.unless_full(error))?;

        let number = self
            .segment_list
            .contents()
            .segments
            .keys()
            .next_back()
            .map_or(0, |last| last + 1);

        let spare = if frame_bytes <= self.segment_bytes {
            self.spares.pop()
        } else {
            None
        };

        let bytes = self.segment_bytes.max(frame_bytes);

        let next = match spare
            .is_none()
            .then(|| self.large_segment(number, bytes))
            .flatten()
        {
            Some(large) => large,
            None => LogSegment::create(&self.dir, number, bytes, spare)
                .map_err(|error| self.unless_full(error))?,
        };

        let mut contents = self.segment_list.contents().clone();
        contents.marks = self.marks.clone();

        if let Some(extent) = contents.segments.get_mut(&self.active.number) {
            extent.end = self.end;
        }

        contents.segments.insert(
            number,
            SegmentExtent {
                begin: self.position,
                end: 0,
            },
        );

        self.store(contents)?;
        self.active = next;
        Ok(())
    }

    /// A segment for large batches, if the last one had such and the disk has plenty of space.
    fn large_segment(&mut self, number: u64, bytes: usize) -> Option<LogSegment> {
        let begin = self
            .segment_list
            .contents()
            .segments
            .get(&self.active.number)?
            .begin;

        let frames = usize::try_from(self.position.sequence - begin.sequence).ok()?;

        if frames == 0 || self.active.offset() / frames < LARGE_FRAME_BYTES || !self.has_plenty() {
            return None;
        }

        let large = LARGE_SEGMENT_FACTOR * self.segment_bytes;

        let spare = if bytes <= large {
            self.large_spares.pop()
        } else {
            None
        };

        // If this fails, the usual way either works or reports the error.
        LogSegment::allocate(&self.dir, number, bytes.max(large), spare).ok()
    }

    fn has_plenty(&self) -> bool {
        MountedFileSystem::free_bytes(&self.dir).is_ok_and(|free| free >= LARGE_FREE_BYTES_MIN)
    }

    /// Removes a large spare file if the load has ended or the disk fills up.
    fn release_spare(&mut self, frame_bytes: usize) -> io::Result<()> {
        if frame_bytes >= LARGE_FRAME_BYTES {
            self.busy_at = Instant::now();
        }

        let is_over = || self.busy_at.elapsed() >= LARGE_PAUSE || !self.has_plenty();

        let Some(&number) = self.large_spares.last().filter(|_| is_over()) else {
            return Ok(());
        };

        self.large_spares.pop();
        fs::remove_file(segment::path(&self.dir, number))
    }

    /// Removes the segments that contain no remaining records.
    fn drop_purged(&mut self) -> io::Result<()> {
        let Some((through, _)) = self.marks.purged else {
            return Ok(());
        };

        let mut contents = self.segment_list.contents().clone();
        let active = self.active.number;
        let is_gone = |number: &u64, extent: &SegmentExtent| *number != active && extent.end <= through + 1;

        let gone = contents
            .segments
            .iter()
            .take_while(|(number, extent)| is_gone(number, extent));

        let gone: Vec<u64> = gone.map(|(number, _)| *number).collect();

        if gone.is_empty() {
            return Ok(());
        }

        contents.segments.retain(|number, _| !gone.contains(number));
        contents.marks = self.marks.clone();
        self.store(contents)?;

        let sizes = gone
            .iter()
            .map(|number| Ok(fs::metadata(segment::path(&self.dir, *number))?.len()));

        let sizes = sizes.collect::<io::Result<Vec<u64>>>()?;
        let large = (LARGE_SEGMENT_FACTOR * self.segment_bytes) as u64;
        let has_lasted = sizes.iter().filter(|bytes| **bytes == large).count() >= LARGE_SPARES_MIN;

        for (number, bytes) in gone.into_iter().zip(sizes) {
            let path = segment::path(&self.dir, number);

            if bytes == self.segment_bytes as u64 && self.spares.len() < SPARES_MAX {
                self.spares.push(number);
            } else if bytes == large && has_lasted {
                self.large_spares.push(number);
            } else {
                fs::remove_file(path)?;
            }
        }

        Ok(())
    }

    fn store(&mut self, contents: LogIndexContents) -> io::Result<()> {
        self.segment_list
            .write(contents)
            .map_err(|error| self.unless_full(error))?;

        self.segment_list.sync().map_err(|error| self.doubt(error))
    }

    /// Handles a failed write. If the disk was full, the existing data is intact.
    fn unless_full(&self, error: io::Error) -> io::Error {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => error,
            _ => self.doubt(error),
        }
    }

    fn doubt(&self, error: io::Error) -> io::Error {
        if let Err(unmarked) = File::create(self.dir.join(DOUBTED)) {
            // A file system that accepts no writes has to be mounted again, and that discards the pages.
            tracing::error!(%error, %unmarked, "failed to sync the log, and to mark it");
        }

        error
    }
}

/// Creates the first segment, unless it contains data. Another segment without sled's index means that the index was
/// lost.
fn prepare_first(dir: &Path, segment_bytes: usize) -> io::Result<()> {
    if segment::all(dir)?.iter().any(|number| *number != 0) {
        return Err(damaged("the index of the log is missing or empty"));
    }

    let is_used = match LogSegment::open(dir, 0) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        segment => {
            let mut position = FramePosition::default();
            segment?.read(&mut position, |_, _| Ok(()))?;
            position != FramePosition::default()
        }
    };

    if !is_used {
        LogSegment::create(dir, 0, segment_bytes, None)?;
    }

    Ok(())
}

fn missing(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::NotFound => damaged("a segment of the log is missing"),
        _ => error,
    }
}

impl LogBackend for DiskLog {
    fn commit(&mut self, ops: Vec<LogOp>) -> io::Result<()> {
        if ops.is_empty() {
            return Ok(());
        }

        debug_assert!(
            ops.iter().all(has_consecutive_indexes),
            "a frame stores only the first index of an append"
        );

        self.found = None;
        let bytes = frame::bytes(&ops);

        if !self.active.has_room(bytes) {
            self.begin_segment(bytes)?;
        }

        let before = self.position;
        self.position = frame::write(&mut self.frame, before, &ops);
        let frames = self.active.frames(self.frame.len(), before);

        self.active
            .write(&self.frame)
            .map_err(|error| self.unless_full(error))?;

        self.active.sync().map_err(|error| self.doubt(error))?;

        if self.frame.capacity() > FRAME_BYTES_KEPT {
            self.frame = Vec::new();
        }

        self.spans.note(frames, &ops);
        let mut purges = false;

        for op in &ops {
            purges |= matches!(op, LogOp::Purge { .. });
            note(op, &mut self.marks, &mut self.end);
        }

        self.release_spare(bytes)?;
        if purges { self.drop_purged() } else { Ok(()) }
    }

    fn load(&mut self) -> io::Result<RecoveredLog> {
        if self.segment_list.index.is_some() {
            sled::keep_ballast(&self.dir);
        }

        let mut found = match self.found.take() {
            Some(found) => found,
            None => {
                let mut replay = Replay::after(self.segment_list.contents().marks.clone());

                for (number, extent) in &self.segment_list.contents().segments {
                    let mut position = extent.begin;
                    let mut segment = LogSegment::open(&self.dir, *number)?;
                    segment.read(&mut position, |frames, ops| replay.take(frames, ops))?;
                }

                replay.log
            }
        };

        let recovered = found.load()?;

        let LogMarks {
            vote,
            committed,
            purged,
        } = self.marks.clone();

        Ok(RecoveredLog {
            vote,
            committed,
            purged: purged.map(|(_, marker)| marker),
            ..recovered
        })
    }

    fn read(&mut self, indexes: Range<u64>) -> io::Result<Vec<LogRecord>> {
        let mut found = Vec::new();

        for span in self.spans.of(&indexes) {
            let records = segment::records(&self.dir, span).map_err(missing)?;

            found.extend(
                records
                    .into_iter()
                    .filter(|record| indexes.contains(&record.index)),
            );
        }

        Ok(found)
    }

    fn stats(&self) -> LogStats {
        let numbers = self
            .segment_list
            .contents()
            .segments
            .keys()
            .chain(&self.spares)
            .chain(&self.large_spares);

        let files = numbers.filter_map(|number| fs::metadata(segment::path(&self.dir, *number)).ok());
        let segments: u64 = files.map(|file| file.len()).sum();

        LogStats {
            disk_bytes: self.segment_list.disk_bytes() + segments,
            stray_files: self.segment_list.stray_files(),
        }
    }

    fn is_inline(&self) -> bool {
        false
    }
}

/// Maximum size of the frame buffer that is kept for the next frame.
const FRAME_BYTES_KEPT: usize = 1 << 20;

/// The log that results from reading frames in order.
struct Replay {
    log: MemBackend,
    marks: LogMarks,
    end: u64,
    spans: SpanIndex,
}

impl Replay {
    /// Starts with the marks that sled has stored; the remaining segments are replayed on top of them. Only the oldest
    /// segments are ever removed, so the last value of a mark in the remaining ones is the newest.
    fn after(marks: LogMarks) -> Self {
        let end = marks.purged.as_ref().map_or(0, |(through, _)| through + 1);

        Self {
            log: MemBackend::default(),
            marks,
            end,
            spans: SpanIndex::default(),
        }
    }

    fn take(&mut self, frames: FrameRange, ops: Vec<LogOp>) -> io::Result<()> {
        for op in ops {
            // A checksum shows that a frame is as it was written, and not that the writer was right.
            if self.log.would_leave_gap(&op) {
                return Err(damaged("entries are missing in the middle of the log"));
            }

            self.spans.note(frames, std::slice::from_ref(&op));
            note(&op, &mut self.marks, &mut self.end);
            self.log.apply(op);
        }

        Ok(())
    }
}

fn has_consecutive_indexes(op: &LogOp) -> bool {
    let LogOp::Append(records) = op else { return true };
    records.windows(2).all(|pair| pair[0].index + 1 == pair[1].index)
}

/// Updates the marks and the end of the log after an operation.
fn note(op: &LogOp, marks: &mut LogMarks, end: &mut u64) {
    match op {
        LogOp::Append(records) => *end = records.last().map_or(*end, |last| last.index + 1),
        LogOp::Truncate { from } => *end = (*end).min(*from),
        LogOp::Purge { through, marker } => {
            *end = (*end).max(through + 1);

            if marks.purged.as_ref().is_none_or(|(before, _)| before <= through) {
                marks.purged = Some((*through, marker.clone()));
            }
        }
        LogOp::Vote(vote) => marks.vote = Some(vote.clone()),
        LogOp::Committed(committed) => marks.committed = Some(committed.clone()),
    }
}

/// A segment size for tests: a dozen records fill it.
#[cfg(test)]
pub(super) const SMALL: usize = 4096;

#[cfg(test)]
mod tests;
