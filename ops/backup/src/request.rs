//! What `kontiki backup`, `restore` and `status` ask of a running server. Directories are those of the server's host.
//!
//! A manual backup and a restore first wait for a linearizable read, so that neither starts from a state that no quorum has
//! confirmed. A restore does not stop other writers. It plans again after a conflict, and only attempts that write nothing
//! count towards its limit.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::images::PushedImageRecord;
use command::failure::{Failure, FailureCode};
use command::machine;
use jiff::Timestamp;
use json_tree::{Value, json};
use raft_store::{Store, View};
use restore_plan::{NamedBackup, RestoreReportRow};
use serde::{Deserialize, Serialize};

use crate::batches::{self, WrittenKeys};
use crate::earlier::EarlierState;
use crate::folder::{self, Backup, LoadedState};
use crate::history::{self, RunningServer};
use crate::images::{self, ImageKey};
use crate::moment::RestoreTarget;
use crate::schedule::{BackupRunner, BackupSchedule, BackupVerification, LastScheduledRun, SavedImages};
pub use crate::selection::open;
use crate::selection::{RestoreEffect, RestoreSelection, RestoreSources, RestoreStates, RestoredClaim};
use crate::writer;

/// The file in the data directory that names the directory of the last `kontiki backup create`.
const LAST: &str = "backup-directory";
/// A restore is computed again if one of its objects changes meanwhile.
const ATTEMPTS_MAX: usize = 20;

/// What a command asks a running server to do with its backups.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BackupRequest {
    /// Lists the backups of the server, and answers with a [`BackupReport`].
    Report,
    /// Writes a manual backup into this directory, and answers with the [`Backup`].
    Create(PathBuf),
    /// Adds the pushed images to the manual backup with this name, and answers with [`SavedImages`].
    Images(PathBuf, String),
    /// Restores a namespace or one object while the cluster runs, and answers with a [`RestoreReport`].
    Restore {
        /// The directory of the backups; by default that of [`BackupReport::directory`].
        from: Option<PathBuf>,
        /// Selects the earlier state from which the objects are taken.
        at: RestoreTarget,
        /// The namespace or object that is restored.
        selection: RestoreSelection,
        /// Whether the effects are only reported.
        dry_run: bool,
    },
}

/// The backups of the asked server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupReport {
    /// The directory of the archive that is being written.
    pub archives_to: Option<PathBuf>,
    /// The time up to which this server has archived all changes.
    pub archived_until: Option<Timestamp>,
    /// When a backup in `directory` last passed `kontiki backup verify`.
    pub last_verified: Option<Timestamp>,
    /// The schedule of the cluster, if it has one.
    pub schedule: Option<BackupSchedule>,
    /// The directory of the schedule, or else that of the last backup.
    pub directory: Option<PathBuf>,
    /// The newest backup of this cluster in `directory`.
    pub last: Option<Backup>,
    /// Why the last step of the schedule failed.
    pub failure: Option<Failure>,
    /// Why `directory` cannot be listed. Credentials that allow only writes are no such failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unlisted: Option<Failure>,
    /// The name of the backup whose archive is being written, if `directory` no longer contains it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// Why the schedule cannot save the pushed images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images_failure: Option<Failure>,
    /// The regular verification, if the schedule has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<BackupVerification>,
}

/// What a restore has written, or what a dry run would write.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreReport {
    /// The revision of the state from which the objects were taken.
    pub revision: u64,
    /// When the restored state was recorded.
    pub time: Timestamp,
    /// The revision that it was compared with.
    pub previous_revision: u64,
    /// The objects that differ, by `RESOURCE/NAME`.
    pub objects: BTreeMap<String, RestoreEffect>,
    /// What the user has to know about the result, such as data that a backup does not contain.
    pub warnings: Vec<String>,
    /// The restored claims of built-in volumes.
    #[serde(default)]
    pub claims: Vec<RestoredClaim>,
    /// Set if the request names one backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub named: Option<NamedBackup>,
    /// The revision whose restore undoes this one. It is `previous_revision`, unless deleted claims or the whole selection have
    /// come back. Then only their data can be taken back, and it is the revision after their return.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_revision: Option<u64>,
    /// Whether the name of a pushed image gets an earlier image.
    #[serde(default)]
    pub replaces_image: bool,
    /// Whether the restored revision undoes an earlier restore of data.
    #[serde(default)]
    pub is_undo: bool,
    /// The parts that need no operation on volumes.
    #[serde(default)]
    pub plan: Vec<RestoreReportRow>,
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::new(
        FailureCode::Unavailable,
        "the cluster did not confirm the request",
    )
    .why(error)
    .fix("see `kontiki status`, and repeat the command")
}

