//! The errors of a worker. They are only shown to the user, so they are text.

use std::ffi::OsStr;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt as _;

pub(crate) type Result<T> = std::result::Result<T, String>;

/// Says which operation an error belongs to.
pub(crate) trait Context<T> {
    fn cannot(self, operation: &str) -> Result<T>;

    /// For an operation on a path of a volume.
    fn cannot_at(self, operation: &str, path: &[u8]) -> Result<T>;
}

impl<T, E: Display> Context<T> for std::result::Result<T, E> {
    fn cannot(self, operation: &str) -> Result<T> {
        self.map_err(|error| format!("cannot {operation}: {error}"))
    }

    fn cannot_at(self, operation: &str, path: &[u8]) -> Result<T> {
        self.map_err(|error| format!("cannot {operation} {}: {error}", quoted(path)))
    }
}

/// Pods choose the names, so they are escaped and shortened.
pub(crate) fn quoted(path: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 300;
    match path.len() {
        0 => "the top directory".to_owned(),
        1..=SHOWN_BYTES_MAX => format!("{:?}", OsStr::from_bytes(path)),
        _ => format!("{:?}...", OsStr::from_bytes(&path[..SHOWN_BYTES_MAX])),
    }
}
