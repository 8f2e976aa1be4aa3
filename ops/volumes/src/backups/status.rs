//! Writes the status of the backups into a volume.
//!
//! A backup can end after a move or a restore has replaced the data of its volume. Its result is then dropped, because the new
//! data would otherwise count as backed up.

use api_objects::volume_backups::{STATUS, VolumeBackupStatus};
use command::failure::{Failure, FailureContext as _};
use controller_runtime::{EventType, ObjectPath, PatchKind, failure};
use json_tree::json;

use crate::context::VolumeOpsContext;
use crate::inventory::{BuiltInVolume, PERSISTENT_VOLUMES};

/// A write is repeated if the volume changes meanwhile.
const ATTEMPTS_MAX: usize = 5;
/// A node or an object store may send a text of any length.
const TEXT_BYTES_MAX: usize = 600;

/// Changes the status if the volume still names the same dataset, and reports a new failure as an event. An equal status is
/// not written. A failed write is only logged: the backup does not depend on it.
pub(super) async fn write(
    context: &VolumeOpsContext,
    volume: &BuiltInVolume,
    change: &(dyn Fn(VolumeBackupStatus) -> VolumeBackupStatus + Sync),
) {
    if let Err(failure) = attempt(context, volume, change).await {
        tracing::warn!(
            volume = %volume.name,
            failure = failure.summary(),
            "cannot record the status of backups"
        );
    }
}

/// The beginning of a text, in one line.
pub(super) fn shortened(text: &str) -> String {
    let end = (0..=TEXT_BYTES_MAX.min(text.len()))
        .rfind(|end| text.is_char_boundary(*end))
        .unwrap_or(0);

    text[..end].replace(char::is_control, " ")
}

async fn attempt(
    context: &VolumeOpsContext,
    volume: &BuiltInVolume,
    change: &(dyn Fn(VolumeBackupStatus) -> VolumeBackupStatus + Sync),
) -> Result<(), Failure> {
    let mut attempts = 0;

    loop {
        let now = BuiltInVolume::read(&context.current().await?, &volume.name);

        let Some(now) = now.filter(|now| now.uid == volume.uid && now.place == volume.place) else {
            return Ok(());
        };

        let before = now.status();
        let after = change(now.status());

        if before == after {
            return Ok(());
        }

        let text = (after != VolumeBackupStatus::default()).then(|| json!(after).to_string());
        let patch = json!({"metadata": {"resourceVersion": now.revision.0.to_string(), "annotations": {STATUS: text}}});
        attempts += 1;

        match context
            .client
            .patch(
                &PERSISTENT_VOLUMES,
                ObjectPath::cluster(&now.name),
                PatchKind::Merge,
                &patch,
            )
            .await
        {
            Err(error) if failure::is_conflict(&error) && attempts < ATTEMPTS_MAX => continue,
            written => written.step("cannot update the volume")?,
        };

        if let Some(failure) = after
            .failure
            .filter(|failure| before.failure.as_ref() != Some(failure))
        {
            context.event(&now, EventType::Warning, "BackupFailed", failure);
        }

        return Ok(());
    }
}
