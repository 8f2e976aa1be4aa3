//! An archive that is a folder of parts. Servers write this form to buckets, and users copy it from there into directories.
//!
//! A part is named by its offset. One that was merged from others is named `START-END`, and those may still exist beside it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A file with a range of an archive. It begins with a frame.
#[derive(Clone, Debug)]
pub(crate) struct ArchivePart {
    pub(crate) name: String,
    pub(crate) range: Range<u64>,
}

/// The fewest parts of an archive that can be read in sequence, up to the first missing one.
pub(crate) struct ArchiveParts {
    pub(crate) parts: Vec<ArchivePart>,
    /// The error for the reader after these parts, if the next one is missing.
    pub(crate) gap: Option<io::Error>,
}

/// Reads the parts in a directory with one open file. Six hours of format 1 can have 20,000 of them.
struct FolderReader {
    folder: PathBuf,
    parts: std::vec::IntoIter<ArchivePart>,
    gap: Option<io::Error>,
    part: Box<dyn Read>,
}

pub(crate) fn part_name(offset: u64) -> String {
    format!("{offset:016}")
}

/// The sizes of the files in a directory, by their names.
pub(crate) fn sizes_in(folder: &Path) -> io::Result<BTreeMap<String, u64>> {
    let mut sizes = BTreeMap::new();

    for entry in fs::read_dir(folder)? {
        let entry = entry?;

        sizes.insert(
            entry.file_name().to_string_lossy().into_owned(),
            fs::metadata(entry.path())?.len(),
        );
    }

    Ok(sizes)
}

/// Reads these parts in a directory as one file.
pub(crate) fn read_folder(folder: &Path, parts: ArchiveParts) -> Box<dyn Read> {
    let reader = FolderReader {
        folder: folder.to_owned(),
        parts: parts.parts.into_iter(),
        gap: parts.gap,
        part: Box::new(io::empty()),
    };

    Box::new(BufReader::new(reader))
}

impl ArchivePart {
    pub(crate) fn single(range: Range<u64>) -> Self {
        Self {
            name: part_name(range.start),
            range,
        }
    }

    pub(crate) fn merged(range: Range<u64>) -> Self {
        Self {
            name: format!("{}-{}", part_name(range.start), part_name(range.end)),
            range,
        }
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.range.end.saturating_sub(self.range.start)
    }

    fn parse(name: &str, size: u64) -> Option<Self> {
        let part = match name.split_once('-') {
            Some((start, end)) => Self::merged(start.parse().ok()?..end.parse().ok()?),
            None => {
                let start: u64 = name.parse().ok()?;
                Self::single(start..start.checked_add(size)?)
            }
        };

        (part.name == name).then_some(part)
    }
}

impl ArchiveParts {
    /// Hidden files such as .DS_Store are no parts. Any other unknown file may be a part that has lost its name.
    pub(crate) fn listed(sizes: &BTreeMap<String, u64>) -> Self {
        let mut longest = BTreeMap::new();
        let mut named_end = 0;

        // Of the parts with one start, the longest has the last name.
        for (name, size) in sizes.iter().filter(|(name, _)| !name.starts_with('.')) {
            let Some(part) = ArchivePart::parse(name, *size) else {
                named_end = u64::MAX;
                continue;
            };

            named_end = named_end.max(part.range.end);

            if part.bytes() == *size && *size > 0 {
                longest.insert(part.range.start, part);
            }
        }

        let mut parts = Vec::new();
        let mut end = 0;

        while let Some(part) = longest.remove(&end) {
            end = part.range.end;
            parts.push(part);
        }

        let missing = || format!("its part {} is missing", part_name(end));
        let gap = (end < named_end).then(|| io::Error::new(io::ErrorKind::InvalidData, missing()));

        Self { parts, gap }
    }

    /// The length of the archive up to the first missing part.
    pub(crate) fn end(&self) -> u64 {
        self.parts.last().map_or(0, |last| last.range.end)
    }
}

impl Read for FolderReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.part.read(buffer)?;

            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }

            let Some(part) = self.parts.next() else {
                return self.gap.take().map_or(Ok(0), Err);
            };

            self.part = Box::new(File::open(self.folder.join(part.name))?);
        }
    }
}
