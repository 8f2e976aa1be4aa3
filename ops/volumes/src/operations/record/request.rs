//! What is asked of an operation. Each kind has only its own fields, so a move with a moment or a clone with a lost node does not
//! compile.
//!
//! In JSON these fields stand beside those of the record, as in the stored records of every release.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_objects::ids::SnapshotId;
use command::failure::Failure;
use jiff::Timestamp;
use restore_plan::RestorePoint;
use serde::{Deserialize, Serialize};

use super::is_default;
use crate::backups::BackupSize;

/// The kind of an operation with its arguments.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum OperationRequest {
    /// Takes volumes to another node, or converts their directories.
    Move(MoveParams),
    /// Gives claims the data of an earlier moment.
    Restore(RestoreParams),
    /// Starts the volumes of a lost node elsewhere, with the latest data that is left.
    Recover(RecoverParams),
    /// Gives a new claim the data of the claim that it names as its source.
    Clone,
    /// Backs up volumes now.
    Backup(BackupParams),
}

/// The kinds of [`OperationRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants of `Request` describe them")]
pub enum OperationKind {
    Move,
    Restore,
    Recover,
    Clone,
    Backup,
}

/// The arguments of `kontiki volume move`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct MoveParams {
    /// The node that the user has chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// The arguments of `kontiki restore --volumes`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RestoreParams {
    /// No later data is restored.
    #[serde(flatten)]
    pub moment: RestorePoint,
    /// Set if it is a part of the restore of a cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<ClusterRestore>,
    /// Where the data comes from.
    #[serde(flatten)]
    pub search: DataSearch,
}

/// The arguments of `kontiki volume recover`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RecoverParams {
    /// The node whose volumes are recovered.
    pub lost: String,
    /// The node that the user has chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Where the data comes from.
    #[serde(flatten)]
    pub search: DataSearch,
}

/// The arguments of `kontiki backup create`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BackupParams {
    /// The directory or URL.
    pub destination: PathBuf,
    /// The time of the backup of the objects that it belongs to. The records of earlier versions have none.
    #[serde(rename = "at", skip_serializing_if = "Option::is_none")]
    pub of_objects: Option<Timestamp>,
}

/// The search for the data of a restore or a recovery, and the way back from its result.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DataSearch {
    /// The directory or URL of the backups; by default that of the schedule or of the last backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<PathBuf>,
    /// What each server has found, by its id.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub offers: BTreeMap<String, DataOffer>,
    /// The claims that stay untouched because no earlier state of them exists.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped: Vec<String>,
    /// A restore of this revision gives the volumes the data back that this operation replaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo_revision: Option<u64>,
}

/// What the operations of a restored cluster know about its nodes, whose status is that of the backup at first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClusterRestore {
    /// A node is present if it has renewed its lease after this revision.
    pub revision: u64,
    /// From then on, an absent node counts as lost.
    pub wait_until: Timestamp,
}

/// What one server has found for the claims, by their names.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DataOffer {
    /// Where its backups are.
    pub destination: PathBuf,
    /// The id and the instant of the best backup.
    pub snapshots: BTreeMap<String, (SnapshotId, Timestamp)>,
    /// The room that each of these backups needs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sizes: BTreeMap<String, BackupSize>,
    /// The last change of the data in use, as its node has reported it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub changed: BTreeMap<String, Timestamp>,
    /// Why the server cannot list the backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<Failure>,
}

impl OperationRequest {
    /// The kind of operation, without its parameters.
    pub fn kind(&self) -> OperationKind {
        match self {
            Self::Move(_) => OperationKind::Move,
            Self::Restore(_) => OperationKind::Restore,
            Self::Recover(_) => OperationKind::Recover,
            Self::Clone => OperationKind::Clone,
            Self::Backup(_) => OperationKind::Backup,
        }
    }

    /// The search of a restore or a recovery.
    pub fn search(&self) -> Option<&DataSearch> {
        match self {
            Self::Restore(RestoreParams { search, .. }) | Self::Recover(RecoverParams { search, .. }) => {
                Some(search)
            }
            Self::Move(_) | Self::Clone | Self::Backup(_) => None,
        }
    }

    /// The same as [`Self::search`], for a caller that changes the result.
    pub fn search_mut(&mut self) -> Option<&mut DataSearch> {
        match self {
            Self::Restore(RestoreParams { search, .. }) | Self::Recover(RecoverParams { search, .. }) => {
                Some(search)
            }
            Self::Move(_) | Self::Clone | Self::Backup(_) => None,
        }
    }

    /// The directory or URL of the backups, if it is known.
    pub fn destination(&self) -> Option<&PathBuf> {
        if let Self::Backup(backup) = self {
            Some(&backup.destination)
        } else {
            self.search()?.destination.as_ref()
        }
    }

    /// Set for a part of the restore of a cluster.
    pub fn cluster(&self) -> Option<ClusterRestore> {
        if let Self::Restore(restore) = self {
            restore.cluster
        } else {
            None
        }
    }

    /// The moment of a restore, and otherwise the latest one.
    pub fn moment(&self) -> RestorePoint {
        if let Self::Restore(restore) = self {
            restore.moment
        } else {
            RestorePoint::default()
        }
    }

    /// The node that the user has chosen.
    pub(in crate::operations) fn chosen_node(&self) -> Option<&String> {
        match self {
            Self::Move(MoveParams { to }) | Self::Recover(RecoverParams { to, .. }) => to.as_ref(),
            Self::Restore(_) | Self::Clone | Self::Backup(_) => None,
        }
    }
}
