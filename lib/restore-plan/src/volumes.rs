//! Chooses the data for the volumes of a pod: their backups, the datasets that nodes keep, or the data that they have.
//!
//! ```text
//! dataset a  ──●────●───┤ 11:00   restored to the backup of 09:00; the node keeps a
//!            09:00 10:00
//! dataset b             └───────┤ 12:00   moved; the node keeps b
//! dataset c                     └───x───▶  written at 12:30
//! ```
//! For 12:15, `c` has changed since, and `b` has the data of 12:00. Without `b`, the backup of 09:00 is next. The backup of 10:00
//! and the dataset `a` are later, but have what the restore of 11:00 has discarded.

use api_objects::datasets::Dataset;
use api_objects::ids::{SnapshotId, VolumeName};
use api_objects::kept::{self, DatasetLineage, FormerDataset, HostDataset};
use api_objects::tree::list_at;
use jiff::Timestamp;
use json_tree::Value;
use serde::{Deserialize, Serialize};

use crate::backups::{self, BackupCandidate};
use crate::{RestoreCommand, RestorePoint, RestoreRequest};

/// What exists of the volume that a claim had at the moment.
#[derive(Clone, Debug)]
pub struct VolumeStates {
    /// The name of the claim that gets the data.
    pub claim: String,
    /// The name of that volume.
    pub name: VolumeName,
    /// Its datasets until the moment, or the result of [`crate::lineage_for_undo`]. Without them, only backups count.
    pub then: Option<DatasetLineage>,
    /// What the claim has now.
    pub present: CurrentVolume,
    /// The datasets that nodes have confirmed.
    pub held: Vec<HeldDataset>,
    /// `None` until the servers have listed them.
    pub backups: Option<Vec<BackupCandidate>>,
}

/// The volume that a claim has now.
#[derive(Clone, Debug)]
pub enum CurrentVolume {
    /// The one that it had at the moment.
    Same(DatasetLineage),
    /// That one was deleted, and comes back with the objects. This is its last version.
    Deleted(DatasetLineage),
    /// Another one, or none.
    Other,
}

/// A dataset that a node has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeldDataset {
    /// Where a node has the dataset.
    pub at: HostDataset,
    /// No file has changed after this time. A node that was away when its dataset was replaced does not know it.
    pub changed: Option<Timestamp>,
}

/// The data that a claim gets. Each `time` is the last instant at which the volume had that data, up to the moment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DataChoice {
    /// A backup.
    Backup {
        /// Its id.
        snapshot: SnapshotId,
        /// Its instant.
        time: Timestamp,
    },
    /// A dataset that the volume no longer names.
    Kept {
        /// Where a node has the dataset.
        at: HostDataset,
        /// As in [`HeldDataset`]. The dataset is not used if that has changed since.
        changed: Option<Timestamp>,
        /// Its instant.
        time: Timestamp,
    },
    /// The dataset that the volume names, or named last, has not changed since the moment.
    Unchanged {
        /// Where a node has the dataset.
        at: HostDataset,
        /// Its last change.
        changed: Timestamp,
    },
    /// The command leaves the data as it is, or as it was at its deletion.
    Left {
        /// Where a node has the dataset.
        at: HostDataset,
        /// The last change of a deleted one, if its node has reported it.
        changed: Option<Timestamp>,
    },
    /// No state up to the moment exists.
    Nothing,
    /// The choice depends on the backups, which were not listed.
    Undecided,
}

/// The times whose data a later restore has discarded, each from after its first instant up to its second.
struct DiscardedIntervals(Vec<(Timestamp, Timestamp)>);

