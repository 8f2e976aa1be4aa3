//! Decides which backup of a volume is the best one for a moment.

use api_objects::ids::{DatasetId, SnapshotId, VolumeName};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// One backup of one volume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupCandidate {
    /// Its id in the repository.
    pub id: SnapshotId,
    /// The instant that it shows, by the clock of the node.
    pub time: Timestamp,
    /// Why it was made.
    pub kind: BackupKind,
    /// The dataset that was read.
    pub dataset_id: Option<DatasetId>,
    /// The other volumes that were backed up at this instant.
    pub partners: Vec<VolumeName>,
}

/// Why a backup of a volume is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    /// The schedule makes it, and will delete it.
    Scheduled,
    /// A user has asked for it. It is never deleted. The time is that of its backup of the objects, which earlier versions do not
    /// record.
    Manual(Option<Timestamp>),
}

/// The time that a backup covers which the user has chosen by its name. All backups of a volume are in one repository, so this
/// decides which of them count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct NamedBackup {
    /// The time of its last state.
    pub end: Timestamp,
    /// A manual backup saves its volumes after `end`, and before the next manual backup begins at this time. For a scheduled
    /// one, it is `end`.
    pub manual_until: Timestamp,
}

impl BackupCandidate {
    /// Whether a restore of the latest state, or of the named backup, finds data among the backups of a volume.
    pub fn is_any_eligible(all: &[Self], named: Option<NamedBackup>) -> bool {
        !eligible(all, None, named).is_empty()
    }
}

/// The backups that are not after `at`, and that are a part of the named backup or precede it.
pub(crate) fn eligible(
    all: &[BackupCandidate],
    at: Option<Timestamp>,
    named: Option<NamedBackup>,
) -> Vec<&BackupCandidate> {
    let early = all.iter().filter(|backup| at.is_none_or(|at| backup.time <= at));

    let Some(NamedBackup { end, manual_until }) = named else {
        return early.collect();
    };

    let is_tagged = all.iter().any(|one| one.kind == BackupKind::Manual(Some(end)));

    let untagged = all
        .iter()
        .filter(|one| !is_tagged && one.kind == BackupKind::Manual(None));

    let own = untagged
        .map(|one| one.time)
        .filter(|time| (end..manual_until).contains(time))
        .min();

    let counts = |one: &&BackupCandidate| match one.kind {
        // The time of the backup is by the clock of a node, and this one by that of the server.
        BackupKind::Manual(Some(of_objects)) => of_objects <= end,
        BackupKind::Manual(None) | BackupKind::Scheduled => one.time <= end || Some(one.time) == own,
    };

    early.filter(counts).collect()
}
