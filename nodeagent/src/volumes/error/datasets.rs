//! The errors of the data of built-in volumes.

use std::path::PathBuf;

use crate::volumes::program::ProgramError;

/// The reason why a dataset cannot be created, mounted, enlarged or removed.
#[derive(Debug, thiserror::Error)]
pub enum DatasetError {
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{dataset:?} is not a valid name for the data of a volume")]
    InvalidName { dataset: String },
    #[error("its data is no longer on this node; put the directory {path} back, or {advice}")]
    Missing { path: PathBuf, advice: String },
    #[error("{0}")]
    NoDisk(String),
    #[error("the fsType {name:?} is not supported; use ext4, xfs or directory")]
    UnknownFileSystem { name: String },
    #[error(
        "the class demands a volume file, but the node cannot mount one because {obstacle}; see `kontiki check`"
    )]
    NoVolumeFiles { obstacle: &'static str },
    #[error("the file system of the node's disk cannot allocate space in advance; use the fsType directory")]
    NoAllocation,
    #[error(
        "not enough space on the node: the volume needs {} MiB more, {} MiB are free, and {} MiB must stay free for the node; \
         free space, enlarge the disk, or request less",
        .needed.div_ceil(1 << 20), .available >> 20, .kept >> 20
    )]
    NoRoom { needed: u64, available: u64, kept: u64 },
    #[error(
        "cannot mount {volume_file}: {error}; repair it with e2fsck or xfs_repair, or restore it with `kontiki restore --volumes`"
    )]
    Mount {
        volume_file: PathBuf,
        error: ProgramError,
    },
    #[error("the volume file is still attached to {device}; end the processes that use it")]
    Attached { device: String },
    #[error(
        "cannot enlarge ext4 while it is in use, which needs the capability CAP_SYS_RESOURCE; it grows when all its pods have \
         been deleted and one starts again: {0}"
    )]
    GrowsLater(ProgramError),
    #[error("it is enlarged as soon as the pods that are terminating have released it")]
    AwaitsPods,
    #[error("the volume data {dataset} is in use on the node")]
    InUse { dataset: String },
    #[error("the volume data {dataset} is kept because pods may have written to it")]
    Served { dataset: String },
    #[error("the volume data {dataset} is complete, and its volume may name it")]
    Complete { dataset: String },
}