pub(crate) fn choose(request: &RestoreRequest, group: &[VolumeStates]) -> Vec<DataChoice> {
    if !matches!(
        request.command,
        RestoreCommand::RestoreData | RestoreCommand::Recover
    ) {
        return group.iter().map(VolumeStates::left).collect();
    }

    let bound = request.bound_on_nodes();
    let on_nodes: Vec<_> = group.iter().map(|volume| volume.on_nodes(bound?)).collect();

    let all = on_nodes
        .iter()
        .cloned()
        .collect::<Option<Vec<DataChoice>>>()
        .filter(|all| is_one_instant(all));

    // Nothing can be later than the moment itself. Only a volume in use is compared with its backup, as it may be damaged.
    let is_exact = |(data, volume): (&DataChoice, &VolumeStates)| match data {
        DataChoice::Kept { time, .. } => Some(*time) == bound,
        DataChoice::Unchanged { at, .. } => {
            matches!(volume.present, CurrentVolume::Deleted(_))
                && volume.then.as_ref().is_some_and(|then| then.named == *at)
        }
        _ => false,
    };

    if let Some(all) = all.as_ref().filter(|all| all.iter().zip(group).all(is_exact)) {
        return all.clone();
    }

    if group.iter().any(|volume| volume.backups.is_none()) {
        return vec![DataChoice::Undecided; group.len()];
    }

    let saved: Vec<_> = group
        .iter()
        .map(|volume| volume.best_backup(request, group))
        .collect();

    let gains = |((data, backup), volume): ((&DataChoice, &Option<&BackupCandidate>), &VolumeStates)| {
        let time = backup
            .map(|backup| backup.time)
            .filter(|time| !volume.discarded().contains(*time));

        match data {
            DataChoice::Unchanged { changed, .. } => {
                backup.is_some() && time.is_none_or(|time| *changed > time)
            }
            _ => time < data.time(),
        }
    };

    if let Some(all) = all.filter(|all| all.iter().zip(&saved).zip(group).any(gains)) {
        return all;
    }

    let each = |(backup, on_node): (Option<&BackupCandidate>, Option<DataChoice>)| match (backup, on_node) {
        (Some(BackupCandidate { id, time, .. }), _) => DataChoice::Backup {
            snapshot: id.clone(),
            time: *time,
        },
        (None, Some(kept @ DataChoice::Kept { .. })) => kept,
        (None, _) => DataChoice::Nothing,
    };

    saved.into_iter().zip(on_nodes).map(each).collect()
}

/// The volumes of a pod must show one instant. One that stays in use would get the writes of the stopping pod, so it cannot be
/// combined with a kept dataset.
fn is_one_instant(all: &[DataChoice]) -> bool {
    all.windows(2).all(|pair| match pair {
        [DataChoice::Unchanged { .. }, DataChoice::Unchanged { .. }] => true,
        [
            DataChoice::Kept { time: one, .. },
            DataChoice::Kept { time: other, .. },
        ] => one == other,
        _ => false,
    })
}

impl DataChoice {
    /// The instant of data that replaces the present one.
    pub fn time(&self) -> Option<Timestamp> {
        match self {
            Self::Backup { time, .. } | Self::Kept { time, .. } => Some(*time),
            _ => None,
        }
    }
}

impl VolumeStates {
    /// Fills [`Self::held`] from the Node objects. `node_of` finds one by its host name label.
    pub fn with_kept_datasets(mut self, node_of: &dyn Fn(&str) -> Option<Value>) -> Self {
        let mut copies = Vec::new();

        for DatasetLineage { named, former } in self.then.iter().chain(self.lineage()) {
            copies.extend(former.iter().map(|former| &former.at).chain([named]).cloned());
        }

        copies.sort();
        copies.dedup();

        // A pod may write to the dataset of an existing volume while its node still lists it.
        copies.retain(|at| Some(at) != self.in_use());

        for of_host in copies.chunk_by(|one, other| one.host == other.host) {
            let Some(node) = node_of(&of_host[0].host).filter(is_ready) else {
                continue;
            };

            for at in of_host {
                let place = Dataset {
                    volume: self.name.clone(),
                    dataset_id: at.dataset_id.clone(),
                };

                let changed = kept::last_change(&node, &place);

                if changed.is_some() || kept::is_stray(&node, &place) {
                    self.held.push(HeldDataset {
                        at: at.clone(),
                        changed,
                    });
                }
            }
        }

        self
    }

    /// The dataset in use, if it would be chosen unless it has changed since the moment. Only its node can tell.
    pub fn candidate_in_use(&self) -> Option<&HostDataset> {
        let DatasetLineage { named, former } = self.then.as_ref()?;

        self.in_use()
            .filter(|at| named == *at || former.iter().any(|former| former.at == **at))
    }

    pub(crate) fn lineage(&self) -> Option<&DatasetLineage> {
        match &self.present {
            CurrentVolume::Same(lineage) | CurrentVolume::Deleted(lineage) => Some(lineage),
            CurrentVolume::Other => None,
        }
    }

    fn in_use(&self) -> Option<&HostDataset> {
        self.lineage()
            .map(|lineage| &lineage.named)
            .filter(|_| matches!(self.present, CurrentVolume::Same(_)))
    }

