//! Accompanies a running backup: shows how far it has come, and notices when it is no longer needed.

use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

use api_objects::volume_backups::{BackupProgress, PROGRESS_EVERY, VolumeBackupStatus};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use volume_data::volume_commands::CommandProgress;

use super::status;
use crate::context::VolumeOpsContext;
use crate::inventory::BuiltInVolume;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Writes the progress into the volumes for as long as it is polled. A manual backup has it in its operation.
pub(super) async fn show(
    context: &VolumeOpsContext,
    group: &[BuiltInVolume],
    progress: &Mutex<CommandProgress>,
) -> Infallible {
    loop {
        tokio::time::sleep(PROGRESS_EVERY).await;
        let CommandProgress { bytes, total } = *progress.lock().expect("no holder panics");

        let running = Some(BackupProgress {
            updated: Timestamp::now(),
            bytes,
            total,
        });

        for volume in group {
            status::write(context, volume, &|before| VolumeBackupStatus {
                running,
                ..before
            })
            .await;
        }
    }
}

/// Returns when a volume or its claim has been deleted. The node cannot free its space while a backup reads it.
pub(super) async fn deletion(context: &VolumeOpsContext, group: &[BuiltInVolume]) -> Failure {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let state = context.state();

        let is_gone = |volume: &&BuiltInVolume| {
            BuiltInVolume::read(&state, &volume.name).is_none_or(|now| now.bound_claim(&state).is_none())
        };

        if let Some(volume) = group.iter().find(is_gone) {
            return Failure::new(
                FailureCode::NotFound,
                format!("{} was deleted during its backup", volume.label()),
            );
        }
    }
}
