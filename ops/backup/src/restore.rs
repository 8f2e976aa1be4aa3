//! Restores the objects of a namespace, or one object, while the cluster runs. All functions block.
//!
//! A restore first waits for a linearizable read, so that it does not start from a state that no quorum has confirmed. It does
//! not stop other writers. It plans again after a conflict. What is too large for one transaction goes through the crate `journal`.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `api`, `error` | the request, the response and the error of the endpoint |
//! | `foreign` | finds a state of another cluster by its keys, and fits it to this one |

mod api;
mod error;
mod foreign;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::images::PushedImageRecord;
use command::failure::{Failure, FailureCode};
use journal::{Journal, LargeWrite, LargeWriteError};
pub use journal::{LABEL as JOURNAL_LABEL, record_name as journal_name};
use raft_store::backup::FrozenState;
use raft_store::{CommandOutcome, Key, ProposeError, Store, Transaction, View};

pub use self::api::{
    BackupKeys, PendingRestore, RequestedData, RestoreReport, ServerRestoreRequest, ServerRestoreResponse,
};
pub use self::error::RestoreError;
use self::foreign::ForeignState;
use crate::earlier::{EarlierSearch, EarlierState};
use crate::images::ImageKey;
use crate::keys::BackupKeyring;
use crate::progress::ProgressSink;
use crate::schedule::{BackupRunner, BackupSchedule};
use crate::selection::{
    KeyringCodec, RestoreEffect, RestoreSelection, RestoreSources, RestoreStates, SelectionPlan, open,
};
use crate::{default_directory, history};

/// A restore is computed again if one of its objects changes meanwhile.
const ATTEMPTS_MAX: usize = 20;

/// Returns the writes that are committed with the objects of a report, or after all of them. It is called again after a conflict.
pub type FinalWrites<'a> = &'a mut dyn FnMut(&RestoreReport) -> Result<Transaction, Failure>;

/// A restore whose earlier state is loaded.
pub struct ObjectRestore<'a> {
    store: &'a Store,
    request: &'a ServerRestoreRequest,
    selection: RestoreSelection,
    keyring: Arc<Keyring>,
    earlier: EarlierState,
    /// Set if the earlier state is that of another cluster.
    foreign: Option<ForeignState>,
    volume_destination: Option<PathBuf>,
}

impl<'a> ObjectRestore<'a> {
    /// Finds and loads the state that a request selects. `data` is the data directory of the server, and `keyring` has its
    /// encryption keys.
    pub fn find(
        backups: &'a BackupRunner,
        data: &Path,
        request: &'a ServerRestoreRequest,
        keyring: Keyring,
        progress: ProgressSink<'_>,
    ) -> Result<Self, Failure> {
        let store = &backups.store;

        // The history must have the revision that an earlier command has just printed.
        let now = current(store)?;
        let default = default_directory::find(&now, data);
        let selection = request.selection();

        let search = EarlierSearch {
            from: request.from.as_deref(),
            default: default.as_deref().or(backups.local_directory.as_deref()),
            at: request.at,
            selection: &selection,
            other_cluster: None,
            lineage: backups.last_step().backup.and_then(|backup| backup.history),
            keys: &Arc::new(BackupKeyring::new(&keyring)),
            progress,
        };

        let of_other_cluster = match &request.keys {
            Some(keys) => foreign::find(store, &search, keys, &keyring)?,
            None => None,
        };

        let (earlier, foreign) = match of_other_cluster {
            Some((earlier, foreign)) => (earlier, Some(foreign)),
            None => (EarlierState::search(store, &search)?, None),
        };

        // Without a named destination, each server looks into that of the schedule, and where the volumes were last saved.
        let is_scheduled = BackupSchedule::of(&now).is_ok_and(|schedule| schedule.is_some());

        let volume_destination = match &request.from {
            Some(from) => Some(history::directory_of(from).to_owned()),
            None if is_scheduled && foreign.is_none() => None,
            None => default,
        };

        Ok(Self {
            store,
            request,
            selection,
            keyring: Arc::new(keyring),
            earlier,
            foreign,
            volume_destination,
        })
    }

    /// The moment for the data of the volumes.
    pub fn moment(&self) -> restore_plan::RestorePoint {
        self.earlier.moment
    }

    /// The directory or URL with the backups of the volumes, unless the servers find it by themselves.
    pub fn volume_destination(&self) -> Option<&Path> {
        self.volume_destination.as_deref()
    }

    /// The password for the backups of the volumes, if those are of another cluster.
    pub fn foreign_password(&self) -> Option<&str> {
        self.foreign.as_ref()?.volume_password()
    }

    /// Plans and writes until the objects are restored. A dry run commits only the final writes.
    pub fn write(&self, final_writes: FinalWrites<'_>) -> Result<RestoreReport, RestoreError> {
        for _ in 0..ATTEMPTS_MAX {
            let now = current(self.store)?;

            let then = match &self.foreign {
                Some(foreign) => foreign.fitted(&now, self.request, &self.keyring)?,
                None => self.earlier.view.clone(),
            };

            let mut plan = self.plan(RestoreStates {
                now: &now,
                then: &then,
                open: &|object| open(object, Some(&self.keyring)),
            })?;

            let planned = std::mem::take(&mut plan.transaction);
            let mut restored = self.report(plan, &now);

            let objects = if self.request.writes_objects() {
                planned
            } else {
                Transaction::default()
            };

            let last = final_writes(&restored)?;
            let records: Vec<Key> = last.operations.iter().map(|one| one.key().clone()).collect();

            let Some(left) = tokio::runtime::Handle::current().block_on(self.commit(&now, objects, last))?
            else {
                continue;
            };

            if let Some((_, reason)) = left.iter().find(|(key, _)| records.contains(key)) {
                return Err(RestoreError::Incomplete {
                    objects: restored.objects.len(),
                    revision: restored.revision,
                    failure: Failure::new(FailureCode::Conflict, "the data is not restored").why(reason),
                });
            }

            for object in &left {
                restored.objects.remove(&restoration::shown(&object.0));
                restored.warnings.push(journal::warning(object));
            }

            return Ok(self.finish(restored));
        }

        Err(Failure::new(FailureCode::Conflict, "nothing was restored")
            .why("the objects keep changing")
            .fix("stop their writer, and repeat the command")
            .into())
    }