    pub(crate) fn held(&self, at: &HostDataset) -> Option<&HeldDataset> {
        // The directory of a volume of the type hostPath can only be named again, on its own node.
        let is_usable =
            at.dataset_id.is_some() || self.lineage().is_some_and(|now| now.named.host == at.host);
        self.held.iter().find(|held| held.at == *at).filter(|_| is_usable)
    }

    /// An earlier version of a volume would name the dataset from before a move, so the last one counts.
    pub(crate) fn left(&self) -> DataChoice {
        let Some(DatasetLineage { named, .. }) = self.lineage() else {
            return DataChoice::Nothing;
        };

        DataChoice::Left {
            at: named.clone(),
            changed: self.held(named).and_then(|held| held.changed),
        }
    }

    /// The latest state up to `bound` among the datasets.
    fn on_nodes(&self, bound: Timestamp) -> Option<DataChoice> {
        let then = self.then.as_ref()?;
        let discarded = self.discarded();
        let former = then.former.iter().map(|former| (&former.at, former.until));

        let beginnings = then
            .former
            .iter()
            .map(|former| former.until)
            .chain([Timestamp::MIN]);

        let mut uses = [(&then.named, bound)].into_iter().chain(former).zip(beginnings);

        uses.find_map(|((at, time), since)| {
            // A dataset that has changed after the volume left it was named again, and has the data of that later time.
            let changed = self.held(at)?.changed.filter(|changed| *changed <= bound)?;

            // A restore may have returned to the middle of this use.
            let returned = discarded
                .start_before(time)
                .filter(|start| since < *start && changed <= *start);

            let is_latest_use = then.named != *at
                && then
                    .former
                    .iter()
                    .find(|former| former.at == *at)
                    .is_some_and(|last| last.until == time);

            let is_same_data = time == bound || is_latest_use || changed <= time;
            let time = returned.unwrap_or(time);

            match self.lineage().is_some_and(|now| now.named == *at) {
                _ if discarded.contains(time) || !is_same_data => None,
                true => Some(DataChoice::Unchanged {
                    at: at.clone(),
                    changed,
                }),
                false => Some(DataChoice::Kept {
                    at: at.clone(),
                    changed: Some(changed),
                    time,
                }),
            }
        })
    }

    fn discarded(&self) -> DiscardedIntervals {
        let mut times: Vec<(Timestamp, Timestamp)> = Vec::new();

        for FormerDataset {
            until, rewound_to, ..
        } in self.then.iter().flat_map(|then| &then.former)
        {
            // A restore that was itself discarded has no effect on the present data.
            if times.last().is_none_or(|(start, _)| until < start) {
                times.extend(rewound_to.map(|start| (start, *until)));
            }
        }

        DiscardedIntervals(times)
    }

    /// A backup that was made together with another volume of the group counts only if that one has its part too, so the volumes
    /// of a pod get one instant. An old common instant is not preferred to backups that were made alone, which would lose all
    /// that was written since.
    ///
    /// Without a moment, the backups of the present dataset come first. A cluster that was restored for a trial has other
    /// datasets, and may write to the same repositories.
    fn best_backup<'a>(&'a self, request: &RestoreRequest, group: &[Self]) -> Option<&'a BackupCandidate> {
        let RestorePoint { at, named, .. } = request.moment;

        let is_whole = |backup: &BackupCandidate| {
            let mut partners = group.iter().filter(|other| backup.partners.contains(&other.name));

            partners.all(|other| {
                other
                    .backups
                    .iter()
                    .flatten()
                    .any(|part| part.time == backup.time)
            })
        };

        let present = self.in_use().filter(|_| at.is_none() && named.is_none());
        let discarded = self.discarded();

        backups::eligible(self.backups.as_ref()?, at, named)
            .into_iter()
            .max_by_key(|backup| {
                let is_present = present.is_some_and(|present| present.dataset_id == backup.dataset_id);

                (
                    is_whole(backup),
                    is_present,
                    !discarded.contains(backup.time),
                    backup.time,
                )
            })
    }
}

impl DiscardedIntervals {
    fn contains(&self, time: Timestamp) -> bool {
        self.start_before(time).is_some()
    }

    /// The instant to which the restore returned that has discarded this time.
    fn start_before(&self, time: Timestamp) -> Option<Timestamp> {
        self.0
            .iter()
            .find(|(start, end)| *start < time && time <= *end)
            .map(|(start, _)| *start)
    }
}

fn is_ready(node: &Value) -> bool {
    list_at(node, "status.conditions")
        .iter()
        .any(|one| one["type"] == "Ready" && one["status"] == "True")
}
