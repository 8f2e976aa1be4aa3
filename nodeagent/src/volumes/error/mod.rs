//! The errors of all volume types. They are below the types, which all return a [`VolumeError`].

mod csi;
mod datasets;
mod disk;
mod sources;

use std::path::{Path, PathBuf};

use ::controller_runtime::failure;

pub use self::csi::CsiError;
pub use self::datasets::DatasetError;
pub use self::disk::DiskError;
pub use self::sources::{
    ClaimError, ExpansionError, FlexError, HostPathError, MediumError, NfsError, SecretRefError,
    SubPathError, VolumeContentError, VolumeFailureKind,
};
use crate::objects::ObjectReadError;
use crate::state::StateError;

/// The reason why a volume could not be set up or released.
///
/// The text becomes an event, so it includes the cause. It is upstream's where upstream has one.
#[derive(Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("volumes of type {} are not supported by this node", .kind)]
    UnsupportedType { kind: String },
    #[error("cannot {operation} {path}: {error}")]
    Io {
        operation: &'static str,
        path: PathBuf,
        error: std::io::Error,
    },
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Read(#[from] ObjectReadError),
    #[error(transparent)]
    SecretRef(#[from] SecretRefError),
    #[error(transparent)]
    Content(#[from] VolumeContentError),
    #[error(transparent)]
    Medium(#[from] MediumError),
    #[error(transparent)]
    HostPath(#[from] HostPathError),
    #[error(transparent)]
    SubPath(#[from] SubPathError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    /// The agent cannot tell whether another pod uses the volume.
    #[error("cannot list the pods of the node: {}", failure::message(.0))]
    ListPods(Box<kube::Error>),
    #[error(transparent)]
    Dataset(#[from] DatasetError),
    #[error(transparent)]
    Csi(#[from] CsiError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Expansion(#[from] ExpansionError),
    #[error(transparent)]
    Flex(#[from] FlexError),
    #[error(transparent)]
    Nfs(#[from] NfsError),
}

impl VolumeError {
    /// Returns a function that adds operation and path to an I/O error.
    pub(super) fn io<E: Into<std::io::Error>>(
        operation: &'static str,
        path: &Path,
    ) -> impl FnOnce(E) -> Self {
        let path = path.to_owned();

        move |error| VolumeError::Io {
            operation,
            path,
            error: error.into(),
        }
    }
}