    /// Returns the objects that were left out, each with the reason; `None` if nothing was written, because `now` is outdated.
    async fn commit(
        &self,
        now: &View,
        objects: Transaction,
        last: Transaction,
    ) -> Result<Option<Vec<(Key, String)>>, RestoreError> {
        let mut whole = objects.clone();
        journal::append(&mut whole, last.clone());

        if whole.operations.is_empty() {
            return Ok(Some(Vec::new()));
        }

        match self.store.propose(whole).await {
            Ok(CommandOutcome::Applied { .. }) => return Ok(Some(Vec::new())),
            Ok(CommandOutcome::Refused { .. }) => return Ok(None),
            Err(ProposeError::TooLarge { .. }) => {}
            Err(error) => {
                return Err(RestoreError::Unconfirmed {
                    failure: unavailable(error),
                });
            }
        }

        let journal = Journal {
            store: self.store,
            keyring: Some(&self.keyring),
            codec: &KeyringCodec(&self.keyring),
        };

        let write = LargeWrite {
            id: &self.request.id,
            planned_on: now,
            objects,
            last,
        };

        match journal.write(write).await {
            Ok(written) => Ok(written.map(|written| written.left)),
            Err(error @ LargeWriteError::NotBegun(_)) => Err(unavailable(error).into()),
            Err(error @ LargeWriteError::Unconfirmed(_)) => {
                let failure =
                    unavailable(error).fix("see `kontiki status`, and wait with `kontiki volume wait`");
                Err(RestoreError::Unconfirmed { failure })
            }
        }
    }

    fn plan(&self, states: RestoreStates<'_>) -> Result<SelectionPlan, Failure> {
        let image_key = || ImageKey::in_state(states.now, &self.keyring);
        let backup_of = |record: &PushedImageRecord| self.earlier.backup_of(record, &image_key);

        let sources = RestoreSources {
            moment: self.earlier.moment,
            server_history: self.store,
            backup_of: &backup_of,
        };

        let mut plan = self.selection.plan(states, &sources, &self.keyring)?;

        if let Some(foreign) = &self.foreign {
            foreign.complete(&mut plan, &self.selection, states.now);
        }

        plan.warnings.extend(self.earlier.warning.clone());
        Ok(plan)
    }

    fn report(&self, plan: SelectionPlan, now: &View) -> RestoreReport {
        let previous_revision = now.revision().0;

        let replaces = plan
            .effects
            .values()
            .any(|effect| matches!(effect, RestoreEffect::Updated | RestoreEffect::Deleted));

        let of_objects = self.earlier.state.part(replaces.then_some(previous_revision));
        let has_way_back = self.request.writes_objects() && !plan.creates_scope;

        RestoreReport {
            revision: self.earlier.view.revision().0,
            time: self.earlier.state.time,
            previous_revision,
            objects: plan.effects,
            warnings: plan.warnings,
            kept_access: plan.kept_access,
            claims: plan.claims,
            named: self.earlier.moment.named,
            is_undo: plan.is_undo,
            replaces_image: plan.replaces_image,
            plan: [of_objects].into_iter().chain(plan.parts).collect(),
            undo_revision: has_way_back.then_some(previous_revision),
        }
    }

    fn finish(&self, mut restored: RestoreReport) -> RestoreReport {
        if !self.request.writes_objects() {
            return restored;
        }

        tracing::info!(
            selection = ?self.selection,
            revision = restored.revision,
            objects = restored.objects.len(),
            "restored objects"
        );

        // This server may not have applied its own transaction yet.
        if restored.undo_revision.is_none() && self.request.volumes {
            restored.undo_revision = current(self.store).ok().map(|view| view.revision().0);
        }

        restored
    }
}

/// Adds the missing objects to a backup that was taken during a large restore or undelete. Returns the lines for a report.
pub fn complete_journals(state: &mut FrozenState, keyring: Keyring) -> Result<Vec<String>, Failure> {
    let keyring = Arc::new(keyring);

    let completed = journal::complete(state, &keyring, &KeyringCodec(&keyring)).map_err(|error| {
        Failure::new(
            FailureCode::Damaged,
            "this state has only a part of a restore or an undelete",
        )
        .why(error)
        .fix("choose an earlier or a later time with --at")
    })?;

    let mut lines = Vec::new();

    for journal in completed {
        lines.push(format!(
            "configmaps/{} in kube-system was an unfinished restore or undelete, whose other objects are added",
            journal_name(&journal.id)
        ));

        for (key, reason) in journal.left {
            lines.push(format!(
                "{} is left out of it, because {reason}",
                restoration::shown(&key)
            ));
        }
    }

    Ok(lines)
}

/// The objects with every write that was acknowledged before the call.
pub(crate) fn current(store: &Store) -> Result<View, Failure> {
    tokio::runtime::Handle::current()
        .block_on(store.linearizable())
        .map_err(unavailable)
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureCode::Unavailable,
        "the cluster did not confirm the request",
    )
    .why(error)
    .fix("see `kontiki status`, and repeat the command")
}
