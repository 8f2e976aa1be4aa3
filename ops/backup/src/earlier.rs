//! Finds the state that a running server restores, in its history or in the backups.
//!
//! The history comes first. A moment that it has needs no request to the destination of the backups, which may be slow or away.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_objects::images::PushedImageRecord;
use command::failure::{Failure, FailureCode, FailureContext as _};
use raft_store::{Feature, Store, View};
use restore_plan::{
    NamedBackup, ObjectSource, ObjectsAtRevision, RestoreCommand, RestoreInventory, RestorePoint,
    RestoreRequest, RestoreScope,
};

use crate::folder::{ArchivePosition, BackupLineage};
use crate::history::{self, RunningServer};
use crate::images::{ImageBackups, ImageKey, StoredBlobs};
use crate::keys::BackupKeyring;
use crate::moment::RestoreTarget;
use crate::progress::ProgressSink;
use crate::reader::BackupReader;
use crate::selection::RestoreSelection;
use crate::server_history::{self, RecentState};

/// What a restore looks for, and where.
pub(crate) struct EarlierSearch<'a> {
    /// The backups that the user has named. With these, and with `latest`, the history does not count.
    pub(crate) from: Option<&'a Path>,
    /// The directory of the schedule or of the last backup.
    pub(crate) default: Option<&'a Path>,
    pub(crate) at: RestoreTarget,
    pub(crate) selection: &'a RestoreSelection,
    /// The cluster whose backups count in place of those of this one.
    pub(crate) other_cluster: Option<&'a str>,
    /// The history to which the schedule of this server writes.
    pub(crate) lineage: Option<BackupLineage>,
    /// The state that is found needs only the keys that these began with.
    pub(crate) keys: &'a Arc<BackupKeyring>,
    pub(crate) progress: ProgressSink<'a>,
}

/// The state that is restored.
pub(crate) struct EarlierState {
    pub(crate) view: View,
    pub(crate) state: ObjectsAtRevision,
    pub(crate) moment: RestorePoint,
    /// Set if the state is from a backup that is not authenticated.
    pub(crate) warning: Option<String>,
    /// The destinations that may have the images, each with its blobs once they are listed.
    destinations: Vec<(PathBuf, OnceCell<StoredBlobs>)>,
}

impl EarlierState {
    /// Takes the moment from the history if that has all of it, and otherwise downloads a backup. It blocks.
    pub(crate) fn search(store: &Store, search: &EarlierSearch<'_>) -> Result<Self, Failure> {
        let recent = if search.from.is_some() || search.other_cluster.is_some() {
            Ok(None)
        } else {
            server_history::state_at(store, &search.selection.namespace, search.at)
        };

        let recent = match recent {
            Ok(Some(recent)) if search.is_answered_by(&recent) => return Ok(search.in_history(recent)),
            recent => recent.step("cannot read the history"),
        };

        let running = RunningServer::of(store);
        let member = search.other_cluster.is_none().then_some(&running);

        // A history that cannot be read matters only if the backups lack the moment.
        let readable = recent.as_ref().ok().and_then(Option::as_ref);

        match search.in_backups(store, member, readable) {
            Err(failure) if failure.code() == FailureCode::NotFound as u8 => {
                recent?.map(|recent| search.in_history(recent)).ok_or(failure)
            }
            found => found,
        }
    }

    /// The first destination that has all blobs of an image. One that cannot be listed has none.
    pub(crate) fn backup_of(
        &self,
        record: &PushedImageRecord,
        key: &dyn Fn() -> Option<ImageKey>,
    ) -> Option<PathBuf> {
        let list = |dir: &Path| {
            let listed = key().map(|key| ImageBackups::new(dir, key).stored()).transpose();

            listed
                .inspect_err(|failure| tracing::warn!(%failure, "cannot list the backups of images"))
                .ok()
                .flatten()
        };

        let has_it = |(dir, stored): &&(PathBuf, OnceCell<StoredBlobs>)| {
            stored
                .get_or_init(|| list(dir).unwrap_or_default())
                .has_image(record)
        };

        let known = self.destinations.iter().find(has_it).map(|(dir, _)| dir.clone());
        let is_other = |dir: &PathBuf| self.destinations.iter().all(|(own, _)| own != dir);

        known.or_else(|| {
            record
                .backup
                .clone()
                .filter(is_other)
                .filter(|dir| list(dir).is_some_and(|all| all.has_image(record)))
        })
    }
}

