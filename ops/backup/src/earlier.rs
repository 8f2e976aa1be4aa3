//! Finds the state that a running server restores, in the backups and in its history.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};

use api_objects::images::PushedImageRecord;
use command::failure::{Failure, FailureCode, FailureContext as _};
use raft_store::{Revision, Store, View};
use restore_plan::{
    ObjectSource, ObjectsAtRevision, RestoreCommand, RestoreInventory, RestoreRequest, RestoreScope,
};

use crate::history::{self, RunningServer};
use crate::images::{ImageBackups, ImageKey, StoredBlobs};
use crate::moment::RestoreTarget;
use crate::server_history;

/// The state that is restored.
pub(crate) struct EarlierState {
    pub(crate) view: View,
    pub(crate) state: ObjectsAtRevision,
    pub(crate) moment: restore_plan::RestorePoint,
    /// The destinations that may have the images, each with its blobs once they are listed.
    destinations: Vec<(PathBuf, OnceCell<StoredBlobs>)>,
}

impl EarlierState {
    /// `default` is the directory of the schedule or of the last backup. With `from` or `latest`, the user asks for a backup.
    /// Otherwise the history counts too: it makes an undo possible without a schedule, and is later than a manual backup.
    pub(crate) fn find(
        store: &Store,
        (from, default): (Option<&Path>, Option<&Path>),
        at: RestoreTarget,
        namespace: &str,
    ) -> Result<Self, Failure> {
        let place = from.or(default).ok_or_else(|| {
            Failure::new(FailureCode::NotFound, "this server has made no backup")
                .fix("name a directory with --from, or a time that the history has with --at")
        });

        let saved = place.and_then(|place| history::locate(place, Some(&RunningServer::of(store)), at));

        // An archive that goes on after the moment has it exactly, by the clocks of most servers.
        let revision = match (at, &saved) {
            _ if from.is_some() => None,
            (_, Err(failure)) if failure.code() != FailureCode::NotFound as u8 => None,
            (RestoreTarget::Revision(revision), Err(_)) => Some(Revision(revision)),
            (RestoreTarget::Time(time), saved)
                if !saved.as_ref().is_ok_and(|(_, reach, _)| reach.next.is_some()) =>
            {
                server_history::revision_at(store, time).step("cannot read the history")?
            }
            _ => None,
        };

        let recent = revision
            .map(|revision| server_history::state_at(store, namespace, revision))
            .transpose();

        let recent = recent.step("cannot read the history")?.flatten();

        let described = |source, revision, time| ObjectsAtRevision {
            source,
            revision,
            time,
        };

        let of_history = recent
            .iter()
            .map(|(view, time)| described(ObjectSource::History, view.revision().0, *time));

        let of_backup = saved
            .iter()
            .map(|(_, reach, _)| described(ObjectSource::Backup, reach.revision, reach.time));

        let inventory = RestoreInventory {
            objects: of_history.chain(of_backup).collect(),
            ..RestoreInventory::default()
        };

        let request = RestoreRequest {
            command: RestoreCommand::RestoreObjects,
            scope: RestoreScope::Whole,
            moment: Default::default(),
        };

        let chosen = restore_plan::plan(&request, &inventory)
            .objects
            .map(|state| state.source);

        let (source, view, time) = match recent.filter(|_| chosen == Some(ObjectSource::History)) {
            Some((view, time)) => (ObjectSource::History, view, time),
            None => {
                let loaded = saved?.0.load(at)?;
                (ObjectSource::Backup, loaded.state.view().clone(), loaded.time)
            }
        };

        let moment = at.for_plan(time, from.map(history::named).transpose()?.flatten());
        let destinations = from.map(history::directory_of).into_iter().chain(default);

        let destinations = destinations
            .map(|dir| (dir.to_owned(), OnceCell::new()))
            .collect();

        Ok(Self {
            state: described(source, view.revision().0, time),
            view,
            moment,
            destinations,
        })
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
