//! Reads a state from a directory of backups, for one command.
//!
//! A command asks several questions about the same files: which backup has a moment, what its state is, and what has happened
//! since. The reader remembers the listings and how far it has replayed an archive, so that it downloads a snapshot and a part
//! only once. Only the search for the moment reads a few parts beforehand.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use command::failure::{Failure, FailureCode};
use jiff::Timestamp;
use raft_store::Revision;
use restore_plan::NamedBackup;
use values::command_line;

use crate::archive::StoredArchive;
use crate::folder::{self, ArchivePosition, Backup, LoadedState, ReplayedState};
use crate::history::{self, ReadPosition, RunningServer};
use crate::keys::BackupKeyring;
use crate::moment::RestoreTarget;
use crate::progress::{DownloadMeter, ProgressSink};

/// The backups in a directory or bucket, as they were when it was opened.
pub struct BackupReader {
    /// The directory, or the description of one backup in it.
    from: PathBuf,
    /// All backups in the directory.
    backups: Vec<Backup>,
    /// Without keys, only backups of format 1 can be loaded.
    keys: Option<Arc<BackupKeyring>>,
    /// The backups of any cluster in the directory that the keys decrypt.
    encrypted: Vec<Backup>,
    /// Whether the cluster of the keys is known to encrypt its backups, whatever the directory has.
    expects_encryption: bool,
    /// The archives that were used, by their paths.
    archives: RefCell<BTreeMap<PathBuf, StoredArchive>>,
    /// The results of the searches, each with the description of its backup and its moment.
    positions: RefCell<Vec<(PathBuf, RestoreTarget, ArchivePosition)>>,
    /// The last state that was loaded, with the description of its backup.
    replayed: RefCell<Option<(PathBuf, ReplayedState)>>,
}

/// A backup, and its last state at or before a moment.
pub(crate) struct LocatedState {
    backup: Backup,
    pub(crate) position: ArchivePosition,
}

impl BackupReader {
    /// Lists the backups. `from` is a directory, or the description of one backup.
    pub fn open(from: &Path) -> Result<Self, Failure> {
        Ok(Self {
            from: from.to_owned(),
            backups: folder::list(history::directory_of(from))?,
            keys: None,
            encrypted: Vec::new(),
            expects_encryption: false,
            archives: RefCell::default(),
            positions: RefCell::default(),
            replayed: RefCell::default(),
        })
    }

    /// Loads with these keys, which get the encryption keys that the backups carry.
    #[must_use]
    pub fn with_keys(self, keys: Option<Arc<BackupKeyring>>) -> Self {
        let is_decrypted = |backup: &&Backup| {
            backup.key.is_some() && keys.as_ref().is_some_and(|keys| backup.may_open_with(keys))
        };

        Self {
            encrypted: self.backups.iter().filter(is_decrypted).cloned().collect(),
            keys,
            ..self
        }
    }

    /// Takes a backup of format 1 only by its name, also if a writer of the destination has removed all encrypted ones.
    #[must_use]
    pub fn expecting_encryption(self, expects_encryption: bool) -> Self {
        Self {
            expects_encryption,
            ..self
        }
    }

    /// The warning for a state that was just loaded from a backup of format 1.
    pub fn unauthenticated(&self) -> Option<String> {
        let replayed = self.replayed.borrow();
        let (path, _) = replayed.as_ref().filter(|(_, state)| state.key.is_none())?;

        Some(format!(
            "{} has the format of 0.5.0 and earlier, so a change by a writer of the destination is not noticed",
            path.display()
        ))
    }

    /// The highest revision at which a backup in the directory begins.
    pub fn highest(&self) -> Revision {
        Revision(self.backups.last().map_or(0, |last| last.revision))
    }

    /// Ignores the backups of all other clusters.
    pub(crate) fn retain_cluster(&mut self, cluster: &str) {
        self.backups.retain(|backup| backup.cluster == cluster);
    }

    /// Whether the reader was opened with the description of one backup.
    pub(crate) fn names_one(&self) -> bool {
        history::directory_of(&self.from) != self.from
    }

    /// Loads a state for a running server, or else for a new cluster.
    pub fn load(
        &self,
        member: Option<&RunningServer>,
        at: RestoreTarget,
        progress: ProgressSink<'_>,
    ) -> Result<LoadedState, Failure> {
        let located = self.locate(member, at)?;

        match self.replay(&located, at, progress) {
            // Each archive has the same state at a revision. The search has not seen the damage, because it skips most frames.
            Err(failure)
                if failure.code() == FailureCode::Damaged as u8
                    && matches!(at, RestoreTarget::Revision(_)) =>
            {
                let scan =
                    |backup: &Backup, at| self.with_archive(backup, |archive| backup.scan(archive, at));
                let other = self.choose(&self.from, member, at, &scan)?;

                if other.backup.path == located.backup.path {
                    return Err(failure);
                }

                self.replay(&other, at, progress)
            }
            replayed => replayed,
        }
    }

    /// Loads the last state in the directory, also if the reader was opened with one backup.
    pub fn load_latest(&self, progress: ProgressSink<'_>) -> Result<LoadedState, Failure> {
        let at = RestoreTarget::Latest;
        let directory = history::directory_of(&self.from);
        let located = self.choose(directory, None, at, &|backup, at| self.reach(backup, at))?;

        self.replay(&located, at, progress)
    }

    /// The backup that [`Self::load`] reads, and how far it leads.
    pub(crate) fn locate(
        &self,
        member: Option<&RunningServer>,
        at: RestoreTarget,
    ) -> Result<LocatedState, Failure> {
        self.choose(&self.from, member, at, &|backup, at| self.reach(backup, at))
    }

