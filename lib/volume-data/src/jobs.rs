//! What a worker is asked to do. A job has the paths of one host, and never leaves that host.

use std::path::PathBuf;
use std::time::Duration;

use api_objects::ids::SnapshotId;
use serde::{Deserialize, Serialize};

use crate::volume_commands::{QuiesceMode, RepositoryKey};

/// The longest pause of an application, after which the job fails. With the default settings, a liveness probe restarts a container
/// that does not reply for a little longer.
pub const PAUSE_MAX: Duration = Duration::from_secs(20);
/// How long unused packs stay in a repository. A restore that began before they were replaced has this long to read them.
pub const PRUNE_GRACE: Duration = Duration::from_hours(6);

/// The work of one worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WorkerJob {
    /// Backs up volumes at one instant.
    Backup {
        /// The volumes, in the order of their repositories.
        volumes: Vec<BackupVolume>,
        /// Room for the files that change during the backup.
        scratch: ScratchSpace,
        /// The host name in the snapshots.
        host: String,
    },
    /// Fills a directory from a backup.
    Restore {
        /// The empty directory that receives the files.
        files: PathBuf,
        /// The key of this volume's repository, which opens no other one.
        key: RepositoryKey,
        /// The id of the snapshot.
        snapshot: SnapshotId,
    },
    /// Writes the files of a volume for [`WorkerJob::Receive`].
    Send {
        /// The volume whose files are sent.
        source: SourceVolume,
        /// Room for the files that change during the job.
        scratch: ScratchSpace,
        /// How the files are kept from changing.
        stillness: QuiesceMode,
    },
    /// Fills a directory from the data of [`WorkerJob::Send`].
    Receive {
        /// The empty directory that receives the files.
        files: PathBuf,
    },
    /// Works on repository 0 without any volume.
    Maintain {
        /// The key of repository 0, which opens no other one.
        key: RepositoryKey,
        /// The work to do on the repository.
        task: RepositoryTask,
    },
}

/// A volume of a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupVolume {
    /// The volume whose files are backed up.
    pub source: SourceVolume,
    /// The key of this volume's repository, which opens no other one.
    pub key: RepositoryKey,
    /// The tags of the snapshot.
    pub tags: Vec<String>,
}

/// A volume to read.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SourceVolume {
    /// The directory that pods see.
    pub files: PathBuf,
    /// A directory on the same file system and outside of `files`, for unnamed clones of files. It must be `None` if a hook may
    /// freeze the file system, because creating a clone would then block.
    pub reflinks: Option<PathBuf>,
}

/// Room on the host for unnamed files, which disappear with the worker.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ScratchSpace {
    /// The directory in which the unnamed files are created. It must exist.
    pub directory: PathBuf,
    /// The limit for copies of changed files.
    pub bytes_max: u64,
}

/// Work on a repository.
#[derive(Clone, Serialize, Deserialize)]
pub enum RepositoryTask {
    /// Creates the repository, or repairs it so that the next backup uploads what the destination has lost. Several servers may
    /// do this at once.
    Prepare {
        /// Opens the repository with restic.
        password: String,
        /// The paths of the files that a verification has found damaged.
        suspects: Vec<String>,
    },
    /// Lists the snapshots, the oldest first. A repository that does not exist has none.
    Snapshots,
    /// Removes snapshots, marks the packs that are no longer used, and deletes those that were marked long enough ago.
    Prune {
        /// The ids of the snapshots to remove.
        forget: Vec<SnapshotId>,
        /// How long a pack stays marked; see [`PRUNE_GRACE`].
        grace: Duration,
    },
    /// Checks that no snapshot lacks any of its data, reads a share of that data, and lists the snapshots.
    Verify(DataSubset),
}

/// One of several parts of about equal size, into which the ids of packs or blobs divide the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSubset {
    /// Counts from 0.
    pub number: u32,
    /// The number of parts.
    pub of: u32,
}

impl DataSubset {
    /// All data.
    pub const ALL: Self = Self { number: 0, of: 1 };
}

impl std::fmt::Debug for RepositoryTask {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Prepare { .. } => "Prepare",
            Self::Snapshots => "Snapshots",
            Self::Prune { .. } => "Prune",
            Self::Verify(_) => "Verify",
        })
    }
}
