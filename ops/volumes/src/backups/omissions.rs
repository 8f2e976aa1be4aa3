//! Finds the claims of a backup that a restore would leave without data. It asks the rule by which a restore chooses a backup.

use api_objects::volume_backups::{interval_of, is_ephemeral};
use json_tree::Value;
use kontiki_backup::folder::Backup;
use restore_plan::{BackupCandidate, NamedBackup};
use volume_data::volume_commands::ResticSnapshot;

use super::tags::described;
use crate::inventory::BuiltInVolume;

/// Why a backup has a claim among its objects, but none of its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OmissionCause {
    /// `kontiki backup create` was to save it, and has failed.
    Failed,
    /// Its interval is `never`.
    Excluded,
    /// The schedule has not saved it yet, or the backup is one of the objects alone.
    NotSaved,
}

/// Whether a restore finds data for a volume. `named` is set for a manual backup, for which later snapshots do not count.
pub(super) fn has_data(snapshots: &[ResticSnapshot], named: Option<NamedBackup>) -> bool {
    let candidates: Vec<_> = snapshots.iter().map(described).collect();
    BackupCandidate::is_any_eligible(&candidates, named)
}

/// `None` if the claim has no data to lose: no pod has used it, or it ends with its pod.
pub(super) fn cause(
    backup: &Backup,
    volume: &BuiltInVolume,
    claim: &Value,
    setting: &str,
) -> Option<OmissionCause> {
    let is_included = interval_of(claim, setting).is_some();
    let saves_volumes = !backup.requested_volumes.is_empty() || !backup.volumes.is_empty();

    if backup.requested_volumes.contains(&volume.name) {
        return Some(OmissionCause::Failed);
    }

    match is_included {
        _ if !volume.is_used() => None,
        true if saves_volumes => Some(OmissionCause::Failed),
        true => Some(OmissionCause::NotSaved),
        false if is_ephemeral(claim) => None,
        false => Some(OmissionCause::Excluded),
    }
}

#[cfg(test)]
mod tests {
    use api_objects::datasets::Dataset;
    use api_objects::directories::USED;
    use api_objects::ids::{ClaimUid, SnapshotId, VolumeName};
    use jiff::Timestamp;
    use json_tree::json;
    use raft_store::Revision;

    use super::*;

    /// A claim was deleted during `backup create`. The restore of that backup failed, and its verification passed.
    #[test]
    fn a_manual_backup_has_failed_if_it_lacks_a_volume_that_it_was_to_save() {
        let volume = BuiltInVolume {
            name: VolumeName::new("pvc-a"),
            uid: String::new(),
            place: Dataset::parse("pvc-a").unwrap(),
            hostname: String::new(),
            namespace: "shop".to_owned(),
            claim: "data".to_owned(),
            claim_uid: ClaimUid::default(),
            revision: Revision(1),
            object: json!({"metadata": {"annotations": {USED: "yes"}}}),
        };

        for (requested, setting, expected) in [
            (Some("pvc-a"), "never", OmissionCause::Failed),
            (Some("pvc-b"), "1h", OmissionCause::Failed),
            (Some("pvc-b"), "never", OmissionCause::Excluded),
            (None, "1h", OmissionCause::NotSaved),
        ] {
            let mut backup = Backup::default();
            backup.requested_volumes.extend(requested.map(VolumeName::new));

            assert_eq!(cause(&backup, &volume, &json!({}), setting), Some(expected));
        }
    }

    #[test]
    fn a_later_snapshot_is_no_data_for_a_manual_backup() {
        let time = |second| Timestamp::constant(second, 0);

        let named = NamedBackup {
            end: time(10),
            manual_until: Timestamp::MAX,
        };

        let scheduled = |second| ResticSnapshot {
            id: SnapshotId::default(),
            time: time(second),
            bytes: 0,
            tags: vec!["scheduled".to_owned()],
        };

        assert!(has_data(&[scheduled(5)], Some(named)));
        assert!(!has_data(&[scheduled(15)], Some(named)));
        assert!(has_data(&[scheduled(15)], None));
    }
}