    /// The backup with which the reader was opened; `None` for a directory.
    pub fn named(&self) -> Result<Option<NamedBackup>, Failure> {
        if !self.names_one() {
            return Ok(None);
        }

        let Some(own) = self.backups.iter().find(|backup| backup.path == self.from) else {
            return Err(folder::failed(&self.from, &std::io::ErrorKind::NotFound.into()));
        };

        let end = self.reach(own, RestoreTarget::Latest)?.time;

        let later = self
            .backups
            .iter()
            .filter(|other| !other.scheduled && other.cluster == own.cluster && other.time > end);

        let next = later.map(|other| other.time).min().unwrap_or(Timestamp::MAX);

        Ok(Some(NamedBackup {
            end,
            manual_until: if own.scheduled { end } else { next },
        }))
    }

    fn choose(
        &self,
        from: &Path,
        member: Option<&RunningServer>,
        at: RestoreTarget,
        read: ReadPosition<'_>,
    ) -> Result<LocatedState, Failure> {
        let dir = history::directory_of(from);
        let shown = dir.display();

        let mut backups = self.backups.clone();
        backups.retain(|backup| dir == from || backup.path == from);
        backups.retain(|backup| member.is_none_or(|member| backup.cluster == member.cluster));

        if backups.iter().any(|backup| backup.cluster != backups[0].cluster) {
            return Err(Failure::new(
                FailureCode::Conflict,
                format!("{shown} has backups of several clusters"),
            )
            .fix("copy those of one to another directory, or name one backup with --from DIR/NAME.json"));
        }

        let Some((backup, position)) = history::find(&backups, member, at, read)? else {
            let command = command_line!("kontiki backup list {}", dir);
            return Err(Failure::new(
                FailureCode::NotFound,
                format!("no backup of this cluster in {} has that state", from.display()),
            )
            .fix(format!("see what they cover: {command}")));
        };

        if dir == from {
            self.check_not_planted(backup, at)?;
        }

        if backup.is_archive_removed && matches!(at, RestoreTarget::Time(time) if time > backup.time) {
            return Err(Failure::new(
                FailureCode::NotFound,
                format!("no backup of this cluster in {shown} has that state"),
            )
            .why("the server has given up the changes of that time, because its archives had no more room")
            .fix(format!(
                "restore the state of {:.0} with --at rev:{}",
                backup.time, backup.revision
            )));
        }

        Ok(LocatedState {
            backup: backup.clone(),
            position,
        })
    }

    /// Every writer of the destination can make up a backup of format 1, with any date. So a cluster that encrypts takes one only
    /// by its name.
    fn check_not_planted(&self, chosen: &Backup, at: RestoreTarget) -> Result<(), Failure> {
        let is_encrypting = self.expects_encryption || !self.encrypted.is_empty();

        if chosen.key.is_some() || !is_encrypting {
            return Ok(());
        }

        let if_trusted = command_line!("--from {}", chosen.path);

        let fix = match self.encrypted.iter().rfind(|backup| backup.precedes(at)) {
            Some(encrypted) => {
                let instead = command_line!("--from {}", encrypted.path);
                format!("use the encrypted one with {instead}, or, if you trust it, {if_trusted}")
            }
            None => {
                format!("if it is from before `kontiki upgrade commit` and you trust it, pass {if_trusted}")
            }
        };

        Err(Failure::new(
            FailureCode::Conflict,
            format!("the backup {} is not authenticated", chosen.name),
        )
        .why("the cluster encrypts its backups, so another writer of the destination may have made this one")
        .fix(fix))
    }

    fn reach(&self, backup: &Backup, at: RestoreTarget) -> Result<ArchivePosition, Failure> {
        let mut positions = self.positions.borrow_mut();
        let known = positions
            .iter()
            .find(|(path, moment, _)| *path == backup.path && *moment == at);

        if let Some((_, _, position)) = known {
            return Ok(position.clone());
        }

        let position = self.with_archive(backup, |archive| backup.search(archive, at))?;
        positions.push((backup.path.clone(), at, position.clone()));

        Ok(position)
    }

    /// Continues from the last loaded state if that is on the way, and otherwise begins with the snapshot.
    fn replay(
        &self,
        located: &LocatedState,
        at: RestoreTarget,
        progress: ProgressSink<'_>,
    ) -> Result<LoadedState, Failure> {
        let LocatedState { backup, position } = located;
        let end = position.bytes;

        let earlier = match self.replayed.take() {
            Some((path, state)) if path == backup.path && state.position.bytes <= end => Some(state),
            _ => None,
        };

        let bytes = match &earlier {
            Some(state) => end - state.position.bytes,
            None => backup.bytes + end,
        };

        let meter = DownloadMeter::new(&backup.name, bytes, progress);

        let keys = self.keys.as_deref();

        let start = match earlier {
            Some(state) => state,
            None => backup.read_snapshot(keys, &meter)?,
        };

        let replayed = self.with_archive(backup, |archive| {
            backup.replay(archive, start, at, end, keys, &meter)
        })?;
        let loaded = replayed.at(at);
        self.replayed.replace(Some((backup.path.clone(), replayed)));

        Ok(loaded)
    }

    fn with_archive<T>(&self, backup: &Backup, work: impl FnOnce(&StoredArchive) -> T) -> T {
        let mut archives = self.archives.borrow_mut();

        let archive = archives
            .entry(backup.archive())
            .or_insert_with_key(|path| StoredArchive::new(path.clone()));

        work(archive)
    }
}

#[cfg(test)]
mod fixture;
#[cfg(test)]
mod tests;
