//! Finds missing and truncated files of a log without changing any. Opening the log would take a short segment for a new
//! log, and remove the segments that an old index does not list.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::{Buf as _, Bytes};

use super::database::SNAPSHOT;
use super::direct::BLOCK_BYTES;
use super::disk::{LARGE_SEGMENT_FACTOR, SEGMENT_BYTES};
use super::frame::{self, HEADER_BYTES};
use super::segment_list::FOUNDING;
use super::sled::{BLOBS, DATA, LogIndexContents, SETTINGS, SegmentExtent, SegmentIndex};
use super::{LogOp, segment};

/// A file of a store that is missing or damaged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedStoreFile {
    /// The file, or the folder if the name of a missing file is not known.
    pub path: PathBuf,
    /// How the damage shows.
    pub why: String,
}

impl DamagedStoreFile {
    pub(crate) fn of(path: PathBuf, why: impl Into<String>) -> Self {
        Self {
            path,
            why: why.into(),
        }
    }
}

/// The files of a log that are whole.
pub(crate) struct InspectedLog {
    dir: PathBuf,
    contents: LogIndexContents,
}

/// Inspects a log that has been used. Returns `None` if that is not possible, for example on a full disk; opening the log
/// then reports what it finds.
pub(crate) fn inspect(dir: &Path) -> Result<Option<InspectedLog>, DamagedStoreFile> {
    let Ok(numbers) = segment::all(dir) else {
        // A crash has interrupted the replacement of the folder, which the next opening completes.
        let is_lost = !dir.exists() && !dir.with_added_extension("old").exists();

        return if is_lost {
            Err(DamagedStoreFile::of(dir.to_owned(), "it contains the log"))
        } else {
            Ok(None)
        };
    };

    let has_index = SegmentIndex::exists(dir) && !dir.join(FOUNDING).exists();

    let found = if has_index {
        read_copy(dir, "")
    } else {
        Ok(Some(first_only()))
    };

    let contents = match found {
        Ok(Some(contents)) if is_current(dir, &contents, &numbers) => contents,
        Ok(_) => {
            return Err(DamagedStoreFile::of(
                culprit(dir, &numbers),
                "the index of the log does not list all of its segments",
            ));
        }
        Err(_) => return Ok(None),
    };

    for number in contents.segments.keys() {
        let path = segment::path(dir, *number);

        match fs::metadata(&path) {
            Ok(file) if is_whole(&path, file.len()) => {}
            Ok(file) => {
                return Err(DamagedStoreFile::of(
                    path,
                    format!("this segment of the log ends after {} bytes", file.len()),
                ));
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Ok(None),
            Err(_) if has_index => {
                let why = format!("{} lists it as a segment of the log", dir.join(DATA).display());
                return Err(DamagedStoreFile::of(path, why));
            }
            Err(_) => return Err(DamagedStoreFile::of(path, "it contains the log")),
        }
    }

    Ok(Some(InspectedLog {
        dir: dir.to_owned(),
        contents,
    }))
}

/// Inspects a log that is in use. Its index cannot be read meanwhile, so only the loss of all segments, and a segment that
/// was cut, are found. A segment that is being created looks like the latter for a moment.
pub(crate) fn inspect_open(dir: &Path) -> Result<(), DamagedStoreFile> {
    let numbers =
        segment::all(dir).map_err(|error| DamagedStoreFile::of(dir.to_owned(), error.to_string()))?;

    if numbers.is_empty() {
        return Err(DamagedStoreFile::of(
            dir.to_owned(),
            "it contains no segment of the log",
        ));
    }

    // The last one may be the next segment, which is allocated in advance.
    let last = numbers.iter().max().filter(|_| numbers.len() > 1);

    for path in numbers
        .iter()
        .filter(|number| Some(*number) != last)
        .map(|number| segment::path(dir, *number))
    {
        if let Some(bytes) = fs::metadata(&path)
            .ok()
            .map(|file| file.len())
            .filter(|bytes| !is_whole(&path, *bytes))
        {
            return Err(DamagedStoreFile::of(
                path,
                format!("this segment of the log ends after {bytes} bytes"),
            ));
        }
    }

    Ok(())
}

impl InspectedLog {
    /// Whether a snapshot has replaced the beginning of the log. Reads all segments.
    pub(crate) fn is_purged(&self) -> bool {
        let purges = |(number, extent): (&u64, &SegmentExtent)| {
            let mut bytes = Bytes::from(fs::read(segment::path(&self.dir, *number)).unwrap_or_default());
            let mut position = extent.begin;

            while let Ok(Some((next, ops, length))) = frame::read(&bytes, position) {
                if ops.iter().any(|op| matches!(op, LogOp::Purge { .. })) {
                    return true;
                }

                position = next;
                bytes.advance(length);
            }

            false
        };

        self.contents.marks.purged.is_some() || self.contents.segments.iter().any(purges)
    }
}

/// The contents of a log without an index.
fn first_only() -> LogIndexContents {
    LogIndexContents {
        segments: [(0, SegmentExtent::default())].into(),
        ..LogIndexContents::default()
    }
}

/// Reads a copy of the index, because sled writes to the files that it opens. Files whose names begin with `without` are
/// left out. Returns `None` if sled refuses the files.
fn read_copy(dir: &Path, without: &str) -> io::Result<Option<LogIndexContents>> {
    let copy = dir.with_added_extension("inspected");

    let read = || {
        if fs::read_dir(dir.join(BLOBS)).is_ok_and(|mut blobs| blobs.next().is_some()) {
            return Err(io::ErrorKind::Unsupported.into());
        }

        fs::create_dir(&copy)?;

        for name in index_files(dir)
            .into_iter()
            .filter(|name| without.is_empty() || !name.starts_with(without))
        {
            fs::copy(dir.join(&name), copy.join(&name))?;
        }

        // sled panics on some damaged files.
        match catch_unwind(AssertUnwindSafe(|| {
            SegmentIndex::open(&copy).map(|index| index.contents().clone())
        })) {
            Ok(Ok(contents)) => Ok(Some(if contents.segments.is_empty() {
                first_only()
            } else {
                contents
            })),
            Ok(Err(error))
                if error.raw_os_error().is_some() || error.kind() == io::ErrorKind::StorageFull =>
            {
                Err(error)
            }
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    };

    // It exists only after a crash.
    let _ = fs::remove_dir_all(&copy);
    let contents = read();
    let _ = fs::remove_dir_all(&copy);
    contents
}

fn index_files(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|file| file.file_name().into_string().ok());

    names
        .filter(|name| name == DATA || name == SETTINGS || name.starts_with(SNAPSHOT))
        .collect()
}

/// Whether the index knows the newest segment. A crash may leave one more file, which is empty or has the frames of an
/// earlier use: a segment gets frames only after the index lists it.
fn is_current(dir: &Path, contents: &LogIndexContents, numbers: &[u64]) -> bool {
    let Some((last, extent)) = contents.segments.last_key_value() else {
        return false;
    };

    let is_unused = |number: u64| {
        first_frame(&segment::path(dir, number)).is_none_or(|(_, sequence)| sequence <= extent.begin.sequence)
    };

    numbers
        .iter()
        .all(|number| number <= last || (*number == last + 1 && is_unused(*number)))
}

/// The file of the index without which the others are right; otherwise the one with the data.
fn culprit(dir: &Path, numbers: &[u64]) -> PathBuf {
    let is_right_without = |name: &&String| matches!(read_copy(dir, name), Ok(Some(contents)) if is_current(dir, &contents, numbers));
    let files = index_files(dir);

    dir.join(
        files
            .iter()
            .filter(|name| *name != DATA)
            .find(is_right_without)
            .map_or(DATA, String::as_str),
    )
}

/// A segment gets its size before its first frame: one of two usual sizes, or that of a frame that is larger.
fn is_whole(path: &Path, bytes: u64) -> bool {
    let usual = SEGMENT_BYTES as u64;

    let is_filled_by = |(length, sequence): (u64, u64)| {
        sequence == 0 || (length..length + BLOCK_BYTES as u64).contains(&bytes)
    };

    let first = first_frame(path);

    match bytes {
        // The first frame fitted when it was written.
        _ if first.is_some_and(|(length, _)| length > bytes) => false,
        _ if bytes == usual || bytes == LARGE_SEGMENT_FACTOR as u64 * usual => true,
        _ => bytes > usual && first.is_some_and(is_filled_by),
    }
}

/// The length and the sequence number of the first frame in a file. The number is 0 if there is none.
fn first_frame(path: &Path) -> Option<(u64, u64)> {
    let mut header = [0; HEADER_BYTES];

    File::open(path)
        .and_then(|mut file| file.read_exact(&mut header))
        .ok()?;

    let mut fields = &header[4..];

    Some((
        HEADER_BYTES as u64 + u64::from(fields.get_u32()),
        fields.get_u64(),
    ))
}
