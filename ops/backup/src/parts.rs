//! An archive that is a folder of parts, each named by its offset. Servers write this form to buckets, and users copy it from
//! there into directories.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

/// The parts of an archive that can be read in sequence, up to the first missing one.
pub(crate) struct ArchiveParts {
    pub(crate) offsets: Vec<u64>,
    /// The error for the reader after these parts, if the next one is missing.
    pub(crate) gap: Option<io::Error>,
}

/// Reads the parts in a directory with one open file. Six hours can have 20,000 of them.
struct FolderReader {
    folder: PathBuf,
    offsets: std::vec::IntoIter<u64>,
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
        offsets: parts.offsets.into_iter(),
        gap: parts.gap,
        part: Box::new(io::empty()),
    };

    Box::new(BufReader::new(reader))
}

impl ArchiveParts {
    /// Hidden files such as .DS_Store are no parts.
    pub(crate) fn listed(sizes: &BTreeMap<String, u64>) -> Self {
        let mut parts = Self {
            offsets: Vec::new(),
            gap: None,
        };

        let mut end = 0;

        for (name, size) in sizes.iter().filter(|(name, _)| !name.starts_with('.')) {
            if *name != part_name(end) {
                let missing = format!("its part {} is missing", part_name(end));
                parts.gap = Some(io::Error::new(io::ErrorKind::InvalidData, missing));
                break;
            }

            parts.offsets.push(end);
            end += size;
        }

        parts
    }
}

impl Read for FolderReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.part.read(buffer)?;

            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }

            let Some(offset) = self.offsets.next() else {
                return self.gap.take().map_or(Ok(0), Err);
            };

            self.part = Box::new(File::open(self.folder.join(part_name(offset)))?);
        }
    }
}
