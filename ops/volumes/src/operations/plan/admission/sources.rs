//! The step of an admission that gives each claim of a restore or a recovery its data.
//!
//! If the destination is a directory, each server may see different backups, so the step compares the offers of the servers
//! and takes all backups from one of them. An automatic recovery fails if a claim has no backup or if its newest one was not
//! found, because only a user may accept that loss of data.

use std::collections::BTreeMap;
use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::volume_backups::{CompletedBackup, VolumeBackupStatus};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use restore_plan::DataChoice;
use values::command_line;

use super::{AdmissionInputs, NotAdmitted, OperationAdmission, conflict};
use crate::backups::BackupSize;
use crate::operations::objects::VOLUMES;
use crate::operations::plan::{offers, volumes};
use crate::operations::record::{
    ClaimEntry, DataOffer, DataOrigin, DataSearch, DatasetPlacement, OperationRequest, RecoverParams,
};

/// How long a live server may take to list its backups.
const OFFER_WAIT: Duration = Duration::from_mins(2);

impl OperationAdmission<'_> {
    /// Waits for the offers of the servers, unless the nodes have the exact data.
    pub(super) fn choose_data(&mut self) -> Result<(), NotAdmitted> {
        if let Some(refusal) = offers::undo_refusal(self.objects, &self.record) {
            let namespace = &self.record.namespace;

            return Err(conflict(refusal.what(namespace))
                .why(&refusal.obstacle)
                .fix(refusal.fix(namespace, self.record.request.moment()))
                .into());
        }

        let mut chosen = offers::choose(self.objects, &self.record, None);
        let mut sizes = BTreeMap::new();

        if chosen.contains(&DataChoice::Undecided) {
            let (server, offer) = self.best_offer()?;
            chosen = offers::choose(self.objects, &self.record, Some(&offer));
            self.record.server = server;
            self.search().destination = Some(offer.destination);
            sizes = offer.sizes;
        }

        for (mut claim, data) in std::mem::take(&mut self.record.claims).into_iter().zip(chosen) {
            claim.source = offers::source(self.objects, &self.record, &claim);

            claim.origin = match data {
                DataChoice::Backup { snapshot, time } => DataOrigin::Backup { snapshot, time },
                DataChoice::Kept { at, changed, time } => {
                    let node = self
                        .nodes
                        .of_host(&at.host)
                        .expect("the node has listed the copy");

                    let kept = DatasetPlacement {
                        node: node.name().to_owned(),
                        host: at.host,
                        dataset_id: at.dataset_id,
                    };

                    DataOrigin::Kept { kept, changed, time }
                }
                DataChoice::Unchanged { changed, .. } => DataOrigin::Unchanged { unchanged: changed },
                // Another undo has come first.
                DataChoice::Left { .. } => continue,
                DataChoice::Nothing => {
                    self.search().skipped.push(claim.name);
                    continue;
                }
                DataChoice::Undecided => unreachable!("an offer lists the backups of each claim"),
            };

            self.compare_with_source(&mut claim)?;

            if let (DataOrigin::Backup { .. }, Some(size)) = (&claim.origin, sizes.get(&claim.name)) {
                self.enlarge_for(&mut claim, *size);
            }

            self.record.claims.push(claim);
        }

        if let Some(name) = self
            .search()
            .skipped
            .first()
            .cloned()
            .filter(|_| self.record.is_automatic)
        {
            return Err(Failure::new(
                FailureCode::NotFound,
                format!("no backup of the claim {name} was found"),
            )
            .into());
        }

        if self
            .record
            .claims
            .windows(2)
            .any(|pair| pair[0].origin.time() != pair[1].origin.time())
        {
            self.warn("these volumes share a pod, but their backups do not show one instant".to_owned());
        }

        Ok(())
    }

    /// Refuses to replace what another restore or a recovery has brought since this command began. The user has not seen that
    /// data, and the undo of this command would no longer return to the state before it.
    pub(super) fn check_not_overtaken(&self) -> Result<(), Failure> {
        let Some(began) = self.record.undo_revision() else {
            return Ok(());
        };

        for other in self.inputs.operations {
            let has_switched = other.switched_revision().is_some_and(|revision| revision > began);

            if !has_switched || other.record.request.search().is_none() {
                continue;
            }

            let is_replaced = |own: &&ClaimEntry| {
                let mut replaced = other.record.claims.iter().filter(|claim| claim.to.is_some());
                replaced.any(|claim| claim.volume == own.volume)
            };

            if let Some(claim) = self.record.claims.iter().find(is_replaced) {
                let label = format!("{}/{}", self.record.namespace, claim.name);

                let command = command_line!("kontiki volume wait {}", other.id.as_str());
                return Err(
                    conflict(format!("the data of {label} was replaced while this command ran"))
                        .why(format!("the operation {} came first", other.id))
                        .fix(format!(
                            "see its result with `{command}`; to replace that data too, repeat the command"
                        )),
                );
            }
        }

        Ok(())
    }

    /// The id of the server whose backups are used, and its offer.
    fn best_offer(&mut self) -> Result<(String, DataOffer), NotAdmitted> {
        let AdmissionInputs {
            servers,
            own,
            unchanged,
            ..
        } = self.inputs;

        let all = self.search().offers.clone();

        let is_awaited = *unchanged < OFFER_WAIT
            && servers
                .iter()
                .any(|server| server.is_live && !all.contains_key(&server.id));

        let is_live = |id: &str| id == *own || servers.iter().any(|server| server.id == id && server.is_live);
        let usable = all.iter().filter(|(id, _)| is_live(id));
        let best = usable.max_by_key(|(id, offer)| (offers::rank(offer), id.as_str() == *own));

        let Some((server, offer)) = best.filter(|_| !is_awaited) else {
            return Err(NotAdmitted::Wait(String::new()));
        };

        if let Some(failure) = &offer.failure {
            return Err(self.refuse_or_wait(failure.clone()));
        }

        let has_listed = |id: &str| is_live(id) && all.get(id).is_some_and(|offer| offer.failure.is_none());

        let unknown: Vec<_> = servers
            .iter()
            .filter(|server| !has_listed(&server.id))
            .map(|server| &*server.name)
            .collect();

        if !unknown.is_empty() && offer.destination.is_absolute() {
            self.warn(format!(
                "the backups on the disks of these servers could not be read: {}",
                unknown.join(", ")
            ));
        }

        Ok((server.clone(), offer.clone()))
    }

    /// Gives a claim the size that its backup needs, whatever it has now.
    fn enlarge_for(&mut self, claim: &mut ClaimEntry, size: BackupSize) {
        let has_no_limit = claim.file_system.as_deref() == Some("directory");
        // Without the size of the volume, sparse files would look as if they did not fit into the one that had them.
        let has_had_it = size.volume_bytes.is_none() && claim.source == claim.volume;
        // The dry run for a deleted claim has no size to compare with.
        let is_unknown = claim.bytes == 0;
        let needed = size.needed(claim.bytes);

        if has_no_limit || has_had_it || is_unknown || needed <= claim.bytes {
            return;
        }

        claim.enlarged_from = Some(claim.bytes);
        claim.bytes = needed.checked_next_multiple_of(1 << 20).unwrap_or(needed);

        self.warn(format!(
            "{} gets the size {}, which its backup needs",
            claim.name,
            volumes::size(claim.bytes)
        ));
    }

    /// Compares the chosen data with the last backup that its volume records.
    fn compare_with_source(&mut self, claim: &mut ClaimEntry) -> Result<(), Failure> {
        let Some((source, time)) = self
            .objects
            .get(VOLUMES, "", &claim.source)
            .zip(claim.origin.time())
        else {
            return Ok(());
        };

        // An old directory may hold more than its size. Only a move, which can refuse, gives it a limit.
        if Dataset::of(&source).is_some_and(|place| place.dataset_id.is_none()) {
            claim.file_system = Some("directory".to_owned());
        }

        let Some(CompletedBackup {
            time: last,
            server,
            is_on_same_host,
            ..
        }) = VolumeBackupStatus::of(&source).last
        else {
            return Ok(());
        };

        if let OperationRequest::Recover(RecoverParams { lost, .. }) = &self.record.request
            && last > time
            && self.record.is_automatic
        {
            let place = if is_on_same_host {
                "it is on the host"
            } else {
                "it was written by the server"
            };

            // The event of the claim shows no fix.
            let command = command_line!("kontiki volume recover --from-node {}", lost.as_str());
            return Err(Failure::new(
                FailureCode::Unavailable,
                format!("the newest backup of {}, of {last:.0}, was not found", claim.name),
            )
            .why(format!(
                "{place} {server}; to accept the data of {time:.0}, run `{command}`"
            )));
        }

        if matches!(claim.origin, DataOrigin::Backup { .. }) {
            self.warn_of_other_backup(&claim.name, time, last);
        }

        Ok(())
    }

    fn warn_of_other_backup(&mut self, name: &str, chosen: Timestamp, last: Timestamp) {
        let moment = self.record.request.moment();

        let at = moment
            .at
            .into_iter()
            .chain(moment.named.map(|named| named.end))
            .min();

        if last > chosen && at.is_none_or(|at| last <= at) {
            self.warn(format!(
                "{name} has a newer backup of {last:.0}, which was not found, lacks other volumes of its pods, or has what a restore has discarded"
            ));
        } else if last < chosen && at.is_none() {
            self.warn(format!(
                "the backup of {name} is newer than the last one that its volume records, of {last:.0}; check that no other cluster writes to the destination"
            ));
        }
    }

    fn search(&mut self) -> &mut DataSearch {
        self.record
            .request
            .search_mut()
            .expect("only restores and recoveries choose data")
    }
}
