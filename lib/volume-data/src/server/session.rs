//! Decides which requests are permitted, executes them, and commits the snapshots of a backup.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::Id;

use super::{RepositoryAccess, SessionError};
use crate::requests::{
    FILE_BYTES_MAX, RepositoryFileKind, RepositoryFileName, StorageOperation, StorageRequest, id_of,
};
use crate::storage::{self, RepositoryStorage};
use crate::volume_commands::{ResticSnapshot, VolumeCommandOutcome};

/// A snapshot file has less than 1 KiB beside its tags.
const SNAPSHOT_BYTES_MAX: usize = 64 << 10;
/// A backup writes an index file every five minutes or 50,000 blobs.
const INDEX_FILES_MAX: usize = 100_000;

pub(super) struct RepositorySession {
    repositories: Vec<OfferedRepository>,
    rights: RepositoryAccess,
    reported: Option<Vec<ResticSnapshot>>,
}

struct OfferedRepository {
    storage: Arc<dyn RepositoryStorage>,
    /// The index files that the worker knows of. Its snapshot may use any blob in them.
    index: BTreeSet<Id>,
    snapshot: Option<(RepositoryFileName, Bytes)>,
}

impl RepositorySession {
    pub fn new(repositories: &[Arc<dyn RepositoryStorage>], rights: RepositoryAccess) -> Self {
        let offer = |storage| OfferedRepository {
            storage,
            index: BTreeSet::new(),
            snapshot: None,
        };

        Self {
            repositories: repositories.iter().cloned().map(offer).collect(),
            rights,
            reported: None,
        }
    }

    /// Checks a request before its content is read.
    pub fn admit(&self, request: &StorageRequest) -> Result<(), SessionError> {
        let Some(offered) = self.repositories.get(request.repository) else {
            return Err(SessionError::Refused(
                "it names a repository that was not offered",
            ));
        };

        let is_permitted = match (&request.action, self.rights) {
            (_, RepositoryAccess::Full) => true,
            (
                StorageOperation::List(kind) | StorageOperation::Read(RepositoryFileName { kind, .. }, _),
                _,
            ) => *kind != RepositoryFileKind::Key,
            (StorageOperation::Put(name), RepositoryAccess::Append) => match name.kind {
                RepositoryFileKind::Pack => true,
                RepositoryFileKind::Index => offered.index.len() < INDEX_FILES_MAX,
                RepositoryFileKind::Snapshot => offered.snapshot.is_none(),
                RepositoryFileKind::Config | RepositoryFileKind::Key => false,
            },
            _ => false,
        };

        let is_bounded = match &request.action {
            StorageOperation::Put(RepositoryFileName {
                kind: RepositoryFileKind::Snapshot,
                ..
            }) => request.bytes <= SNAPSHOT_BYTES_MAX,
            StorageOperation::Put(_) | StorageOperation::Report => request.bytes <= FILE_BYTES_MAX,
            StorageOperation::Read(_, Some(range)) if range.is_empty() => false,
            StorageOperation::Read(_, Some(range)) => {
                request.bytes == 0 && range.end - range.start <= FILE_BYTES_MAX as u64
            }
            StorageOperation::List(_) | StorageOperation::Read(_, None) | StorageOperation::Remove(_) => {
                request.bytes == 0
            }
        };

        match (is_permitted, is_bounded) {
            (false, _) => Err(SessionError::Refused("the order does not permit it")),
            (true, false) => Err(SessionError::Refused("its size is out of bounds")),
            (true, true) => Ok(()),
        }
    }

