//! Chooses the data for an undo: the restore of a revision that a restore or a recovery has printed.
//!
//! A volume records that revision with the dataset that was replaced. An undo takes this dataset with all its changes, because
//! the pods kept writing to it until they were stopped. Any other source has less, so an undo that cannot get it is refused.

use std::fmt;

use api_objects::kept::{DatasetLineage, FormerDataset};
use values::command_line;

use crate::RestorePoint;
use crate::volumes::{CurrentVolume, DataChoice, VolumeStates};

/// An undo that must not take place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UndoRefusal {
    /// The name of the claim whose data is out of reach.
    pub claim: String,
    /// Why it is.
    pub obstacle: UndoObstacle,
}

/// Why an undo cannot give a claim its data back.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UndoObstacle {
    /// No Ready node lists the dataset.
    NotKept {
        /// The host name label of the node that had it.
        host: String,
    },
    /// The volume has had the dataset again, and its pods have changed it.
    Changed,
    /// The volume has had too many datasets since the revision to tell whether that undoes a restore.
    Forgotten,
    /// The claim was deleted, and its volume cannot come back with it.
    Reassigned,
}

/// Whether the moment undoes a restore or a recovery of this volume.
pub fn is_undo(volume: &VolumeStates, moment: RestorePoint) -> bool {
    replaced(volume, moment).is_some()
}

/// The first obstacle, if the moment is an undo for any of these volumes.
pub fn undo_refusal(volumes: &[VolumeStates], moment: RestorePoint) -> Option<UndoRefusal> {
    if !volumes.iter().any(|volume| is_undo(volume, moment)) {
        return None;
    }

    volumes.iter().find_map(|volume| {
        Some(UndoRefusal {
            claim: volume.claim.clone(),
            obstacle: data_before(volume, moment).err()?,
        })
    })
}

/// The value of [`VolumeStates::then`] if the revision undoes a restore, given the datasets of the volume at that revision and in
/// its last version. It names the replaced dataset, so the undo no longer depends on the volume, which may be deleted.
pub fn lineage_for_undo(
    then: &DatasetLineage,
    mut last: DatasetLineage,
    revision: u64,
) -> Result<Option<DatasetLineage>, UndoObstacle> {
    let is_later = |former: &&FormerDataset| Some(*former) != then.former.first();
    let later = last.former.iter().take_while(is_later).count();
    let may_have_dropped = last.is_full() && later == last.former.len();
    let later = &mut last.former[..later];

    if !later.iter().any(|former| former.undo_revision == Some(revision)) {
        return if may_have_dropped {
            Err(UndoObstacle::Forgotten)
        } else {
            Ok(None)
        };
    }

    // Earlier versions let restores overlap. The first one has replaced what the claim had when the others began.
    if !may_have_dropped && let Some(first) = later.iter_mut().rfind(|former| former.rewound_to.is_some()) {
        first.undo_revision = Some(revision);
    }

    Ok(Some(last))
}

/// A volume whose data is out of reach gets nothing. The caller asks [`undo_refusal`] before it executes a plan.
pub(crate) fn choose(group: &[VolumeStates], moment: RestorePoint) -> Vec<DataChoice> {
    group
        .iter()
        .map(|volume| data_before(volume, moment).unwrap_or(DataChoice::Nothing))
        .collect()
}

fn data_before(volume: &VolumeStates, moment: RestorePoint) -> Result<DataChoice, UndoObstacle> {
    let Some(replaced) = replaced(volume, moment) else {
        return untouched(volume);
    };

    if volume.lineage().is_some_and(|now| now.named == replaced.at) {
        return untouched(volume);
    }

    let held = volume.held(&replaced.at).ok_or_else(|| UndoObstacle::NotKept {
        host: replaced.at.host.clone(),
    })?;

    let is_used_again = |lineage: &DatasetLineage| {
        let last_use = lineage.former.iter().find(|former| former.at == replaced.at);
        lineage.named == replaced.at || last_use.is_some_and(|last| last.until != replaced.until)
    };

    let was_used_again = volume
        .lineage()
        .or(volume.then.as_ref())
        .is_some_and(is_used_again);

    if was_used_again && held.changed.is_none_or(|changed| changed > replaced.until) {
        return Err(UndoObstacle::Changed);
    }

    Ok(DataChoice::Kept {
        at: replaced.at.clone(),
        changed: held.changed,
        time: replaced.until,
    })
}

/// A claim with nothing to undo keeps what it has. A deleted one needs the data of its deletion.
fn untouched(volume: &VolumeStates) -> Result<DataChoice, UndoObstacle> {
    match (&volume.present, &volume.then) {
        (CurrentVolume::Deleted(last), _) if volume.held(&last.named).is_none() => {
            Err(UndoObstacle::NotKept {
                host: last.named.host.clone(),
            })
        }
        (CurrentVolume::Other, Some(then)) => Ok(DataChoice::Left {
            at: then.named.clone(),
            changed: None,
        }),
        _ => Ok(volume.left()),
    }
}

/// The oldest dataset with this revision counts, because two commands may have begun at one revision.
fn replaced(volume: &VolumeStates, moment: RestorePoint) -> Option<&FormerDataset> {
    if moment.named.is_some() {
        return None;
    }

    let revision = moment.revision?;

    volume.then.iter().chain(volume.lineage()).find_map(|lineage| {
        lineage
            .former
            .iter()
            .rfind(|former| former.undo_revision == Some(revision))
    })
}

impl UndoRefusal {
    /// The first line of the error.
    pub fn what(&self, namespace: &str) -> String {
        format!(
            "cannot give {namespace}/{} the data back that it had before",
            self.claim
        )
    }

    /// The next step. Only the user may accept other data.
    pub fn fix(&self, namespace: &str, moment: RestorePoint) -> String {
        let at = moment.at.map_or_else(|| "TIME".to_owned(), |at| at.to_string());

        let first = match self.obstacle {
            UndoObstacle::NotKept { .. } => "if the node is away, start it and repeat the command; ",
            UndoObstacle::Changed | UndoObstacle::Forgotten | UndoObstacle::Reassigned => "",
        };

        let command = command_line!(
            "kontiki restore --volumes -n {} pvc/{} --at {}",
            namespace,
            self.claim,
            at
        );
        format!("{first}to accept earlier data, such as a backup, run: {command}")
    }
}

impl fmt::Display for UndoObstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotKept { host } => write!(
                formatter,
                "the node {host} no longer reports that data, or is not Ready"
            ),
            Self::Changed => formatter.write_str("the claim has had that data again, and has changed it"),
            Self::Reassigned => {
                formatter.write_str("the claim was deleted, and another claim has had its volume")
            }
            Self::Forgotten => {
                formatter.write_str("its volume has been moved or restored too often since this revision")
            }
        }
    }
}
