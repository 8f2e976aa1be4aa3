//! Replaces files so that a crash or a power cut leaves the old or the new content, and never a part of one.
//!
//! The content goes into a temporary file, which is synced and then renamed. The new name is durable only when the directory
//! is synced too, see fsync(2). Several threads or processes may write the same file at once: the last rename wins.
//!
//! All functions block.

mod temporary;

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use temporary::TemporaryFile;
pub use temporary::{is_temporary, remove_if_abandoned};

/// The mode of a file that only its owner can read.
pub const PRIVATE: u32 = 0o600;
/// The mode of a file that all users can read.
pub const PUBLIC: u32 = 0o644;

/// Creates or replaces a file in an existing directory. The umask applies to `mode`.
///
/// # Errors
/// The file cannot be written, and keeps its old content. If only the sync of the directory fails, it has the new content,
/// which a power cut may undo.
pub fn write(path: &Path, mode: u32, content: impl AsRef<[u8]>) -> io::Result<()> {
    write_with(path, mode, |file| file.write_all(content.as_ref()))
}

/// As [`write`], with content that `fill` writes. It may also set the owner or the exact mode of the file.
///
/// # Errors
/// As for [`write`], or the error of `fill`.
pub fn write_with<T, E: From<io::Error>>(
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> Result<T, E>,
) -> Result<T, E> {
    let directory = directory_of(path);
    let mut temporary = TemporaryFile::create(directory, mode)?;

    let result = fill(temporary.file())?;
    temporary.file().sync_all()?;
    temporary.rename(path)?;

    match sync_directory(directory) {
        // A user may create files in a directory without the permission to open it.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            rustix::fs::syncfs(temporary.file()).map_err(io::Error::from)?;
        }
        synced => synced?,
    }

    Ok(result)
}

/// As [`write_with`], through a temporary name that the caller has chosen and that no other writer uses. The caller also removes
/// what a crash leaves.
///
/// This is for a directory that several hosts share, which may not see each other's locks, and for a program: the file is closed
/// before it gets its name, because the kernel does not execute a file that is open for writing.
///
/// # Errors
/// As for [`write_with`], or `temporary` exists.
pub fn write_through(
    temporary: &Path,
    path: &Path,
    mode: u32,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(temporary)?;

    let written = fill(&mut file).and_then(|()| file.sync_all());
    drop(file);

    let result = written.and_then(|()| rename(temporary, path));
    if result.is_err() {
        // The first error is the one to report.
        let _ = fs::remove_file(temporary);
    }

    result
}

/// Gives a file or a directory its final name, and makes that name durable. The caller has synced the content.
///
/// # Errors
/// The rename or the sync fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_directory(directory_of(to))
}

/// Makes the names in a directory durable.
///
/// # Errors
/// The directory cannot be opened, or the disk reports an error.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    match File::open(directory)?.sync_all() {
        // Some network file systems have no such operation, and return EINVAL.
        Err(error) if error.kind() == ErrorKind::InvalidInput => Ok(()),
        synced => synced,
    }
}

/// Returns the directory that contains `path`. That of a bare file name is the working directory.
pub fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests;
