//! Backups of the data in volumes, as one restic repository for each volume beside the backups of the objects.
//!
//! Each volume has a repository and a key of its own, so that a node reaches only the backups of the volumes that it has. The
//! price is that equal data in two volumes is stored twice. The format is that of restic, so that the data can be read without
//! Kontiki.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `repository`, `password`, `tags` | the files of the repositories, the Secret that opens them, and what a snapshot says about itself |
//! | `locking` | keeps backups and removals apart |
//! | `size` | the room that a restore needs |
//! | `share`, `original` | the room that a namespace gets in a destination, and the destination that a former copy must not use |
//! | `cache` | the files of a bucket that each backup reads |
//! | `volume_commands`, `progress`, `status` | back up or restore once, and record the progress and the result in the volume |
//! | `coverage`, `plan`, `queue`, `schedule` | decide which volumes are backed up, when and by which server, and do so |
//! | `retention`, `cleanup` | decide which backups have expired, and remove them |
//! | `verification`, `completeness`, `omissions`, `routine` | check a repository, check that a backup lacks nothing, and do both regularly |
//! | `metrics` | reports the last backups |

mod cache;
mod cleanup;
mod completeness;
mod coverage;
mod locking;
mod metrics;
mod omissions;
mod original;
mod password;
mod plan;
mod progress;
mod queue;
mod repository;
mod retention;
mod routine;
mod schedule;
mod share;
mod size;
mod status;
mod tags;
mod verification;
mod volume_commands;

use controller_runtime::panics::retrying;
use futures::future::BoxFuture;
use kontiki_backup::schedule::BackupRunner;

use crate::context::VolumeOpsContext;

pub use completeness::{CompletenessCheck, CompletenessReport};
pub use coverage::BackupCoverage;
pub use metrics::write_metrics;
pub use password::RepositoryPassword;
pub use repository::{VolumeBackupDestination, VolumeRepository, destination, is_shared};
pub use size::BackupSize;
pub use tags::{described, kind_tag, tag};
pub use verification::VerifiedRepository;
pub use volume_commands::{OnProgress, SnapshotLocation, back_up, restore, snapshots};

/// Follows the schedule, removes expired backups and verifies the others, for as long as it is polled.
pub fn run(context: VolumeOpsContext, of_objects: BackupRunner) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(
            retrying("volume-backups", || schedule::run(&context)),
            retrying("volume-retention", || cleanup::run(&context)),
            retrying("backup-verification", || routine::run(&context, &of_objects)),
            retrying("backup-cache", || cache::sweep(&context))
        );
    })
}
