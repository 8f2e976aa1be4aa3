//! One file of the log. It contains consecutive frames, each written with one write and one fdatasync. Its blocks are
//! allocated before the first frame, so that a sync writes no metadata.
//!
//! The file is reused after its records were purged. Old frames that are left in it do not continue the sequence of the
//! new ones, so they are ignored.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::direct::{BLOCK_BYTES, DirectWriter};
use super::frame::{self, FramePosition};
use super::spans::{FrameRange, RecordSpan};
use super::{LogOp, LogRecord, damaged};

const PREFIX: &str = "segment-";
/// The size of the writes that fill a new file. The kernel caches a file in units up to the size of its writes. When a frame
/// changes one block, the whole unit counts as written, and some file systems write it.
const ZEROS_BYTES: usize = BLOCK_BYTES;

/// An open segment.
pub(super) struct LogSegment {
    pub(super) number: u64,
    pub(super) file: File,
    bytes: usize,
    /// The position of the next frame.
    offset: usize,
    direct: Option<DirectWriter>,
}

pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{PREFIX}{number:020}"))
}

/// The numbers of all segment files in a directory, including those that do not belong to the log.
pub(super) fn all(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();

    for file in fs::read_dir(dir)? {
        let name = file?.file_name();

        let number = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX)?.parse::<u64>().ok());

        numbers.extend(number);
    }

    Ok(numbers)
}

/// Reads the records of a span. They must exist, because they were written or read before.
pub(super) fn records(dir: &Path, span: &RecordSpan) -> io::Result<Vec<LogRecord>> {
    let FrameRange {
        segment,
        offset,
        bytes,
        before,
    } = span.frames;

    let encoded = read_at(&File::open(path(dir, segment))?, offset as u64, bytes)?;
    let mut position = before;
    let mut read = 0;
    let mut found = BTreeMap::new();

    while read < bytes {
        let frame = frame::read(&encoded.slice(read..), position)?;
        let (next, ops, length) = frame.ok_or_else(|| damaged("a frame of the log has changed on disk"))?;
        position = next;
        read += length;

        for op in ops {
            let LogOp::Append(records) = op else { continue };

            let wanted = records
                .into_iter()
                .filter(|record| span.indexes.contains(&record.index));

            found.extend(wanted.map(|record| (record.index, record.bytes)));
        }
    }

    Ok(found
        .into_iter()
        .map(|(index, bytes)| LogRecord { index, bytes })
        .collect())
}

fn read_at(file: &File, offset: u64, bytes: usize) -> io::Result<Bytes> {
    let mut read = vec![0; bytes];
    file.read_exact_at(&mut read, offset)?;
    Ok(read.into())
}

impl LogSegment {
    /// Creates a file of the given size and makes it durable, together with its name. Reuses the spare file if there is
    /// one.
    pub(super) fn create(dir: &Path, number: u64, bytes: usize, spare: Option<u64>) -> io::Result<Self> {
        let path = path(dir, number);

        let file = match spare {
            Some(spare) => {
                fs::rename(self::path(dir, spare), &path)?;
                File::options().read(true).write(true).open(&path)?
            }
            None => {
                let file = File::options()
                    .read(true)
                    .write(true)
                    .create(true)
                    .truncate(true)
                    .open(&path)?;

                let zeros = vec![0; ZEROS_BYTES];

                for at in (0..bytes).step_by(ZEROS_BYTES) {
                    file.write_all_at(&zeros[..ZEROS_BYTES.min(bytes - at)], at as u64)?;
                }

                file.sync_all()?;
                file
            }
        };

        durable::sync_directory(dir)?;

        Ok(Self {
            number,
            file,
            bytes,
            offset: 0,
            direct: None,
        })
    }

    /// As [`LogSegment::create`], but only reserves the blocks of a new file, which read as zeros, and writes without the page cache.
    pub(super) fn allocate(dir: &Path, number: u64, bytes: usize, spare: Option<u64>) -> io::Result<Self> {
        spare.map_or(Ok(()), |spare| fs::rename(path(dir, spare), path(dir, number)))?;

        let file = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(spare.is_none())
            .open(path(dir, number))?;

        let bytes = bytes.next_multiple_of(BLOCK_BYTES);
        rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes as u64)?;
        let direct = DirectWriter::open(&path(dir, number));
        file.sync_all()?;
        durable::sync_directory(dir)?;

        Ok(Self {
            number,
            file,
            bytes,
            offset: 0,
            direct,
        })
    }

    /// Opens a file of the log and syncs it, because the previous owner may have been killed before it could do that.
    pub(super) fn open(dir: &Path, number: u64) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path(dir, number))?;
        file.sync_all()?;

        // Reading ahead would cache the file in large units. Without the advice, only more is written.
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random);
        let bytes = usize::try_from(file.metadata()?.len()).unwrap_or(usize::MAX);

        Ok(Self {
            number,
            file,
            bytes,
            offset: 0,
            direct: None,
        })
    }

    /// Reads the frames that follow `position`. The next frame will be written after the last one.
    pub(super) fn read(
        &mut self,
        position: &mut FramePosition,
        mut take: impl FnMut(FrameRange, Vec<LogOp>) -> io::Result<()>,
    ) -> io::Result<()> {
        let bytes = read_at(&self.file, 0, self.bytes)?;
        self.offset = 0;

        while let Some((next, ops, length)) = frame::read(&bytes.slice(self.offset..), *position)? {
            take(self.frames(length, *position), ops)?;
            *position = next;
            self.offset += length;
        }

        Ok(())
    }

    /// The range that the next frame will occupy if it has this size.
    pub(super) fn frames(&self, bytes: usize, before: FramePosition) -> FrameRange {
        FrameRange {
            segment: self.number,
            offset: self.offset,
            bytes,
            before,
        }
    }

    /// Whether a frame of this size fits into the rest of the file.
    pub(super) fn has_room(&self, frame_bytes: usize) -> bool {
        self.offset + frame_bytes <= self.bytes
    }

    /// Writes a frame, which must fit. It is durable after [`LogSegment::sync`].
    pub(super) fn write(&mut self, frame: &[u8]) -> io::Result<()> {
        assert!(self.has_room(frame.len()), "a frame never extends its segment");

        match &mut self.direct {
            Some(direct) => direct.append(frame)?,
            None => self.file.write_all_at(frame, self.offset as u64)?,
        }

        self.offset += frame.len();
        Ok(())
    }

    pub(super) fn sync(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    /// The position of the next frame.
    pub(super) fn offset(&self) -> usize {
        self.offset
    }
}