    /// Executes an admitted request. The inner result is for the worker, and `None` is a missing file.
    pub fn execute(
        &mut self,
        request: &StorageRequest,
        content: Bytes,
    ) -> Result<io::Result<Option<Bytes>>, SessionError> {
        let offered = &mut self.repositories[request.repository];
        let nothing = |()| Some(Bytes::new());

        Ok(match &request.action {
            StorageOperation::List(kind) => offered.list(*kind).map(Some),
            StorageOperation::Read(name, range) => match offered.storage.read(&name.path(), range.clone()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some),
            },
            StorageOperation::Put(name) if content.is_empty() || !name.fits(&content) => {
                return Err(SessionError::Refused(
                    "the name of a file is not the hash of its content",
                ));
            }
            StorageOperation::Put(name)
                if name.kind == RepositoryFileKind::Snapshot && self.rights == RepositoryAccess::Append =>
            {
                offered.snapshot = Some((*name, content));
                Ok(nothing(()))
            }
            StorageOperation::Put(name) => offered.add(name, content).map(nothing),
            StorageOperation::Remove(name) => offered.storage.remove(&name.path()).map(nothing),
            StorageOperation::Report => {
                self.reported = Some(
                    serde_json::from_slice(&content).map_err(|_| SessionError::Refused("it is invalid"))?,
                );

                Ok(nothing(()))
            }
        })
    }

    /// Ends a volume command that has succeeded. A backup gets all of its snapshots or none.
    pub fn finish(self, mut outcome: VolumeCommandOutcome) -> Result<VolumeCommandOutcome, SessionError> {
        if self.rights != RepositoryAccess::Append {
            outcome.snapshots = self.reported.unwrap_or(outcome.snapshots);
            return Ok(outcome);
        }

        let received = self
            .repositories
            .iter()
            .map(|offered| offered.snapshot.as_ref().map(|(name, _)| name.id));

        let named = outcome.snapshots.iter().map(|snapshot| snapshot.id.parse().ok());

        if !received.clone().eq(named) || received.clone().any(|id| id.is_none()) {
            return Err(SessionError::Refused(
                "the result does not name one received snapshot for each volume",
            ));
        }

        let mut created = Vec::new();
        let committed = self.commit(&mut created);

        if committed.is_err() {
            for (storage, path) in created {
                // The first error is the one to report.
                let _ = storage.remove(&path);
            }
        }

        committed.map(|()| outcome)
    }

    /// A prune removes the index files whose packs it marks, and then looks for new snapshots. This function writes the snapshots,
    /// and then looks for removed index files. If both run at once, one of them therefore notices the other.
    fn commit(&self, created: &mut Vec<(Arc<dyn RepositoryStorage>, String)>) -> Result<(), SessionError> {
        self.repositories
            .iter()
            .try_for_each(OfferedRepository::check_index)?;

        for OfferedRepository {
            storage, snapshot, ..
        } in &self.repositories
        {
            let (name, content) = snapshot.clone().expect("checked by the caller");

            // A node must not get an earlier snapshot removed by sending it again.
            if !storage::exists(&**storage, &name.path()).map_err(SessionError::Commit)? {
                created.push((storage.clone(), name.path()));
                storage.put(&name.path(), content).map_err(SessionError::Commit)?;
            }
        }

        self.repositories
            .iter()
            .try_for_each(OfferedRepository::check_index)
    }
}

impl OfferedRepository {
    fn list(&mut self, kind: RepositoryFileKind) -> io::Result<Bytes> {
        let files = self.files(kind)?;

        if kind == RepositoryFileKind::Index {
            self.index.extend(files.iter().map(|(id, _)| *id));
        }

        Ok(serde_json::to_vec(&files)?.into())
    }

    fn files(&self, kind: RepositoryFileKind) -> io::Result<Vec<(Id, u64)>> {
        let listed = self.storage.list(kind.directory())?;

        Ok(listed
            .into_iter()
            .filter_map(|(path, bytes)| Some((id_of(&path)?, bytes)))
            .collect())
    }

    fn add(&mut self, name: &RepositoryFileName, content: Bytes) -> io::Result<()> {
        if !storage::exists(&*self.storage, &name.path())? {
            self.storage.put(&name.path(), content)?;
        }

        if name.kind == RepositoryFileKind::Index {
            self.index.insert(name.id);
        }

        Ok(())
    }

    fn check_index(&self) -> Result<(), SessionError> {
        let present = self
            .files(RepositoryFileKind::Index)
            .map_err(SessionError::Commit)?
            .into_iter()
            .map(|(id, _)| id)
            .collect();

        if self.index.is_subset(&present) {
            Ok(())
        } else {
            Err(SessionError::Pruned)
        }
    }
}
