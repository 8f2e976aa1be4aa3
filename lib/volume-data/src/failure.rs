//! The errors of a worker. Its parent gets only their text, and whether a verification has found damage.

use std::ffi::OsStr;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt as _;

pub(crate) type Result<T> = std::result::Result<T, WorkerError>;

/// The texts are complete sentences for the user, with the paths and the next step.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum WorkerError {
    #[error("the connection to the server has ended")]
    Closed,
    /// The server cannot read or write the backups, which says nothing about their content.
    #[error("cannot {operation}: {reason}")]
    Destination { operation: String, reason: String },
    /// A file of a repository is missing, or is not what was written.
    #[error("{0}")]
    Damaged(String),
    /// The volume exceeds a limit, or changes more than the scratch space holds.
    #[error("{0}")]
    Limit(String),
    /// A job, or what another node has sent, breaks the rules of the format.
    #[error("{0}")]
    Invalid(String),
    /// A call of the kernel or of a library has failed.
    #[error("cannot {operation}: {cause}")]
    Operation { operation: String, cause: String },
    #[error("the helper process crashed")]
    Crashed,
}

impl WorkerError {
    /// Whether a verification that ends with this error has shown that the repository is not whole. rustic reports what it cannot
    /// decode as the failure of an operation.
    pub fn shows_damage(&self) -> bool {
        matches!(self, Self::Damaged(_) | Self::Operation { .. })
    }
}

/// Says which operation an error belongs to.
pub(crate) trait ErrorContext<T> {
    fn cannot(self, operation: &str) -> Result<T>;

    /// For an operation on a path of a volume.
    fn cannot_at(self, operation: &str, path: &[u8]) -> Result<T>;
}

impl<T, E: Display> ErrorContext<T> for std::result::Result<T, E> {
    fn cannot(self, operation: &str) -> Result<T> {
        self.map_err(|error| WorkerError::Operation {
            operation: operation.to_owned(),
            cause: error.to_string(),
        })
    }

    fn cannot_at(self, operation: &str, path: &[u8]) -> Result<T> {
        self.or_else(|error| Err(error).cannot(&format!("{operation} {}", quoted(path))))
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
