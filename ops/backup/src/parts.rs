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

/// Opens the parts in a directory, or only the last one. Also returns the offset at which the reader begins.
pub(crate) fn open_folder(folder: &Path, is_last_only: bool) -> io::Result<(u64, Box<dyn Read>)> {
    let mut sizes = BTreeMap::new();

    for entry in fs::read_dir(folder)? {
        let entry = entry?;

        sizes.insert(
            entry.file_name().to_string_lossy().into_owned(),
            fs::metadata(entry.path())?.len(),
        );
    }

    let ArchiveParts { offsets, gap } = ArchiveParts::of(sizes, is_last_only);
    let first = offsets.first().copied().unwrap_or(0);

    let reader = FolderReader {
        folder: folder.to_owned(),
        offsets: offsets.into_iter(),
        gap,
        part: Box::new(io::empty()),
    };

    Ok((first, Box::new(BufReader::new(reader))))
}

impl ArchiveParts {
    /// Hidden files such as .DS_Store are no parts.
    pub(crate) fn of(sizes: BTreeMap<String, u64>, is_last_only: bool) -> Self {
        let mut parts = Self {
            offsets: Vec::new(),
            gap: None,
        };

        let mut end = 0;

        for (name, size) in sizes.into_iter().filter(|(name, _)| !name.starts_with('.')) {
            if name != part_name(end) {
                let missing = format!("its part {} is missing", part_name(end));
                parts.gap = Some(io::Error::new(io::ErrorKind::InvalidData, missing));
                break;
            }

            parts.offsets.push(end);
            end += size;
        }

        if is_last_only {
            parts.offsets.drain(..parts.offsets.len().saturating_sub(1));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::{self, ArchiveSink};

    #[test]
    fn an_archive_from_a_bucket_is_read_and_removed_in_a_directory() {
        let folder = std::env::temp_dir().join(format!("kontiki-parts-{}.archive", uuid::Uuid::new_v4()));
        fs::create_dir(&folder).unwrap();

        for (name, text) in [
            (part_name(0), "one"),
            (part_name(3), "two"),
            (part_name(6), "three"),
            (".DS_Store".into(), "x"),
        ] {
            fs::write(folder.join(name), text).unwrap();
        }

        let read = |is_last_only| {
            files::open_archive(&folder, is_last_only)
                .and_then(|(at, file)| Ok((at, io::read_to_string(file)?)))
        };

        assert_eq!(read(false).unwrap(), (0, "onetwothree".to_owned()));
        assert_eq!(read(true).unwrap(), (6, "three".to_owned()));

        assert!(
            ArchiveSink::resume(&folder, 11).is_err(),
            "a server begins a new backup instead"
        );

        fs::remove_file(folder.join(part_name(3))).unwrap();
        assert_eq!(read(false).unwrap_err().kind(), io::ErrorKind::InvalidData);
        files::remove(&folder).unwrap();
        assert!(!folder.exists());
    }
}
