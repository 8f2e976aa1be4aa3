//! One claim of an operation: the dataset that it has, the one that it gets, and where the data for that comes from.

use api_objects::datasets::Dataset;
use api_objects::ids::{ClaimUid, DatasetId, SnapshotId, VolumeName};
use api_objects::kept::{DatasetLineage, HostDataset};
use jiff::Timestamp;
use restore_plan::{DataChoice, RestoreReportRow};
use serde::{Deserialize, Serialize};
use volume_data::volume_commands::TargetDataset;

use super::is_default;

/// A request needs only the name. The admission fills in the rest for each attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimEntry {
    /// The name of the claim, in the namespace of the operation.
    pub name: String,
    /// The volume whose earlier data is restored, or which is cloned; by default that of the claim.
    #[serde(skip_serializing_if = "is_default")]
    pub source: VolumeName,
    /// The data that this volume has had until the moment of a restore. Without it, only its backups count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub then: Option<DatasetLineage>,
    /// Keeps the operation away from a claim that was created again with this name.
    #[serde(skip_serializing_if = "is_default")]
    pub uid: ClaimUid,
    /// The name of its volume.
    #[serde(skip_serializing_if = "is_default")]
    pub volume: VolumeName,
    /// The size of its volume afterwards.
    #[serde(skip_serializing_if = "is_default")]
    pub bytes: u64,
    /// The size that it has until then, if its data needs more.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub enlarged_from: Option<u64>,
    /// The file system of the new dataset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_system: Option<String>,
    /// The dataset that the volume names; `None` if the operation creates the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<DatasetPlacement>,
    /// Whether the node of that dataset counts as lost, and gets no volume command.
    #[serde(skip_serializing_if = "is_default")]
    pub is_lost: bool,
    /// The dataset that the volume names afterwards.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<DatasetPlacement>,
    /// Where the data for that dataset comes from.
    #[serde(flatten)]
    pub origin: DataOrigin,
}

/// Where the data of a claim comes from. JSON tells the variants apart by their fields, which are those of earlier versions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum DataOrigin {
    /// A backup. For an operation that makes one, this is its result.
    Backup {
        /// The snapshot in the repository of backups.
        snapshot: SnapshotId,
        /// The instant that it shows.
        time: Timestamp,
    },
    /// A dataset that no volume names. On the node of its own volume, that volume names it again. Otherwise it is copied.
    Kept {
        /// Where a node keeps the data.
        kept: DatasetPlacement,
        /// The last change of the files, as in [`restore_plan::HeldDataset`].
        changed: Option<Timestamp>,
        /// The instant that it shows.
        time: Timestamp,
    },
    /// The source of a clone.
    Clone {
        /// The dataset of that volume.
        original: DatasetPlacement,
    },
    /// The claim has the data of the moment already.
    Unchanged {
        /// The last change of its files.
        unchanged: Timestamp,
    },
    /// The data that the claim has: in a move, and until the admission has chosen.
    Own {},
}

/// A dataset of a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatasetPlacement {
    /// The name of the node.
    pub node: String,
    /// The host name label of the node, by which a PersistentVolume refers to it.
    pub host: String,
    /// The id of the [`Dataset`]; `None` for the directory of a volume of the type hostPath.
    #[serde(rename = "copy", skip_serializing_if = "Option::is_none")]
    pub dataset_id: Option<DatasetId>,
}

impl ClaimEntry {
    /// The row of a restored or recovered claim in a report.
    pub fn part(&self, namespace: &str) -> Option<RestoreReportRow> {
        let data = match self.origin.clone() {
            DataOrigin::Backup { snapshot, time } => DataChoice::Backup { snapshot, time },
            DataOrigin::Kept { kept, changed, time } => DataChoice::Kept {
                at: kept.at(),
                changed,
                time,
            },
            DataOrigin::Unchanged { unchanged } => DataChoice::Unchanged {
                at: self.from.as_ref()?.at(),
                changed: unchanged,
            },
            DataOrigin::Clone { .. } | DataOrigin::Own {} => return None,
        };

        Some(data.part(
            namespace,
            &self.name,
            self.from.as_ref().map(|from| from.node.as_str()),
        ))
    }

    pub(in crate::operations) fn place(&self, location: &DatasetPlacement) -> Dataset {
        Dataset {
            volume: self.volume.clone(),
            dataset_id: location.dataset_id.clone(),
        }
    }

    /// Whether the volume names a kept dataset again, so that nothing is copied.
    pub(in crate::operations) fn returns_to_kept(&self) -> bool {
        matches!(&self.origin, DataOrigin::Kept { kept, .. } if self.source == self.volume && self.to.as_ref() == Some(kept))
    }

    /// The dataset that the attempt fills, with its node. Only this one may be discarded.
    pub(in crate::operations) fn target(&self) -> Option<(&str, TargetDataset)> {
        let to = self.to.as_ref().filter(|_| !self.returns_to_kept())?;

        Some((
            &to.node,
            TargetDataset {
                place: self.place(to),
                bytes: self.bytes,
                file_system: self.file_system.clone(),
            },
        ))
    }

    /// The size of the volume until the switch, or the request of a claim without one.
    pub(in crate::operations) fn present_bytes(&self) -> u64 {
        self.enlarged_from.unwrap_or(self.bytes)
    }

    /// The old dataset, if its node takes volume commands.
    pub(in crate::operations) fn reachable(&self) -> Option<&DatasetPlacement> {
        self.from.as_ref().filter(|_| !self.is_lost)
    }
}

impl DataOrigin {
    /// The instant of earlier data.
    pub fn time(&self) -> Option<Timestamp> {
        match self {
            Self::Backup { time, .. } | Self::Kept { time, .. } => Some(*time),
            Self::Clone { .. } | Self::Unchanged { .. } | Self::Own {} => None,
        }
    }
}

impl Default for DataOrigin {
    fn default() -> Self {
        Self::Own {}
    }
}

impl DatasetPlacement {
    pub(in crate::operations) fn at(&self) -> HostDataset {
        HostDataset {
            host: self.host.clone(),
            dataset_id: self.dataset_id.clone(),
        }
    }
}
