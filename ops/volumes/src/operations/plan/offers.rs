//! Describes the volumes of a restore or a recovery to the crate `restore-plan`, which chooses their data.
//!
//! A directory exists on each server, so each server offers its best backups. The leader takes the best offer, and compares it
//! with the data on the nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_objects::ids::{SnapshotId, VolumeName};
use api_objects::kept::DatasetLineage;
use api_objects::tree::str_at;
use api_objects::volume_backups::VolumeBackupStatus;
use jiff::Timestamp;
use restore_plan::{
    BackupCandidate, BackupKind, CurrentVolume, DataChoice, HeldDataset, RestoreCommand, RestoreInventory,
    RestorePoint, RestoreScope, UndoRefusal, VolumeStates,
};

use super::nodes::NodeLookup;
use super::volumes;
use crate::operations::objects::{self, CLAIMS, ObjectLookup, VOLUMES};
use crate::operations::record::{ClaimEntry, DataOffer, DatasetPlacement, OperationKind, OperationRecord};

/// The name of the volume whose data a claim gets. It is empty if the claim has never had one.
pub(crate) fn source(objects: &dyn ObjectLookup, record: &OperationRecord, claim: &ClaimEntry) -> VolumeName {
    if !claim.source.is_empty() {
        return claim.source.clone();
    }

    let object = objects
        .get(CLAIMS, &record.namespace, &claim.name)
        .unwrap_or_default();

    VolumeName::new(str_at(&object, "spec.volumeName"))
}

/// What the store says about the volumes of the claims, in their order. Their backups are not listed.
pub(crate) fn states(objects: &dyn ObjectLookup, record: &OperationRecord) -> Vec<VolumeStates> {
    let node_of = |host: &str| Some(NodeLookup::of(objects, record).of_host(host)?.object);

    let of_claim = |claim: &ClaimEntry| {
        let name = source(objects, record, claim);

        let lineage = objects
            .get(VOLUMES, "", &name)
            .as_ref()
            .and_then(DatasetLineage::of);

        let then = if record.kind() == OperationKind::Recover {
            lineage.clone()
        } else {
            claim.then.clone()
        };

        let present = lineage.map_or(CurrentVolume::Other, CurrentVolume::Same);

        let states = VolumeStates {
            claim: claim.name.clone(),
            name,
            then,
            present,
            held: Vec::new(),
            backups: None,
        };

        let mut states = states.with_kept_datasets(&node_of);

        // The directory of a volume of the type hostPath cannot be copied after its retirement.
        let is_own = has_source(objects, record, claim);
        states.held.retain(|held| is_own || held.at.dataset_id.is_some());
        states
    };

    record.claims.iter().map(of_claim).collect()
}

/// Each dataset in use whose node must say when it was last changed, with the name of its claim and volume.
pub(crate) fn in_use(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
) -> Vec<(String, VolumeName, DatasetPlacement)> {
    let candidate = |(states, claim): (VolumeStates, &ClaimEntry)| {
        states
            .candidate_in_use()
            .filter(|_| record.kind() == OperationKind::Restore && has_source(objects, record, claim))?;

        let location =
            NodeLookup::of(objects, record).location(&objects.get(VOLUMES, "", &states.name)?)?;

        Some((states.claim, states.name, location))
    };

    // The data in use is kept only if that of all volumes is unchanged.
    let all: Option<Vec<_>> = states(objects, record)
        .into_iter()
        .zip(&record.claims)
        .map(candidate)
        .collect();

    all.unwrap_or_default()
}

/// Where backups may be: as the request says, or else at the schedule's destination and at that of the last backups.
pub(crate) fn destinations(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    scheduled: Option<PathBuf>,
) -> Vec<PathBuf> {
    if let Some(named) = record.request.destination().cloned() {
        return vec![named];
    }

    let last =
        |claim| VolumeBackupStatus::of(&objects.get(VOLUMES, "", &source(objects, record, claim))?).last;

    let mut all: Vec<_> = scheduled.into_iter().collect();

    for destination in record
        .claims
        .iter()
        .filter_map(last)
        .map(|last| PathBuf::from(last.destination))
    {
        if !all.contains(&destination) {
            all.push(destination);
        }
    }

    all
}

