//! Chooses what `undelete`, `revert`, `restore`, `volume recover` and a copy of a cluster bring back.
//!
//! The state of an application is in four places: the history, the data that nodes keep, the backups, and the pushed images. A
//! command that looks at only some of them restores older data than necessary, or replaces newer data. So no command chooses by
//! itself. It describes what exists in a [`RestoreInventory`], and executes the result of [`plan`], which is pure.
//!
//! No process sees everything at once: each server has its own directory of backups, and only a node knows its files. The
//! server that restores the objects therefore plans without the backups of volumes, and may get [`DataChoice::Undecided`]. The
//! operation on these volumes then collects the rest, and plans again.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `objects`, `volumes`, `images` | the choice for each kind of part |
//! | `backups`, `groups` | which backups of a volume count for a moment, and which volumes must show one instant |
//! | `undo` | the data that an undo gives back, and when it is refused |
//! | `report` | a plan as all commands print it |
//!
//! The crate `restoration` decides how each object of the chosen state comes back.

mod backups;
mod groups;
mod images;
mod objects;
mod report;
#[cfg(test)]
mod tests;
mod undo;
mod volumes;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

pub use backups::{BackupCandidate, BackupKind, NamedBackup};
pub use groups::{groups, linked};
pub use images::{BlobLocation, ImageChoice, ImageObstacle, ImageStates};
pub use objects::{ObjectSource, ObjectsAtRevision};
pub use report::RestoreReportRow;
pub use undo::{UndoObstacle, UndoRefusal, is_undo, lineage_for_undo, undo_refusal};
pub use volumes::{CurrentVolume, DataChoice, HeldDataset, VolumeStates};

/// What a user has asked for.
#[derive(Clone, Copy, Debug)]
pub struct RestoreRequest {
    /// Decides which sources may be used, and what may be replaced.
    pub command: RestoreCommand,
    /// What comes back.
    pub scope: RestoreScope,
    /// No later state is chosen.
    pub moment: RestorePoint,
}

/// The command that a user has run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreCommand {
    /// Creates what was deleted, and replaces nothing.
    Undelete,
    /// Changes one object, and nothing else.
    Revert,
    /// `restore` without `--volumes`. A deleted volume comes back with its last data.
    RestoreObjects,
    /// `restore --volumes`, and a copy of a cluster.
    RestoreData,
    /// `volume recover`: the latest data that is left.
    Recover,
}

/// How much comes back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreScope {
    /// One object or claim. Other workloads may use its images.
    Object,
    /// A namespace or a cluster.
    Whole,
}

/// The value of `--at`, and the backup that `--from` names. The default is the latest state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestorePoint {
    /// The time, or that of the revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Set if the user has given a revision, which may be one that undoes a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The backup of the objects that the user has named.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedBackup>,
}

/// Everything that exists of a scope, as far as the caller knows it.
#[derive(Clone, Debug, Default)]
pub struct RestoreInventory {
    /// The latest state up to the moment in each source.
    pub objects: Vec<ObjectsAtRevision>,
    /// The volumes, in groups that share pods.
    pub volumes: Vec<Vec<VolumeStates>>,
    /// The images that were pushed at the moment.
    pub images: Vec<ImageStates>,
}

/// The choices, in the order of the inventory.
#[derive(Clone, Debug, PartialEq)]
pub struct RestorePlan {
    /// `None` if no source has the objects.
    pub objects: Option<ObjectsAtRevision>,
    /// The data for each volume, by the name of its claim.
    pub volumes: Vec<(String, DataChoice)>,
    /// What each name of an image means afterwards.
    pub images: Vec<ImageChoice>,
    /// Whether the moment undoes a restore or a recovery.
    pub is_undo: bool,
}

/// Chooses the latest state that is not after the moment, for the objects, each volume and each image.
pub fn plan(request: &RestoreRequest, inventory: &RestoreInventory) -> RestorePlan {
    let mut all_volumes = inventory.volumes.iter().flatten();

    let is_undo = request.command == RestoreCommand::RestoreData
        && all_volumes.any(|volume| is_undo(volume, request.moment));

    let objects = objects::choose(&inventory.objects);

    // Volumes that share pods are chosen together, because they must show one instant.
    let mut volumes = Vec::new();

    for group in &inventory.volumes {
        let choices = if is_undo {
            undo::choose(group, request.moment)
        } else {
            volumes::choose(request, group)
        };

        assert_eq!(choices.len(), group.len(), "each volume has one choice");

        for (volume, choice) in group.iter().zip(choices) {
            volumes.push((volume.claim.clone(), choice));
        }
    }

    let images = inventory
        .images
        .iter()
        .map(|image| images::choose(request, image))
        .collect();

    RestorePlan {
        objects,
        volumes,
        images,
        is_undo,
    }
}

impl RestoreRequest {
    /// The time up to which the datasets on nodes count. With `latest` or the name of a backup, the user asks for a backup.
    fn bound_on_nodes(&self) -> Option<Timestamp> {
        match self.command {
            RestoreCommand::Recover => Some(Timestamp::MAX),
            _ if self.moment.named.is_some() => None,
            _ => self.moment.at,
        }
    }
}
