//! What `kontiki backup` and `status` ask of a running server. Directories are those of the server's host.
//!
//! A manual backup first waits for a linearizable read, so that it does not start from a state that no quorum has confirmed.

use std::path::{Path, PathBuf};

use access::seal::Keyring;
use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use json_tree::{Value, json};
use raft_store::View;
use serde::{Deserialize, Serialize};

use crate::folder::{self, Backup, LoadedState};
use crate::format::BackupEncryption;
use crate::history::{self, RunningServer};
use crate::keys::BackupKeyring;
use crate::moment::RestoreTarget;
use crate::restore::current;
use crate::schedule::{BackupRunner, BackupSchedule, BackupVerification, LastScheduledRun, SavedImages};
pub use crate::selection::open;
use crate::{default_directory, destination, images, writer};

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
    /// The directory of the schedule, or else that of the last manual backup, or else that of the server's local backups.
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
    /// The ids of the other clusters that have backups in `directory`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_clusters: Vec<String>,
    /// Why the schedule cannot save the pushed images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub images_failure: Option<Failure>,
    /// The regular verification, if the schedule has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification: Option<BackupVerification>,
    /// Why old backups cannot be removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub removal_failure: Option<Failure>,
    /// Where the unbroken archive of this server begins, if it has given up earlier changes to make room.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortened_to: Option<Timestamp>,
    /// Whether `directory` is in a bucket or on a network file system.
    #[serde(default)]
    pub is_remote: bool,
    /// Whether no exported file is known to open the backups that this server writes.
    #[serde(default)]
    pub lacks_export: bool,
}

impl BackupReport {
    /// Lists the backups of the server with this data directory. It blocks.
    pub fn of(backups: &BackupRunner, data: &Path) -> Self {
        let view = backups.store.view();
        let directory = default_directory::find(&view, data).or_else(|| backups.local_directory.clone());
        let cluster = folder::cluster_of(&view);

        let LastScheduledRun {
            archives_to,
            archived_until,
            failure,
            backup,
            removal_failure,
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

        let others = all.extract_if(.., |backup| backup.cluster != cluster);
        let mut other_clusters: Vec<_> = others.map(|backup| backup.cluster).collect();
        other_clusters.sort();
        other_clusters.dedup();

        // A backup is removed only after the next one has been written.
        let is_lost = |open: &Backup| {
            unlisted.is_none()
                && !all
                    .iter()
                    .any(|one| one.server == open.server && one.scheduled && one.revision >= open.revision)
        };

        let lost = open.filter(is_lost).map(|open| open.name);
        let verification = backups.verification();
        let running = RunningServer::of(&backups.store);
        let passed = verification.as_ref().and_then(|own| own.passed);

        Self {
            schedule: BackupSchedule::of(&view).unwrap_or_default(),
            is_remote: directory.as_deref().is_some_and(destination::is_remote),
            lacks_export: backups.lacks_export(),
            shortened_to: shortened_to(&all, &running.server),
            removal_failure,
            directory,
            images_failure: backups.images_failure(),
            verification,
            last_verified: all
                .iter()
                .filter_map(|backup| backup.verified)
                .chain(passed)
                .max(),
            last: history::newest(&all, Some(&running)).cloned(),
            archives_to,
            archived_until,
            failure,
            unlisted,
            lost,
            other_clusters,
        }
    }
}

impl BackupRequest {
    /// Carries the request out in the server with this data directory. It blocks, so it needs a thread of its own.
    /// `read_keyring` returns the encryption keys of the server, which only the images need.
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

                if existing.is_empty() {
                    destination::probe(&dir)?;
                }

                let lineage = writer::lineage(store, &existing)?;
                let server = RunningServer::of(store).server;
                let encryption = BackupEncryption::of(&backups.keyring, &seen.state);
                let backup = Backup::begin(&dir, &seen, &server, lineage, encryption.as_ref())?;
                backup.save()?;
                default_directory::record(data, &dir);

                Ok(json!(backup))
            }
            Self::Images(dir, name) => {
                backups.known.check(&dir)?;
                Ok(json!(save_images(backups, dir, name, &read_keyring()?)?))
            }
        }
    }
}

/// The time of the scheduled backup that follows the last one of a server without its archive.
fn shortened_to(backups: &[Backup], server: &str) -> Option<Timestamp> {
    let own: Vec<_> = backups
        .iter()
        .filter(|one| one.scheduled && one.server == server)
        .collect();
    let last = own.iter().rposition(|one| one.is_archive_removed)?;
    own.get(last + 1).map(|next| next.time)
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
        .map(|backup| backup.load(RestoreTarget::Latest, Some(&BackupKeyring::new(keyring))))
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
