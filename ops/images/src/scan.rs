//! Lists the entries of a tar archive. A stream is copied to a temporary file meanwhile, because the manifest is usually its last
//! entry, and because a blob may have to be sent again.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write as _};
use std::path::PathBuf;
use std::sync::Arc;

use tar::EntryType;

use crate::compression::{BoxedReader, Compression};
use crate::error::{ArchiveError, shown};
use crate::files::{ArchiveEntry, ArchiveFiles, within};

/// Size of an archive, and of one of its layers, without compression. It ends the work on data that expands without end.
pub(crate) const BYTES_MAX: u64 = 256 << 30;
/// Number of entries. An image has at most four for each layer.
const ENTRIES_MAX: usize = 50_000;
/// Length of a name that is kept. No format has names of more than 100 bytes.
const NAME_BYTES_MAX: usize = 255;
/// Size of an extended header, which the library reads into memory. Go has the same limit.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// Room that the temporary copy leaves to other programs.
const RESERVE_BYTES: u64 = 64 << 20;
const PIECE_BYTES: usize = 256 << 10;

/// Gives the headers to the library, and skips the content between them.
struct TarScanner<'a> {
    /// The archive, or the copy of `stream`.
    file: File,
    stream: Option<(BoxedReader, PathBuf)>,
    position: u64,
    /// Number of bytes that the library may read before it next skips.
    allowance: u64,
    /// The cause of an error that has passed through the library.
    fault: Option<ArchiveError>,
    progress: &'a mut dyn FnMut(u64),
}

/// Lists a file in its place, unless it is compressed or cannot be read twice. `progress` gets the number of copied bytes.
pub(crate) fn file(mut file: File, progress: &mut dyn FnMut(u64)) -> Result<ArchiveFiles, ArchiveError> {
    if file.metadata().map_err(ArchiveError::Read)?.is_file() {
        let (compression, _) = Compression::detect(Box::new(file.try_clone().map_err(ArchiveError::Read)?))?;
        file.rewind().map_err(ArchiveError::Read)?;

        if compression == Compression::None {
            return TarScanner {
                file,
                stream: None,
                position: 0,
                allowance: 0,
                fault: None,
                progress,
            }
            .list();
        }
    }

    stream(Box::new(file), progress)
}

pub(crate) fn stream(
    stream: BoxedReader,
    progress: &mut dyn FnMut(u64),
) -> Result<ArchiveFiles, ArchiveError> {
    let (compression, stream) = Compression::detect(stream)?;
    let (file, folder) = temporary_file()?;
    let stream = Some((compression.decompress(stream)?, folder));

    TarScanner {
        file,
        stream,
        position: 0,
        allowance: 0,
        fault: None,
        progress,
    }
    .list()
}

/// A file without a name, so that nothing remains after a signal. /tmp comes last, because it is often in memory.
fn temporary_file() -> Result<(File, PathBuf), ArchiveError> {
    let create = |folder: PathBuf| match tempfile::tempfile_in(&folder) {
        Ok(file) => Ok((file, folder)),
        Err(error) => Err(ArchiveError::Spool(format!("{}: {error}", folder.display()))),
    };

    match std::env::var_os("TMPDIR").filter(|folder| !folder.is_empty()) {
        Some(folder) => create(folder.into()),
        None => create("/var/tmp".into()).or_else(|_| create("/tmp".into())),
    }
}

