//! Decides which requests are permitted, executes them, and commits the snapshots of a backup.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use rustic_core::Id;

use super::{Error, Rights};
use crate::orders::{Outcome, Snapshot};
use crate::requests::{Action, FILE_BYTES_MAX, Kind, Name, Request, id_of};
use crate::storage::{self, Storage};

/// A snapshot file has less than 1 KiB beside its tags.
const SNAPSHOT_BYTES_MAX: usize = 64 << 10;
/// A backup writes an index file every five minutes or 50,000 blobs.
const INDEX_FILES_MAX: usize = 100_000;

pub(super) struct Session {
    repositories: Vec<Offered>,
    rights: Rights,
    reported: Option<Vec<Snapshot>>,
}

struct Offered {
    storage: Arc<dyn Storage>,
    /// The index files that the `Worker` knows of. Its snapshot may use any blob in them.
    index: BTreeSet<Id>,
    snapshot: Option<(Name, Bytes)>,
}

impl Session {
    pub fn new(repositories: &[Arc<dyn Storage>], rights: Rights) -> Self {
        let offer = |storage| Offered { storage, index: BTreeSet::new(), snapshot: None };
        Self { repositories: repositories.iter().cloned().map(offer).collect(), rights, reported: None }
    }

    /// Checks a request before its content is read.
    pub fn admit(&self, request: &Request) -> Result<(), Error> {
        let Some(offered) = self.repositories.get(request.repository) else {
            return Err(Error::Refused("it names a repository that was not offered"));
        };
        let is_permitted = match (&request.action, self.rights) {
            (_, Rights::Full) => true,
            (Action::List(kind) | Action::Read(Name { kind, .. }, _), _) => *kind != Kind::Key,
            (Action::Put(name), Rights::Append) => match name.kind {
                Kind::Pack => true,
                Kind::Index => offered.index.len() < INDEX_FILES_MAX,
                Kind::Snapshot => offered.snapshot.is_none(),
                Kind::Config | Kind::Key => false,
            },
            _ => false,
        };
        let is_bounded = match &request.action {
            Action::Put(Name { kind: Kind::Snapshot, .. }) => request.bytes <= SNAPSHOT_BYTES_MAX,
            Action::Put(_) | Action::Report => request.bytes <= FILE_BYTES_MAX,
            Action::Read(_, Some(range)) if range.is_empty() => false,
            Action::Read(_, Some(range)) => {
                request.bytes == 0 && range.end - range.start <= FILE_BYTES_MAX as u64
            }
            Action::List(_) | Action::Read(_, None) | Action::Remove(_) => request.bytes == 0,
        };
        match (is_permitted, is_bounded) {
            (false, _) => Err(Error::Refused("the order does not permit it")),
            (true, false) => Err(Error::Refused("its size is out of bounds")),
            (true, true) => Ok(()),
        }
    }

    /// Executes an admitted request. The inner result is for the `Worker`, and `None` is a missing file.
    pub fn execute(&mut self, request: &Request, content: Bytes) -> Result<io::Result<Option<Bytes>>, Error> {
        let offered = &mut self.repositories[request.repository];
        let nothing = |()| Some(Bytes::new());
        Ok(match &request.action {
            Action::List(kind) => offered.list(*kind).map(Some),
            Action::Read(name, range) => match offered.storage.read(&name.path(), range.clone()) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
                read => read.map(Some),
            },
            Action::Put(name) if content.is_empty() || !name.fits(&content) => {
                return Err(Error::Refused("the name of a file is not the hash of its content"));
            }
            Action::Put(name) if name.kind == Kind::Snapshot && self.rights == Rights::Append => {
                offered.snapshot = Some((*name, content));
                Ok(nothing(()))
            }
            Action::Put(name) => offered.add(name, content).map(nothing),
            Action::Remove(name) => offered.storage.remove(&name.path()).map(nothing),
            Action::Report => {
                self.reported =
                    Some(serde_json::from_slice(&content).map_err(|_| Error::Refused("it is invalid"))?);
                Ok(nothing(()))
            }
        })
    }

    /// Ends an order that has succeeded. A backup gets all of its snapshots or none.
    pub fn finish(self, mut outcome: Outcome) -> Result<Outcome, Error> {
        if self.rights != Rights::Append {
            outcome.snapshots = self.reported.unwrap_or(outcome.snapshots);
            return Ok(outcome);
        }
        let received =
            self.repositories.iter().map(|offered| offered.snapshot.as_ref().map(|(name, _)| name.id));
        let named = outcome.snapshots.iter().map(|snapshot| snapshot.id.parse().ok());
        if !received.clone().eq(named) || received.clone().any(|id| id.is_none()) {
            return Err(Error::Refused("the result does not name one received snapshot for each volume"));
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
    fn commit(&self, created: &mut Vec<(Arc<dyn Storage>, String)>) -> Result<(), Error> {
        self.repositories.iter().try_for_each(Offered::check_index)?;
        for Offered { storage, snapshot, .. } in &self.repositories {
            let (name, content) = snapshot.clone().expect("checked by the caller");
            // A node must not get an earlier snapshot removed by sending it again.
            if !storage::exists(&**storage, &name.path()).map_err(Error::Commit)? {
                created.push((storage.clone(), name.path()));
                storage.put(&name.path(), content).map_err(Error::Commit)?;
            }
        }
        self.repositories.iter().try_for_each(Offered::check_index)
    }
}

impl Offered {
    fn list(&mut self, kind: Kind) -> io::Result<Bytes> {
        let files = self.files(kind)?;
        if kind == Kind::Index {
            self.index.extend(files.iter().map(|(id, _)| *id));
        }
        Ok(serde_json::to_vec(&files)?.into())
    }

    fn files(&self, kind: Kind) -> io::Result<Vec<(Id, u64)>> {
        let listed = self.storage.list(kind.directory())?;
        Ok(listed.into_iter().filter_map(|(path, bytes)| Some((id_of(&path)?, bytes))).collect())
    }

    fn add(&mut self, name: &Name, content: Bytes) -> io::Result<()> {
        if !storage::exists(&*self.storage, &name.path())? {
            self.storage.put(&name.path(), content)?;
        }
        if name.kind == Kind::Index {
            self.index.insert(name.id);
        }
        Ok(())
    }

    fn check_index(&self) -> Result<(), Error> {
        let present = self.files(Kind::Index).map_err(Error::Commit)?.into_iter().map(|(id, _)| id).collect();
        if self.index.is_subset(&present) { Ok(()) } else { Err(Error::Pruned) }
    }
}
