//! The reasons why a volume command fails.

use std::io;
use std::time::Duration;

use api_objects::ids::VolumeName;

use crate::objects::ObjectReadError;
use crate::runtime::RuntimeError;
use crate::volumes::VolumeError;

/// The text goes to the user, so it includes the cause.
#[derive(Debug, thiserror::Error)]
pub(super) enum VolumeCommandError {
    #[error("the node has received no order that it knows; upgrade it to the version of the servers")]
    Unknown,
    #[error("{directory:?} is not a valid name for the data of a volume")]
    InvalidPlace { directory: String },
    #[error("the order must name each of its volumes once")]
    InvalidVolumes,
    #[error("the node already has {limit} {what}; try again later")]
    Busy { limit: usize, what: &'static str },
    #[error("the connection to the server has ended")]
    Lost,
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Read(#[from] ObjectReadError),
    #[error("cannot check whether the volume {volume} needs the data: {}", ::controller_runtime::failure::message(.error))]
    Unchecked {
        volume: VolumeName,
        error: Box<kube::Error>,
    },
    #[error("{directory} is the present data of its volume, so it stays as it is")]
    Named { directory: String },
    #[error("{directory} is no longer the data of its volume")]
    NotNamed { directory: String },
    #[error("the node no longer keeps {directory} as it was; repeat the command to restore a backup")]
    NotKept { directory: String },
    #[error("the claim of the volume {volume} has been deleted")]
    Deleted { volume: VolumeName },
    #[error("the pod with the uid {uid} still has {directory}")]
    InUse { directory: String, uid: String },
    #[error("the data of the volume {volume} is no longer on its node; restore it from a backup")]
    Missing { volume: VolumeName },
    #[error("cannot find the pods of the volume: {0}")]
    Pods(io::Error),
    #[error("cannot list the containers of the node: {0}")]
    Containers(RuntimeError),
    #[error("cannot start the process that copies the files: {0}")]
    Spawn(io::Error),
    /// The worker has failed, with its own text.
    #[error("{0}")]
    Worker(String),
    #[error("the process that copies the files has not answered for {} s; check the disk of the node", .0.as_secs())]
    WorkerSilent(Duration),
    #[error("{0}; the annotation on-error of the hook is Fail")]
    Hook(String),
    #[error("the pod {pod} has got a hook while its volumes were being read; try again")]
    LateHook { pod: String },
    #[error(
        "cannot pause the pod {pod}: it has no cgroup with a freezer; the kernel needs CONFIG_CGROUP_FREEZER"
    )]
    NoFreezer { pod: String },
    #[error("cannot pause the pod {pod}: {error}")]
    Freeze { pod: String, error: io::Error },
    #[error("the pod {pod} has not paused within {} s; one of its processes waits for a disk or a file server", .limit.as_secs())]
    NotFrozen { pod: String, limit: Duration },
    #[error("cannot start /bin/sh, which ends the pause if the node agent crashes: {0}")]
    Watchdog(io::Error),
    #[error("the pause of the pods has ended before their latest changes were copied; it lasts at most {} s", .0.as_secs())]
    PauseEnded(Duration),
    #[error("a task of the node agent has failed: {0}")]
    Task(#[from] tokio::task::JoinError),
}