impl TarScanner<'_> {
    fn list(mut self) -> Result<ArchiveFiles, ArchiveError> {
        let mut entries = BTreeMap::new();
        let mut last = None;
        let listed = read_entries(&mut self, &mut entries, &mut last);

        match (listed, self.fault.take(), last) {
            (Ok(listed), ..) => listed?,
            (Err(_), None, None) if self.position == 0 => {
                return Err(ArchiveError::refused(
                    "it is empty",
                    "check the command that has written it",
                ));
            }
            (Err(_), None, None) => {
                let fix = "name an archive of `docker save` or `podman save`, or an OCI layout";
                return Err(ArchiveError::refused("it is not a tar archive", fix));
            }
            (Err(error), None, Some(last)) => {
                return Err(ArchiveError::Damaged(format!(
                    "the header after {last} is invalid: {}",
                    shown(&error.to_string())
                )));
            }
            (Err(_), Some(ArchiveError::Damaged(why)), Some(last)) => {
                return Err(ArchiveError::Damaged(format!("{why}, in or after {last}")));
            }
            (Err(_), Some(fault), _) => return Err(fault),
        }

        if let Some((stream, _)) = &mut self.stream {
            // The checksum of the compression follows the padding of the archive, and a writer fails if its pipe closes early.
            let rest = io::copy(&mut stream.take(16 * HEADER_BYTES_MAX), &mut io::sink());
            rest.map_err(|error| ArchiveError::Damaged(error.to_string()))?;
        }

        if cfg!(debug_assertions) {
            check_entries(&entries);
        }

        Ok(ArchiveFiles::Tar(Arc::new(self.file), entries))
    }

    fn consume(&mut self, buffer: &mut [u8]) -> Result<usize, ArchiveError> {
        let count = match &mut self.stream {
            None => self.file.read(buffer).map_err(ArchiveError::Read)?,
            Some((stream, folder)) => {
                // Only the errors of the decompression have no number.
                let count = stream.read(buffer).map_err(|error| match error.raw_os_error() {
                    Some(_) => ArchiveError::Read(error),
                    None => ArchiveError::Damaged(error.to_string()),
                })?;

                let written = self.file.write_all(&buffer[..count]);
                written.map_err(|error| ArchiveError::Spool(format!("{}: {error}", folder.display())))?;
                (self.progress)(self.position);
                count
            }
        };

        self.position += count as u64;
        Ok(count)
    }

    fn skip(&mut self, count: u64) -> Result<(), ArchiveError> {
        let end = self.position.saturating_add(count);

        let Some((_, folder)) = &self.stream else {
            let size = self.file.metadata().map_err(ArchiveError::Read)?.len();

            if end > size {
                return Err(cut_off(size));
            }

            self.position = self.file.seek(SeekFrom::Start(end)).map_err(ArchiveError::Read)?;
            return Ok(());
        };

        if end > BYTES_MAX {
            return Err(ArchiveError::limit(format!(
                "it has more than {} GiB without its compression",
                BYTES_MAX >> 30
            )));
        }

        // Some file systems report no size.
        if let Ok(disk) = rustix::fs::fstatvfs(&self.file)
            && disk.f_blocks > 0
            && let free = disk.f_bavail.saturating_mul(disk.f_frsize)
            && count > HEADER_BYTES_MAX
            && count + RESERVE_BYTES > free
        {
            let [free, needed] = [free, count + RESERVE_BYTES].map(|bytes| bytes >> 20);

            return Err(ArchiveError::Spool(format!(
                "{} has {free} MiB free, and the next entry needs {needed} MiB",
                folder.display()
            )));
        }

        let mut buffer = vec![0; PIECE_BYTES.min(usize::try_from(count).unwrap_or(PIECE_BYTES))];

        while self.position < end {
            let wanted = buffer
                .len()
                .min(usize::try_from(end - self.position).unwrap_or(usize::MAX));

            if self.consume(&mut buffer[..wanted])? == 0 {
                return Err(cut_off(self.position));
            }
        }

        debug_assert_eq!(self.position, end, "the temporary file ends at the next header");
        Ok(())
    }

    fn failed(&mut self, fault: ArchiveError) -> io::Error {
        self.fault = Some(fault);
        io::ErrorKind::Other.into()
    }
}

