//! Backups of the data in volumes, as one restic repository for each volume beside the backups of the objects.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `repository`, `password` | the files of the repositories, and the Secret that opens them |
//! | `orders`, `status` | back up or restore once, and record the result in the volume |
//! | `coverage`, `plan`, `queue`, `schedule` | decide which volumes are backed up, when and by which server, and do so |
//! | `retention`, `cleanup` | decide which backups have expired, and remove them |
//! | `verification`, `metrics` | check a repository, and report the last backups |

mod cleanup;
mod coverage;
mod metrics;
mod orders;
mod password;
mod plan;
mod queue;
mod repository;
mod retention;
mod schedule;
mod status;
mod verification;

use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use kontiki_backup::schedule::Schedule;
use runtime::panics::retrying;
use volume_data::orders::{Progress, Snapshot};

use crate::context::Context;
use crate::inventory::State;

pub use coverage::Coverage;
pub use metrics::write_metrics;
pub use orders::{Source, back_up, restore, snapshots};
pub use password::Password;
pub use repository::{Destination, Repository};
pub use verification::Checked;

/// Receives the progress of a backup or a restore.
pub type OnProgress<'a> = &'a (dyn Fn(Progress) + Send + Sync);

/// Why a backup is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The schedule makes it, and will delete it.
    Scheduled,
    /// A user has asked for it. It is never deleted.
    Manual,
}

impl Kind {
    /// The kind of a snapshot. Those that a user has added with restic are manual.
    pub fn of(snapshot: &Snapshot) -> Self {
        if snapshot.tags.iter().any(|tag| tag == Self::Scheduled.tag()) {
            Self::Scheduled
        } else {
            Self::Manual
        }
    }

    /// The tag of its snapshots.
    pub fn tag(self) -> &'static str {
        match self {
            Self::Scheduled => "scheduled",
            Self::Manual => "manual",
        }
    }
}

/// Follows the schedule, and removes expired backups, for as long as it is polled.
pub fn run(context: Context) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(
            retrying("volume-backups", || schedule::run(&context)),
            retrying("volume-retention", || cleanup::run(&context))
        );
    })
}

/// The directory or URL of the schedule.
pub fn destination(state: &State) -> Option<PathBuf> {
    Some(Schedule::of(state).ok()??.directory)
}

/// Whether all servers are sure to see the same files in a destination.
pub fn is_shared(destination: &Path) -> bool {
    kontiki_backup::files::is_url(destination)
}

/// The value of the tag `namespace`, `claim`, `node` or `copy`.
pub fn tag<'a>(snapshot: &'a Snapshot, name: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='))
}