fn directory(view: &View, data: &Path) -> Option<PathBuf> {
    let scheduled = BackupSchedule::of(view)
        .ok()
        .flatten()
        .map(|schedule| schedule.directory);

    let last = |dir: &Path| std::fs::read_to_string(dir.join(LAST)).ok().map(PathBuf::from);

    scheduled
        .or_else(|| last(machine::memory(data)))
        .or_else(|| last(data))
}

impl BackupReport {
    /// Lists the backups of the server with this data directory. It blocks.
    pub fn of(backups: &BackupRunner, data: &Path) -> Self {
        let view = backups.store.view();
        let directory = directory(&view, data);
        let cluster = folder::cluster_of(&view);

        let LastScheduledRun {
            archives_to,
            archived_until,
            failure,
            backup,
        } = backups.last_step();

        let open = backup.filter(|_| archives_to == directory);

        let (mut all, unlisted) = match directory.as_deref().map(|dir| (dir, folder::list(dir))) {
            Some((_, Ok(all))) => (all, None),
            Some((dir, Err(failure)))
                if failure.code() == FailureCode::Permission as u8 && crate::files::is_url(dir) =>
            {
                (open.clone().into_iter().collect::<Vec<_>>(), None)
            }
            Some((_, Err(failure))) if failure.code() != FailureCode::NotFound as u8 => {
                (Vec::new(), Some(failure))
            }
            _ => (Vec::new(), None),
        };

        all.retain(|backup| backup.cluster == cluster);

        // A backup is removed only after the next one has been written.
        let is_lost = |open: &Backup| {
            unlisted.is_none()
                && !all
                    .iter()
                    .any(|one| one.server == open.server && one.scheduled && one.revision >= open.revision)
        };

        let lost = open.filter(is_lost).map(|open| open.name);
        let verification = backups.verification();
        let passed = verification.as_ref().and_then(|own| own.passed);

        Self {
            schedule: BackupSchedule::of(&view).unwrap_or_default(),
            directory,
            images_failure: backups.images_failure(),
            verification,
            last_verified: all
                .iter()
                .filter_map(|backup| backup.verified)
                .chain(passed)
                .max(),
            last: history::newest(&all, Some(&RunningServer::of(&backups.store))).cloned(),
            archives_to,
            archived_until,
            failure,
            unlisted,
            lost,
        }
    }
}

impl BackupRequest {
    /// Carries the request out in the server with this data directory. It blocks, so it needs a thread of its own.
    /// `read_keyring` returns the encryption keys of the server, which only a restore needs.
    pub fn answer(
        self,
        backups: &BackupRunner,
        data: &Path,
        read_keyring: impl FnOnce() -> Result<Keyring, Failure>,
    ) -> Result<Value, Failure> {
        let store = &backups.store;

        match self {
            Self::Report => Ok(json!(BackupReport::of(backups, data))),
            Self::Create(dir) => {
                crate::schedule::refuse_in_copy(&current(store)?)?;
                backups.known.check(&dir)?;

                let seen = LoadedState {
                    state: store.frozen(),
                    time: Timestamp::now(),
                };

                let existing = folder::existing(&dir, &folder::cluster_of(seen.state.view()))?;
                let lineage = writer::lineage(store, &existing)?;
                let backup = Backup::begin(&dir, &seen, &RunningServer::of(store).server, lineage)?;
                backup.save()?;

                if let Err(error) = std::fs::write(
                    machine::memory(data).join(LAST),
                    dir.as_os_str().as_encoded_bytes(),
                ) {
                    tracing::warn!(%error, "cannot record the directory of the last backup");
                }

                Ok(json!(backup))
            }
            Self::Images(dir, name) => {
                backups.known.check(&dir)?;
                Ok(json!(save_images(backups, dir, name, &read_keyring()?)?))
            }
            Self::Restore {
                from,
                at,
                selection,
                dry_run,
            } => {
                let default = directory(&store.view(), data);

                // The history must have the revision that an earlier command has just printed.
                current(store)?;

                let earlier = EarlierState::find(
                    store,
                    (from.as_deref(), default.as_deref()),
                    at,
                    &selection.namespace,
                )?;

                let keyring = Arc::new(read_keyring()?);
                let mut written = WrittenKeys::default();

                match restore(store, (&earlier, &keyring), &selection, dry_run, &mut written) {
                    Ok(restored) => Ok(json!(restored)),
                    Err(failure) if written.is_empty() => Err(failure),
                    Err(failure) => Err(incomplete(&failure, written.len(), &earlier.view)),
                }
            }
        }
    }
}

