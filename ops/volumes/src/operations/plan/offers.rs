//! Chooses the backups to restore. A directory exists on each server, so each one offers what it has, and the best offer wins.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_objects::copies::Place;
use api_objects::tree::str_at;
use api_objects::volume_backups::Status;
use jiff::Timestamp;
use volume_data::orders::Snapshot;

use crate::backups::tag;
use crate::operations::objects::{CLAIMS, Objects, VOLUMES};
use crate::operations::record::{Claim, Offer, Record};

/// The backups that one destination has for a claim.
#[derive(Clone)]
pub(crate) struct Backups {
    pub(crate) claim: String,
    pub(crate) volume: String,
    /// The copy that the volume names now.
    pub(crate) copy: Option<String>,
    pub(crate) snapshots: Vec<Snapshot>,
}

/// The name of the volume whose backups a claim gets. It is empty if the claim has never had one.
pub(crate) fn source(objects: &dyn Objects, record: &Record, claim: &Claim) -> String {
    if !claim.source.is_empty() {
        return claim.source.clone();
    }
    str_at(&objects.get(CLAIMS, &record.namespace, &claim.name).unwrap_or_default(), "spec.volumeName")
        .to_owned()
}

/// The copy that a volume names now.
pub(crate) fn copy(objects: &dyn Objects, volume: &str) -> Option<String> {
    Place::of(&objects.get(VOLUMES, "", volume)?)?.copy
}

/// Where backups may be: as the request says, or else at the schedule's destination and at that of the last backups.
pub(crate) fn destinations(
    objects: &dyn Objects,
    record: &Record,
    scheduled: Option<PathBuf>,
) -> Vec<PathBuf> {
    if let Some(named) = &record.destination {
        return vec![named.clone()];
    }
    let last = |claim| Status::of(&objects.get(VOLUMES, "", &source(objects, record, claim))?).last;
    let mut all = Vec::from_iter(scheduled);
    for destination in record.claims.iter().filter_map(last).map(|last| PathBuf::from(last.destination)) {
        if !all.contains(&destination) {
            all.push(destination);
        }
    }
    all
}

/// The newest backup of each claim. A backup that was made together with another of these volumes counts only if that one has its
/// part too, so the volumes of a pod get one instant. An old common instant is not preferred to backups that were made alone,
/// which would lose all that was written since.
///
/// Without a time, the backups of the present copy come first. A cluster that was restored for a trial has other copies, and may
/// write to the same repositories.
pub(crate) fn pick(all: &[Backups], at: Option<Timestamp>) -> BTreeMap<String, (String, Timestamp)> {
    let is_whole = |snapshot: &Snapshot| {
        let is_partner = |other: &&Backups| {
            snapshot.tags.iter().any(|tag| tag.strip_prefix("with=") == Some(&other.volume))
        };
        all.iter()
            .filter(is_partner)
            .all(|other| other.snapshots.iter().any(|part| part.time == snapshot.time))
    };
    let best = |own: &Backups| {
        let early = own.snapshots.iter().filter(|snapshot| at.is_none_or(|at| snapshot.time <= at));
        let is_present = |snapshot: &Snapshot| at.is_none() && tag(snapshot, "copy") == own.copy.as_deref();
        let snapshot =
            early.max_by_key(|snapshot| (is_whole(snapshot), is_present(snapshot), snapshot.time))?;
        Some((own.claim.clone(), (snapshot.id.clone(), snapshot.time)))
    };
    all.iter().filter_map(best).collect()
}

/// An offer is better if it covers more claims, and then if its data is newer. Of two empty ones, that with a failure counts,
/// because the claims may have backups.
pub(crate) fn rank(offer: &Offer) -> impl Ord + use<> {
    let times = || offer.snapshots.values().map(|(_, time)| *time);
    (offer.snapshots.len(), times().min(), times().max(), offer.failure.is_some())
}
