//! The errors of iSCSI and Fibre Channel disks.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use crate::volumes::program::ProgramError;

/// The reason why a disk cannot be connected, mounted or removed.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("cannot log in to {target} at {portal}: {error}")]
    LogIn {
        target: String,
        portal: String,
        error: Box<ProgramError>,
    },
    #[error("{device} may be mounted on another host; stop the pod that uses it there: {error}")]
    MountedElsewhere {
        device: String,
        error: Box<ProgramError>,
    },
    #[error("no disk was found; /dev/disk has no link {}", .links.join(" or "))]
    NotFound { links: Vec<String> },
    #[error("{name:?} is not the name of a file system")]
    InvalidFileSystem { name: String },
    #[error("cannot read {device}: {error}")]
    Read { device: PathBuf, error: io::Error },
    #[error("cannot tell whether {device} is empty: blkid gave no clear answer ({status}): {stderr}")]
    Unknown {
        device: PathBuf,
        status: ExitStatus,
        stderr: String,
    },
    #[error("a file system of the type {name} cannot be enlarged")]
    FixedSize { name: String },
    #[error("{device} has no file system, and a read-only volume is not formatted")]
    Unformatted { device: String },
    #[error("cannot run fsck: {0}")]
    CheckNotStarted(io::Error),
    #[error("the check of {device} was interrupted ({status})")]
    CheckInterrupted { device: String, status: ExitStatus },
    #[error(
        "'fsck' found errors on device {device} but could not correct them; run `fsck {device}` on the node: {output}"
    )]
    Damaged { device: String, output: String },
    #[error("{device} is still in use on the node")]
    Busy { device: PathBuf },
    /// The kernel has refused to remove the device. `path` is its switch in sysfs.
    #[error("cannot write {path}: {error}")]
    Remove { path: PathBuf, error: io::Error },
}