/// The best of the listed backups for each claim.
pub(crate) fn pick(
    record: &OperationRecord,
    mut listed: Vec<VolumeStates>,
) -> BTreeMap<String, (SnapshotId, Timestamp)> {
    listed.iter_mut().for_each(|states| states.held.clear());

    let moment = RestorePoint {
        revision: None,
        ..record.request.moment()
    };

    let backup = |(claim, data)| match data {
        DataChoice::Backup { snapshot, time } => Some((claim, (snapshot, time))),
        _ => None,
    };

    plan(record, moment, listed)
        .into_iter()
        .filter_map(backup)
        .collect()
}

/// An offer is better if it covers more claims, and then if its data is newer. Of two empty ones, that with a failure counts,
/// because the claims may have backups.
pub(crate) fn rank(offer: &DataOffer) -> impl Ord + use<> {
    let times = || offer.snapshots.values().map(|(_, time)| *time);

    (
        offer.snapshots.len(),
        times().min(),
        times().max(),
        offer.failure.is_some(),
    )
}

/// The data for each claim, in their order. Without an offer, it may be undecided.
pub(crate) fn choose(
    objects: &dyn ObjectLookup,
    record: &OperationRecord,
    offer: Option<&DataOffer>,
) -> Vec<DataChoice> {
    let mut all = states(objects, record);

    for states in &mut all {
        let Some(DataOffer {
            snapshots, changed, ..
        }) = offer
        else {
            break;
        };

        let offered = snapshots.get(&states.claim).cloned();
        let kind = BackupKind::Scheduled;

        let backup = |(id, time)| BackupCandidate {
            id,
            time,
            kind,
            dataset_id: None,
            partners: Vec::new(),
        };

        states.backups = Some(offered.map(backup).into_iter().collect::<Vec<_>>());
        let in_use = states.candidate_in_use().cloned().zip(changed.get(&states.claim));

        states.held.extend(in_use.map(|(at, changed)| HeldDataset {
            at,
            changed: Some(*changed),
        }));
    }

    let chosen = plan(record, moment_of_choice(objects, record), all);
    chosen.into_iter().map(|(_, data)| data).collect()
}

/// Why the operation cannot go on, if it is an undo whose data is out of reach.
pub(crate) fn undo_refusal(objects: &dyn ObjectLookup, record: &OperationRecord) -> Option<UndoRefusal> {
    restore_plan::undo_refusal(&states(objects, record), moment_of_choice(objects, record))
}

/// Whether the choice depends on the backups.
pub(crate) fn are_needed(objects: &dyn ObjectLookup, record: &OperationRecord) -> bool {
    record.request.search().is_some() && choose(objects, record, None).contains(&DataChoice::Undecided)
}

/// The moment without its named backup, of which an offer has only parts. For a claim with another volume, the revision counts
/// only if the record names the dataset that it brings back.
fn moment_of_choice(objects: &dyn ObjectLookup, record: &OperationRecord) -> RestorePoint {
    let RestorePoint { at, revision, .. } = record.request.moment();

    let may_be_undone = |claim: &ClaimEntry| {
        let mut former = claim.then.iter().flat_map(|then| &then.former);
        former.any(|former| former.undo_revision == revision) || has_source(objects, record, claim)
    };

    let may_be_undo = revision.is_some() && record.claims.iter().all(may_be_undone);

    RestorePoint {
        at,
        revision: if may_be_undo { revision } else { None },
        named: None,
    }
}

fn plan(
    record: &OperationRecord,
    moment: RestorePoint,
    group: Vec<VolumeStates>,
) -> Vec<(String, DataChoice)> {
    let command = if record.kind() == OperationKind::Recover {
        RestoreCommand::Recover
    } else {
        RestoreCommand::RestoreData
    };

    let request = restore_plan::RestoreRequest {
        command,
        scope: RestoreScope::Object,
        moment,
    };

    restore_plan::plan(
        &request,
        &RestoreInventory {
            volumes: vec![group],
            ..RestoreInventory::default()
        },
    )
    .volumes
}

/// Whether a claim is bound to the volume whose earlier data it gets.
fn has_source(objects: &dyn ObjectLookup, record: &OperationRecord, claim: &ClaimEntry) -> bool {
    let bound = volumes::bound(objects, &record.namespace, &claim.name);
    bound.is_some_and(|volume| *objects::name(&volume) == *source(objects, record, claim))
}
