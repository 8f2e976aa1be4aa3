//! Backups of the data in volumes, as one restic repository for each volume beside the backups of the objects.
//!
//! | Modules | Responsibility |
//! |---|---|
//! | `repository`, `password`, `tags` | the files of the repositories, the Secret that opens them, and what a snapshot says about itself |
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
mod tags;
mod verification;

use futures::future::BoxFuture;
use runtime::panics::retrying;

use crate::context::Context;

pub use coverage::Coverage;
pub use metrics::write_metrics;
pub use orders::{OnProgress, Source, back_up, restore, snapshots};
pub use password::Password;
pub use repository::{Destination, Repository, destination, is_shared};
pub use tags::{Kind, keep_named, tag};
pub use verification::Checked;

/// Follows the schedule, and removes expired backups, for as long as it is polled.
pub fn run(context: Context) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        tokio::join!(
            retrying("volume-backups", || schedule::run(&context)),
            retrying("volume-retention", || cleanup::run(&context))
        );
    })
}