fn save_images(
    backups: &BackupRunner,
    dir: PathBuf,
    name: String,
    keyring: &Keyring,
) -> Result<SavedImages, Failure> {
    let records_in = |view: &View| images::all_records(view, &|object| open(object, Some(keyring)));

    let Some(saver) = backups
        .image_saver
        .get()
        .filter(|_| !records_in(&backups.store.view()).is_empty())
    else {
        return Ok(SavedImages::default());
    };

    // Credentials that allow only writes cannot read the backup, whose state is nearly the present one.
    let backup = folder::existing(&dir, &folder::cluster_of(&backups.store.view()))?
        .into_iter()
        .find(|one| one.name == name);

    let view = backup
        .as_ref()
        .map(|backup| backup.load(RestoreTarget::Latest))
        .transpose()?;

    let records =
        records_in(&view.map_or_else(|| backups.store.view(), |loaded| loaded.state.view().clone()));

    let saved = tokio::runtime::Handle::current().block_on(saver(dir.clone(), name.clone(), records))?;

    if backup.is_some() {
        folder::amend(
            &dir,
            |backup| backup.name == name,
            |backup| backup.images.extend(saved.digests.iter().cloned()),
        )?;
    }

    Ok(saved)
}

fn current(store: &Store) -> Result<View, Failure> {
    tokio::runtime::Handle::current()
        .block_on(store.linearizable())
        .map_err(unavailable)
}

/// Plans and writes until all objects are restored. A later plan leaves alone what an earlier one has written.
fn restore(
    store: &Store,
    (earlier, keyring): (&EarlierState, &Arc<Keyring>),
    selection: &RestoreSelection,
    dry_run: bool,
    written: &mut WrittenKeys,
) -> Result<RestoreReport, Failure> {
    let then = &earlier.view;
    let mut first = None::<RestoreReport>;
    let mut attempts = 0;
    let revision = then.revision().0;

    while attempts < ATTEMPTS_MAX {
        let now = current(store)?;

        let states = RestoreStates {
            now: &now,
            then,
            open: &|object| open(object, Some(keyring)),
        };

        let backup_of =
            |record: &PushedImageRecord| earlier.backup_of(record, &|| ImageKey::in_state(&now, states.open));

        let sources = RestoreSources {
            moment: earlier.moment,
            server_history: store,
            backup_of: &backup_of,
        };

        let plan = selection.plan(states, &sources, keyring)?;

        let replaces = plan
            .effects
            .values()
            .any(|effect| matches!(effect, RestoreEffect::Updated | RestoreEffect::Deleted));

        let of_objects = earlier.state.part(replaces.then(|| now.revision().0));
        let objects = plan.effects;
        let warnings = plan.warnings;
        let before = written.len();

        let restored = match first.take().filter(|_| before > 0) {
            Some(first) => RestoreReport {
                objects: objects.into_iter().chain(first.objects).collect(),
                ..first
            },
            None => RestoreReport {
                revision,
                time: earlier.state.time,
                previous_revision: now.revision().0,
                objects,
                warnings,
                claims: plan.claims,
                named: earlier.moment.named,
                is_undo: plan.is_undo,
                replaces_image: plan.replaces_image,
                plan: [of_objects].into_iter().chain(plan.parts).collect(),
                undo_revision: (!dry_run && !plan.creates_scope).then(|| now.revision().0),
            },
        };

        if dry_run {
            return Ok(restored);
        }

        let writing = batches::write(store, plan.transaction, states, written);

        if tokio::runtime::Handle::current()
            .block_on(writing)
            .map_err(unavailable)?
        {
            tracing::info!(?selection, revision, objects = written.len(), "restored objects");

            let afterwards = || {
                current(store)
                    .ok()
                    .filter(|_| selection.with_data)
                    .map(|view| view.revision().0)
            };

            return Ok(RestoreReport {
                undo_revision: restored.undo_revision.or_else(afterwards),
                ..restored
            });
        }

        first = Some(restored);
        attempts = if written.len() > before { 0 } else { attempts + 1 };
    }

    Err(Failure::new(FailureCode::Conflict, "nothing was restored")
        .why("the objects keep changing")
        .fix("stop their writer, and repeat the command"))
}

/// A failure between the transactions of a large restore.
fn incomplete(failure: &Failure, objects: usize, then: &View) -> Failure {
    let code = if failure.code() == FailureCode::Unavailable as u8 {
        FailureCode::Unavailable
    } else {
        FailureCode::Conflict
    };

    let summary = failure.summary();

    let why = summary
        .trim_start_matches("nothing was restored: ")
        .trim_end_matches(": nothing was restored");

    Failure::new(code, format!("the restore is incomplete after {objects} objects"))
        .why(why)
        .fix(format!(
            "correct that, and repeat the command with --at rev:{}",
            then.revision()
        ))
}
