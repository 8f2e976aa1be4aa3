//! Finds the data that an undo gives back, and refuses the undo before any object is written if that data is out of reach.

use api_objects::kept::DatasetLineage;
use command::failure::{Failure, FailureCode};
use raft_store::Key;
use restore_plan::{CurrentVolume, UndoObstacle, UndoRefusal, VolumeStates};

use super::volumes::{CLAIMS, VOLUMES, tree};
use super::{RestoreSelection, RestoreSources, RestoreStates, SelectionPlan};

impl SelectionPlan {
    /// If the moment undoes a restore, notes in each claim the dataset that was replaced. The operation on the volumes then
    /// takes that dataset or fails, whatever happens to the claim meanwhile.
    pub(super) fn prepare_undo(
        &mut self,
        selection: &RestoreSelection,
        sources: &RestoreSources<'_>,
        states: RestoreStates<'_>,
    ) -> Result<(), Failure> {
        let namespace = selection.namespace.as_str();
        let moment = sources.moment;

        if !selection.with_data {
            return Ok(());
        }

        let Some(revision) = moment.revision else {
            return Ok(());
        };

        let refuse = |refusal: UndoRefusal| {
            Failure::new(FailureCode::Conflict, refusal.what(namespace))
                .why(format!("{}; nothing was restored", refusal.obstacle))
                .fix(refusal.fix(namespace, moment))
        };

        let mut is_undo = false;

        for claim in &mut self.claims {
            let last = claim
                .volume
                .as_ref()
                .and_then(|name| last_lineage(name, sources, states));

            let Some((then, last)) = claim.then.as_ref().zip(last) else {
                continue;
            };

            let lineage = restore_plan::lineage_for_undo(then, last, revision).map_err(|obstacle| {
                let claim = claim.name.clone();
                refuse(UndoRefusal { claim, obstacle })
            })?;

            if lineage.is_some() {
                claim.then = lineage;
                is_undo = true;
            }
        }

        if !is_undo {
            return Ok(());
        }

        let volumes = self.volume_states(namespace, states).concat();

        // Such a claim would come back without a volume.
        let is_lost = |volume: &&VolumeStates| {
            matches!(volume.present, CurrentVolume::Other)
                && !restore_plan::is_undo(volume, moment)
                && states.now.find(CLAIMS, namespace, &volume.claim).is_none()
        };

        let lost = volumes.iter().find(is_lost).map(|volume| UndoRefusal {
            claim: volume.claim.clone(),
            obstacle: UndoObstacle::Reassigned,
        });

        match restore_plan::undo_refusal(&volumes, moment).or(lost) {
            Some(refusal) => Err(refuse(refusal)),
            None => Ok(()),
        }
    }
}

/// The datasets that a volume has had until now, or until its deletion.
fn last_lineage(
    name: &str,
    sources: &RestoreSources<'_>,
    states: RestoreStates<'_>,
) -> Option<DatasetLineage> {
    let key = Key::new(VOLUMES, "", name);
    let deleted = || (states.open)(&sources.server_history.last_version(&key)?.object);

    DatasetLineage::of(&tree(states, states.now, &key).or_else(deleted)?)
}
