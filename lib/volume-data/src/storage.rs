//! Where the files of a repository are kept.

use std::io;
use std::ops::Range;

use bytes::Bytes;

/// The files of one repository, in restic's default layout: `config`, `keys/ID`, `snapshots/ID`, `index/ID` and `data/XX/ID`.
///
/// The methods may block. They run on the blocking threads of tokio.
pub trait RepositoryStorage: Send + Sync + 'static {
    /// Returns the name or path and the size of all files below a directory, at any depth. A missing directory is empty.
    ///
    /// # Errors
    /// The list may be incomplete.
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>>;

    /// Reads a file, or a part of it.
    ///
    /// # Errors
    /// Only a missing file has the kind [`io::ErrorKind::NotFound`].
    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes>;

    /// Writes a file atomically and durably, and creates its directories.
    ///
    /// # Errors
    /// The file may be missing or complete, but not partly written.
    fn put(&self, path: &str, content: Bytes) -> io::Result<()>;

    /// Removes a file if it exists.
    ///
    /// # Errors
    /// The file may still exist.
    fn remove(&self, path: &str) -> io::Result<()>;
}

pub(crate) fn exists(storage: &dyn RepositoryStorage, path: &str) -> io::Result<bool> {
    match storage.read(path, Some(0..1)) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
