//! The step of an admission that gives each claim of a restore or a recovery its data.
//!
//! If the destination is a directory, each server may see different backups, so the step compares the offers of the servers
//! and takes all backups from one of them. An automatic recovery fails if a claim has no backup or if its newest one was not
//! found, because only a user may accept that loss of data.

use std::time::Duration;

use api_objects::datasets::Dataset;
use api_objects::volume_backups::{CompletedBackup, VolumeBackupStatus};
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use restore_plan::DataChoice;

use super::{AdmissionInputs, NotAdmitted, OperationAdmission};
use crate::operations::objects::VOLUMES;
use crate::operations::plan::offers;
use crate::operations::record::{
    ClaimEntry, DataOffer, DataOrigin, DataSearch, DatasetPlacement, OperationRequest, RecoverParams,
};

/// How long a live server may take to list its backups.
const OFFER_WAIT: Duration = Duration::from_mins(2);

impl OperationAdmission<'_> {
    /// Waits for the offers of the servers, unless the nodes have the exact data.
    pub(super) fn choose_data(&mut self) -> Result<(), NotAdmitted> {
        let mut chosen = offers::choose(self.objects, &self.record, None);

        if chosen.contains(&DataChoice::Undecided) {
            let (server, offer) = self.best_offer()?;
            chosen = offers::choose(self.objects, &self.record, Some(&offer));
            self.record.server = server;
            self.search().destination = Some(offer.destination);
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
            return Err(Failure::new(FailureCode::Unavailable, format!("the newest backup of {}, of {last:.0}, was not found", claim.name))
                .why(format!(
                    "{place} {server}; to accept the data of {time:.0}, run `kontiki volume recover --from-node {lost}`"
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