impl EarlierSearch<'_> {
    /// Whether the backups cannot have more of the moment than the history. They have Leases and Events, and the writes that a
    /// server has forgotten in a recovery or by starting from an earlier copy of its data.
    fn is_answered_by(&self, recent: &RecentState) -> bool {
        let is_rewound = self.lineage.as_ref().is_some_and(|lineage| lineage.rewinds > 0);
        let may_be_forgotten = is_rewound && matches!(self.at, RestoreTarget::Time(_));

        !recent.precedes_recovery && !may_be_forgotten && !self.selection.names_fleeting_object()
    }

    /// The state in the backups, unless that of the history is later.
    fn in_backups(
        &self,
        store: &Store,
        member: Option<&RunningServer>,
        recent: Option<&RecentState>,
    ) -> Result<EarlierState, Failure> {
        let Some(place) = self.from.or(self.default) else {
            return Err(
                Failure::new(FailureCode::NotFound, "this server has made no backup")
                    .fix("name a directory with --from, or a time that the history has with --at"),
            );
        };

        let mut reader = BackupReader::open(place)?.with_keys(Some(self.keys.clone()));

        if let Some(cluster) = self.other_cluster {
            reader.retain_cluster(cluster);
        }

        if let Some(recent) = recent
            && is_later(recent, &reader.locate(member, self.at)?.position)
        {
            return Ok(self.in_history(recent.clone()));
        }

        let loaded = reader.load(member, self.at, self.progress)?;
        let view = self.keys.resealed(loaded.state.view());

        let state = ObjectsAtRevision {
            source: ObjectSource::Backup,
            revision: view.revision().0,
            time: loaded.time,
        };

        // Upgrade from 0.5.0: until the commit, all backups are plain ones, and a warning would not help.
        let warning = if store.has(Feature::EncryptedBackups) {
            reader.unauthenticated()
        } else {
            None
        };

        Ok(EarlierState {
            warning,
            ..self.found(view, state, reader.named()?)
        })
    }

    fn in_history(&self, recent: RecentState) -> EarlierState {
        let state = described(&recent);
        self.found(recent.view, state, None)
    }

    fn found(&self, view: View, state: ObjectsAtRevision, named: Option<NamedBackup>) -> EarlierState {
        let directories = self
            .from
            .map(history::directory_of)
            .into_iter()
            .chain(self.default);

        EarlierState {
            view,
            state,
            moment: self.at.for_plan(state.time, named),
            warning: None,
            destinations: directories.map(|dir| (dir.to_owned(), OnceCell::new())).collect(),
        }
    }
}

/// An archive that goes on after the moment has it exactly. One that ends before may be older than the history.
fn is_later(recent: &RecentState, saved: &ArchivePosition) -> bool {
    let of_backup = ObjectsAtRevision {
        source: ObjectSource::Backup,
        revision: saved.revision,
        time: saved.time,
    };

    let inventory = RestoreInventory {
        objects: vec![described(recent), of_backup],
        ..RestoreInventory::default()
    };

    let request = RestoreRequest {
        command: RestoreCommand::RestoreObjects,
        scope: RestoreScope::Whole,
        moment: RestorePoint::default(),
    };

    saved.next.is_none() && restore_plan::plan(&request, &inventory).objects != Some(of_backup)
}

fn described(recent: &RecentState) -> ObjectsAtRevision {
    ObjectsAtRevision {
        source: ObjectSource::History,
        revision: recent.view.revision().0,
        time: recent.time,
    }
}