impl Read for TarScanner<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowance == 0 {
            let why = format!("a header has more than {} MiB", HEADER_BYTES_MAX >> 20);
            return Err(self.failed(ArchiveError::Damaged(why)));
        }

        let wanted = buffer
            .len()
            .min(usize::try_from(self.allowance).unwrap_or(usize::MAX));

        match self.consume(&mut buffer[..wanted]) {
            // What is shorter than one header is no archive.
            Ok(0) if wanted > 0 && self.position < 512 => Err(io::ErrorKind::UnexpectedEof.into()),
            // A complete archive ends with an empty header, after which the library reads no more.
            Ok(0) if wanted > 0 => Err(self.failed(cut_off(self.position))),
            Ok(count) => {
                self.allowance -= count as u64;
                Ok(count)
            }
            Err(fault) => Err(self.failed(fault)),
        }
    }
}

impl Seek for TarScanner<'_> {
    /// The library moves forward to each header.
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let SeekFrom::Current(count @ 0..) = to else {
            return Err(io::ErrorKind::Unsupported.into());
        };

        self.allowance = HEADER_BYTES_MAX;

        self.skip(count.unsigned_abs())
            .map(|()| self.position)
            .map_err(|fault| self.failed(fault))
    }
}

/// The outer error is the library's. `last` gets the name of each entry.
fn read_entries(
    scanner: &mut TarScanner<'_>,
    entries: &mut BTreeMap<String, ArchiveEntry>,
    last: &mut Option<String>,
) -> io::Result<Result<(), ArchiveError>> {
    for (count, entry) in tar::Archive::new(scanner).entries_with_seek()?.enumerate() {
        let entry = entry?;
        let given = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        let last = last.insert(shown(&given));

        if count == ENTRIES_MAX {
            return Ok(Err(ArchiveError::limit(format!(
                "it has more than {ENTRIES_MAX} entries"
            ))));
        }

        let kind = entry.header().entry_type();

        if matches!(kind, EntryType::Directory | EntryType::XGlobalHeader) {
            continue;
        }

        let Some(name) = within("", &given) else {
            return Ok(Err(ArchiveError::Damaged(format!(
                "the entry {last} has a path outside the archive"
            ))));
        };

        let target = |folder| {
            let target = within(folder, &String::from_utf8_lossy(&entry.link_name_bytes()?));
            target.filter(|target| target.len() <= NAME_BYTES_MAX)
        };

        let found = match kind {
            EntryType::Regular => ArchiveEntry::File {
                offset: entry.raw_file_position(),
                size: entry.size(),
            },
            EntryType::Symlink => {
                ArchiveEntry::Link(target(name.rsplit_once('/').map_or("", |(folder, _)| folder)))
            }
            EntryType::Link => ArchiveEntry::Link(target("")),
            _ => ArchiveEntry::Other,
        };

        // Some builders write a layer twice. Its digest decides whether the last copy is right, but the lists have no digest.
        let is_list = name == "index.json" || name == "manifest.json";

        if name.len() <= NAME_BYTES_MAX && entries.insert(name, found).is_some() && is_list {
            return Ok(Err(ArchiveError::Damaged(format!("it has two entries {last}"))));
        }
    }

    Ok(Ok(()))
}

/// Asserts what bounds the memory, and what keeps each lookup inside the archive.
fn check_entries(entries: &BTreeMap<String, ArchiveEntry>) {
    assert!(entries.len() <= ENTRIES_MAX, "the number of entries is bounded");

    let check_name = |name: &str| {
        assert!(name.len() <= NAME_BYTES_MAX, "the name {name:?} is too long");
        assert_eq!(
            within("", name).as_deref(),
            Some(name),
            "a name is normalized and inside the archive"
        );
    };

    for (name, entry) in entries {
        check_name(name);

        if let ArchiveEntry::Link(Some(target)) = entry {
            check_name(target);
        }
    }
}

fn cut_off(size: u64) -> ArchiveError {
    ArchiveError::Damaged(format!("it is cut off after {size} bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "a name is normalized and inside the archive")]
    fn the_check_finds_a_link_that_leaves_the_archive() {
        let link = ArchiveEntry::Link(Some("../outside".to_owned()));

        check_entries(&BTreeMap::from([("layer.tar".to_owned(), link)]));
    }
}
