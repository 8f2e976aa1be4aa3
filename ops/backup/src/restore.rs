//! Restores the objects of a namespace, or one object, while the cluster runs. All functions block.
//!
//! A restore first waits for a linearizable read, so that it does not start from a state that no quorum has confirmed. It does
//! not stop other writers. It plans again after a conflict, and only attempts that write nothing count towards its limit.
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
use raft_store::{Store, Transaction, View};

pub use self::api::{
    BackupKeys, PendingRestore, RequestedData, RestoreReport, ServerRestoreRequest, ServerRestoreResponse,
};
pub use self::error::RestoreError;
use self::foreign::ForeignState;
use crate::batches::{self, WrittenKeys};
use crate::earlier::{EarlierSearch, EarlierState};
use crate::images::ImageKey;
use crate::keys::BackupKeyring;
use crate::progress::ProgressSink;
use crate::schedule::{BackupRunner, BackupSchedule};
use crate::selection::{RestoreEffect, RestoreSelection, RestoreSources, RestoreStates, SelectionPlan, open};
use crate::{default_directory, history};

/// A restore is computed again if one of its objects changes meanwhile.
const ATTEMPTS_MAX: usize = 20;

/// Returns the writes that are committed together with the last objects of a report. It is called again after a conflict.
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

    /// Plans and writes until all objects are restored. A dry run commits only the final writes.
    pub fn write(&self, final_writes: FinalWrites<'_>) -> Result<RestoreReport, RestoreError> {
        let mut written = WrittenKeys::default();

        match self.write_parts(final_writes, &mut written) {
            Err(error) if !written.is_empty() => Err(RestoreError::Incomplete {
                objects: written.len(),
                revision: self.earlier.view.revision().0,
                failure: error.into(),
            }),
            result => result,
        }
    }

    /// A later plan leaves alone what an earlier one has written.
    fn write_parts(
        &self,
        final_writes: FinalWrites<'_>,
        written: &mut WrittenKeys,
    ) -> Result<RestoreReport, RestoreError> {
        let mut first = None::<RestoreReport>;
        let mut attempts = 0;

        while attempts < ATTEMPTS_MAX {
            let now = current(self.store)?;

            let then = match &self.foreign {
                Some(foreign) => foreign.fitted(&now, self.request, &self.keyring)?,
                None => self.earlier.view.clone(),
            };

            let states = RestoreStates {
                now: &now,
                then: &then,
                open: &|object| open(object, Some(&self.keyring)),
            };

            let mut plan = match self.plan(states) {
                Ok(plan) => plan,
                Err(refusal) if written.is_empty() => return Err(refusal.into()),
                Err(refusal) => return Err(refusal.why("the rest was not restored").into()),
            };

            let planned = std::mem::take(&mut plan.transaction);
            let before = written.len();

            let restored = match first.take() {
                Some(first) if before > 0 => RestoreReport {
                    objects: plan.effects.into_iter().chain(first.objects).collect(),
                    ..first
                },
                _ => self.report(plan, &now),
            };

            let objects = if self.request.writes_objects() {
                planned
            } else {
                Transaction::default()
            };

            let last = final_writes(&restored)?;
            let writing = batches::write(self.store, objects, last, states, written);

            let is_written = tokio::runtime::Handle::current()
                .block_on(writing)
                .map_err(|error| RestoreError::Unconfirmed {
                    failure: unavailable(error),
                })?;

            if is_written {
                return Ok(self.finish(restored));
            }

            first = Some(restored);
            attempts = if written.len() > before { 0 } else { attempts + 1 };
        }

        let what = if written.is_empty() {
            "nothing was restored"
        } else {
            "the rest was not restored"
        };

        Err(Failure::new(FailureCode::Conflict, what)
            .why("the objects keep changing")
            .fix("stop their writer, and repeat the command")
            .into())
    }

    fn plan(&self, states: RestoreStates<'_>) -> Result<SelectionPlan, Failure> {
        let image_key = || ImageKey::in_state(states.now, states.open);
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
