//! What `kontiki backup`, `restore` and `status` ask of a running server. Directories are those of the server's host.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use access::seal::{Bond, Keyring};
use jiff::Timestamp;
use raft_store::{Key, Object, Outcome, ProposeError, View};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::folder::{self, Backup};
use super::moment::Moment;
use super::schedule::{Backups, Schedule, Step};
use super::selection::{Effect, Selection, States};
use crate::failure::{Code, Failure};
use crate::keys::file::KeyFile;

/// The file in the data directory that names the directory of the last `kontiki backup create`.
const LAST: &str = "backup-directory";
/// A restore is computed again if one of its objects changes meanwhile.
const ATTEMPTS_MAX: usize = 20;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Request {
    /// Answers with a [`Report`].
    Report,
    /// Answers with the [`Backup`].
    Create(PathBuf),
    /// Answers with [`Restored`].
    Restore { from: Option<PathBuf>, at: Moment, selection: Selection, dry_run: bool },
}

/// The backups of the asked server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Report {
    /// The directory of the archive that is being written.
    pub archives_to: Option<PathBuf>,
    /// The time up to which this server has archived all changes.
    pub archived_until: Option<Timestamp>,
    pub last_verified: Option<Timestamp>,
    pub schedule: Option<Schedule>,
    pub directory: Option<PathBuf>,
    pub last: Option<Backup>,
    pub failure: Option<Failure>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Restored {
    /// The revision of the restored state, and when it was recorded.
    pub revision: u64,
    pub time: Timestamp,
    /// The revision that it was compared with.
    pub previous_revision: u64,
    pub objects: BTreeMap<String, Effect>,
    pub warnings: Vec<String>,
}

/// Decodes a stored object.
pub fn open(object: &Object, keyring: Option<&Keyring>) -> Option<Value> {
    let Key { resource, namespace, name } = &object.key;
    match object.sealing {
        None => serde_json::from_slice(&object.bytes).ok(),
        Some(_) => serde_json::from_slice(
            &keyring?.open(Bond { resource, namespace, name, uid: &object.uid }, &object.bytes).ok()?,
        )
        .ok(),
    }
}

fn unavailable(error: impl std::fmt::Display) -> Failure {
    Failure::new(Code::Unavailable, "the cluster did not confirm the request")
        .why(error)
        .fix("see `kontiki status`, and repeat the command")
}

fn directory(view: &View, data: &Path) -> Option<PathBuf> {
    let scheduled = Schedule::of(view).ok().flatten().map(|schedule| schedule.directory);
    scheduled.or_else(|| std::fs::read_to_string(data.join(LAST)).ok().map(PathBuf::from))
}

impl Report {
    /// Lists the backups of the server with this data directory. It blocks.
    pub fn of(backups: &Backups, data: &Path) -> Self {
        let view = backups.store.view();
        let (directory, cluster) = (directory(&view, data), folder::cluster_of(&view));
        let mut all =
            directory.iter().flat_map(|dir| folder::list(dir).unwrap_or_default()).collect::<Vec<_>>();
        all.retain(|backup| backup.cluster == cluster);
        let Step { archives_to, archived_until, failure } = backups.last_step();
        Self {
            schedule: Schedule::of(&view).unwrap_or_default(),
            directory,
            last_verified: all.iter().filter_map(|backup| backup.verified).max(),
            last: all.pop(),
            archives_to,
            archived_until,
            failure,
        }
    }
}

impl Request {
    /// Carries the request out in the server with this data directory. It blocks, so it needs a thread of its own.
    pub fn answer(self, backups: &Backups, data: &Path) -> Result<Value, Failure> {
        let (runtime, store) = (tokio::runtime::Handle::current(), &backups.store);
        let (view, current) = (store.view(), || runtime.block_on(store.linearizable()).map_err(unavailable));
        let (known, cluster) = (directory(&view, data), folder::cluster_of(&view));
        match self {
            Self::Report => Ok(json!(Report::of(backups, data))),
            Self::Create(dir) => {
                current()?;
                let backup = Backup::create(&dir, &store.frozen(), &backups.server(), false)?;
                if let Err(error) = std::fs::write(data.join(LAST), dir.as_os_str().as_encoded_bytes()) {
                    tracing::warn!(%error, "cannot record the directory of the last backup");
                }
                Ok(json!(backup))
            }
            Self::Restore { from, at, selection, dry_run } => {
                let from = from.or(known).ok_or_else(|| {
                    Failure::new(Code::NotFound, "this server has made no backup")
                        .fix("name a directory with --from")
                })?;
                let loaded = folder::load(&from, Some(&cluster), at)?;
                let keyring = Some(KeyFile::read(data)?.keyring);
                for _ in 0..ATTEMPTS_MAX {
                    let (now, then) = (current()?, loaded.state.view());
                    let plan = selection.plan(States {
                        now: &now,
                        then,
                        open: &|object| open(object, keyring.as_ref()),
                    })?;
                    let (revision, previous_revision) = (then.revision().0, now.revision().0);
                    if !dry_run && !plan.transaction.operations.is_empty() {
                        match runtime.block_on(store.propose(plan.transaction)) {
                            Ok(Outcome::Applied { first, last, .. }) => {
                                tracing::info!(?selection, revision, %first, %last, "restored objects")
                            }
                            Ok(Outcome::Refused { .. }) => continue,
                            Err(error @ ProposeError::TooLarge { .. }) => {
                                return Err(Failure::new(Code::Conflict, "nothing was restored").why(error).fix("restore the namespace's own object and the largest ones one by one first"));
                            }
                            Err(error) => return Err(unavailable(error)),
                        }
                    }
                    return Ok(json!(Restored {
                        revision,
                        time: loaded.time,
                        previous_revision,
                        objects: plan.effects,
                        warnings: plan.warnings
                    }));
                }
                Err(Failure::new(Code::Conflict, "nothing was restored")
                    .why("the objects keep changing")
                    .fix("stop their writer, and repeat the command"))
            }
        }
    }
}
