//! The errors of the volume sources that the agent handles without a CSI driver or a disk, and of parts that several share.

use std::path::PathBuf;

use ::controller_runtime::failure;
use json_tree::Value;

use crate::volumes::program::ProgramError;

/// The reason why the Secret that a volume refers to is not available.
#[derive(Debug, thiserror::Error)]
pub enum SecretRefError {
    #[error("{}", failure::message(.0))]
    Read(Box<kube::Error>),
    #[error("the Secret {namespace}/{name} does not exist")]
    NotFound { namespace: String, name: String },
}

/// The reason why the files of a volume cannot be generated.
#[derive(Debug, thiserror::Error)]
pub enum VolumeContentError {
    /// The request for a ConfigMap or a Secret has failed.
    #[error("{0}")]
    Read(Box<kube::Error>),
    #[error("{kind} {name:?} not found")]
    ObjectNotFound { kind: &'static str, name: String },
    #[error("references non-existent {kind} key: {key}")]
    KeyNotFound { kind: &'static str, key: String },
    #[error("failed to fetch token: {0}")]
    Token(Box<kube::Error>),
    #[error(transparent)]
    TrustBundle(#[from] crate::objects::trust_bundles::TrustBundleError),
    #[error(transparent)]
    Certificate(#[from] Box<crate::objects::certificates::CertificateError>),
    /// A field or a resource of the downward API is unknown. The text is upstream's.
    #[error("{0}")]
    DownwardApi(String),
    #[error("a source of the projected volume has a type that this node does not support")]
    UnsupportedProjection,
    #[error("the files of the volume exceed {} MiB; select fewer keys", .bytes_max >> 20)]
    VolumeTooLarge { bytes_max: usize },
    #[error(
        "the files of the pod's volumes exceed {} MiB; select fewer keys",
        .bytes_max >> 20
    )]
    PodTooLarge { bytes_max: usize },
}

/// The reason why the node cannot provide the medium of an emptyDir.
#[derive(Debug, thiserror::Error)]
pub enum MediumError {
    #[error("unknown storage medium {medium:?}")]
    Unknown { medium: String },
    #[error("the medium {medium} must match exactly one size of huge pages that the pod requests")]
    PageSize { medium: String },
}

/// The reason why a path of the node cannot be a volume.
#[derive(Debug, thiserror::Error)]
pub enum HostPathError {
    #[error("hostPath type check failed: {path} is not {expected}")]
    WrongType { path: String, expected: &'static str },
    #[error("{name} is an invalid volume type")]
    UnknownType { name: String },
}

/// The reason why a container cannot mount a part of a volume.
#[derive(Debug, thiserror::Error)]
pub enum SubPathError {
    /// `subPathExpr` cannot be expanded. The text is upstream's.
    #[error("{0}")]
    Expand(String),
    #[error("error SubPath `{path}` must not be an absolute path")]
    Absolute { path: String },
    #[error("unable to provision SubPath `{path}`: must not contain '..'")]
    Backstep { path: String },
    #[error("a symbolic link in the path {path:?} leads out of the volume")]
    LeavesVolume { path: PathBuf },
    #[error("the path {path:?} does not exist in the volume, which is read-only")]
    ReadOnly { path: PathBuf },
}

/// The reason why a pod cannot use the volume of a claim on this node.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("PersistentVolumeClaim {claim:?} is not bound")]
    NotBound { claim: String },
    #[error("PersistentVolumeClaim {claim:?} was not created for this pod")]
    NotOwned { claim: String },
    #[error("PersistentVolumeClaim {claim:?} is being deleted")]
    Deleted { claim: String },
    #[error("volume {volume} has volumeMode {mode}, but is specified in {field}")]
    WrongMode {
        volume: String,
        mode: String,
        field: &'static str,
    },
    #[error("no matching NodeSelectorTerms: the data of the volume is on another node")]
    WrongNode,
    #[error(
        "the volume is being moved or restored by the operation {operation}; the pod starts when that has ended"
    )]
    Locked { operation: String },
    #[error("the data of the volume has just been moved or restored")]
    Replaced,
    #[error("persistent volumes of type {kind} are not supported by this node")]
    UnsupportedType { kind: String },
}

/// The reason why a volume has not grown.
#[derive(Debug, thiserror::Error)]
pub enum ExpansionError {
    #[error("cannot expand the volume: {message}")]
    Failed {
        kind: VolumeFailureKind,
        message: String,
    },
    #[error("cannot report the new size: {}", failure::message(.0))]
    Report(Box<kube::Error>),
}

/// What a failure means for the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeFailureKind {
    /// The operation may still be running.
    Uncertain,
    Final,
    /// The volume cannot have this size.
    Infeasible,
    /// The driver does not enlarge a volume that is in use.
    InUse,
}

/// The reason why a driver cannot mount or unmount a volume.
#[derive(Debug, thiserror::Error)]
pub enum FlexError {
    #[error("{name:?} is not the name of a driver")]
    InvalidDriver { name: String },
    #[error("{driver} attaches volumes, which is not supported; use a CSI driver")]
    Attaches { driver: PathBuf },
    #[error("the Secret of secretRef must have the type {driver}")]
    SecretType { driver: Value },
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{driver} {operation} failed: {message}")]
    Call {
        driver: PathBuf,
        operation: String,
        message: String,
    },
}

/// The reason why a directory of a file server cannot be mounted. `remote` is `SERVER:PATH`.
#[derive(Debug, thiserror::Error)]
pub enum NfsError {
    #[error("{server:?} is not the name of a server")]
    InvalidServer { server: String },
    #[error(
        "cannot mount {remote}: cannot run /sbin/mount.nfs: {error}; install nfs-common or nfs-utils on the node"
    )]
    Spawn { remote: String, error: std::io::Error },
    #[error("cannot mount {remote}: {stderr}")]
    Mount { remote: String, stderr: String },
    #[error("cannot mount {remote}: the server does not answer")]
    Timeout { remote: String },
}
