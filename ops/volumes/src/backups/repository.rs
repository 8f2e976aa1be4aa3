//! The repositories in the folder `volumes` of a directory or an object store.
//!
//! Each volume has its own repository with its own key, so that a node cannot read the backups of other volumes. Equal data
//! in two volumes is therefore stored twice. docs/decisions/0014-volume-backups.md gives the alternatives.
//!
//! The key of a repository cannot be changed. So after a replacement of the backup key, the backups of `volumes/NAME` continue in
//! `volumes/NAME.KEY`, and a restore chooses among the backups of both.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_objects::directories;
use api_objects::ids::{SnapshotId, VolumeName};
use bytes::Bytes;
use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::{SignedDuration, Timestamp};
use kontiki_backup::files::is_url;
use kontiki_backup::folder::failed;
use kontiki_backup::keys::is_backup_key;
use kontiki_backup::schedule::BackupSchedule;
use kontiki_backup::tree::{BackupFile, BackupFolder, UNFINISHED};
use volume_data::cache::CachedStorage;
use volume_data::jobs::RepositoryTask;
use volume_data::server;
use volume_data::storage::RepositoryStorage;
use volume_data::volume_commands::{RepositoryKey, ResticSnapshot, VolumeCommandOutcome};

use super::password::RepositoryPassword;
use crate::inventory::DecryptingView;

/// The folder of the repositories in a destination.
const FOLDER: &str = "volumes";
/// The folder of a repository with one file for each backup.
pub(super) const SNAPSHOTS: &str = "snapshots";
/// The folder of a repository with the note that its volume is deleted. restic ignores it.
pub(super) const DELETED: &str = "deleted";
/// The folder of a repository with an empty note for each file that a verification has found damaged, under the path of that file.
pub(super) const DAMAGED: &str = "damaged";
/// The folder of a repository with an empty note for the namespace whose share it takes.
pub(super) const NAMESPACE: &str = "namespace";
/// A file that is unfinished after this time belongs to a process that was killed.
const WRITE_MAX: SignedDuration = SignedDuration::from_hours(1);

/// The directory or URL of backups.
#[derive(Clone, Debug)]
pub struct VolumeBackupDestination(PathBuf);

/// The backups of one volume in a destination. It need not exist.
#[derive(Clone, Debug)]
pub struct VolumeRepository {
    /// The name of the PersistentVolume.
    pub volume: VolumeName,
    /// The backup key whose password opens it; `None` for the first password.
    key_id: Option<String>,
    tree: BackupFolder,
}

/// The files of a repository as a worker uses them.
struct RepositoryFiles {
    tree: BackupFolder,
    keeps_reserve: bool,
}

/// The directory or URL of the schedule.
pub fn destination(state: &DecryptingView) -> Option<PathBuf> {
    Some(BackupSchedule::of(state).ok()??.directory)
}

/// Whether all servers are sure to see the same files in a destination.
pub fn is_shared(destination: &Path) -> bool {
    is_url(destination)
}

impl VolumeBackupDestination {
    /// Nothing is read yet.
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    /// All repositories, by the names of their volumes.
    pub async fn repositories(&self) -> Result<Vec<VolumeRepository>, Failure> {
        let names = blocking(&BackupFolder(self.0.join(FOLDER)), BackupFolder::folders).await?;

        let repository = |name: &String| match name.split_once('.') {
            None => self.repository(&VolumeName::new(name), None).ok(),
            Some((volume, key_id)) if is_backup_key(key_id) => {
                self.repository(&VolumeName::new(volume), Some(key_id)).ok()
            }
            Some(_) => None,
        };

        Ok(names.iter().filter_map(repository).collect())
    }

    /// The backups of a volume in all of its repositories, the oldest first.
    pub async fn snapshots(
        &self,
        volume: &VolumeName,
        password: &RepositoryPassword,
    ) -> Result<Vec<ResticSnapshot>, Failure> {
        let mut snapshots = Vec::new();

        for repository in self.repositories_of(volume, password)? {
            snapshots.extend(repository.snapshots(password).await?);
        }

        snapshots.sort_by_key(|snapshot| snapshot.time);
        Ok(snapshots)
    }

    /// The repository that has a backup. If none has it, that is the first one.
    pub(super) async fn repository_with(
        &self,
        volume: &VolumeName,
        snapshot: &SnapshotId,
        password: &RepositoryPassword,
    ) -> Result<VolumeRepository, Failure> {
        for repository in self.repositories_of(volume, password)? {
            if repository.key_id.is_some() && repository.has_snapshot(snapshot).await? {
                return Ok(repository);
            }
        }

        self.repository(volume, None)
    }

    /// The repository that gets the new backups of a volume.
    pub(super) fn current_repository(
        &self,
        volume: &VolumeName,
        password: &RepositoryPassword,
    ) -> Result<VolumeRepository, Failure> {
        let last = password.all().later.last();
        self.repository(volume, last.map(|password| &*password.key_id))
    }

    /// The repository of a volume for each password, the oldest first. They need not exist.
    pub(super) fn repositories_of(
        &self,
        volume: &VolumeName,
        password: &RepositoryPassword,
    ) -> Result<Vec<VolumeRepository>, Failure> {
        let mut repositories = vec![self.repository(volume, None)?];

        for later in &password.all().later {
            repositories.push(self.repository(volume, Some(&later.key_id))?);
        }

        Ok(repositories)
    }

    /// The repository of a volume for the password of a backup key, or for the first password. It need not exist. The name
    /// becomes a path, so only that of a built-in volume is valid.
    pub(super) fn repository(
        &self,
        volume: &VolumeName,
        key_id: Option<&str>,
    ) -> Result<VolumeRepository, Failure> {
        if !directories::is_name(volume) {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{volume} is not the name of a built-in volume"),
            ));
        }

        Ok(VolumeRepository {
            volume: volume.clone(),
            key_id: key_id.map(str::to_owned),
            tree: BackupFolder(self.0.join(FOLDER).join(folder_name(volume, key_id))),
        })
    }

    /// Whether its files are lost together with this host. In doubt, they are.
    pub async fn is_on_this_host(&self) -> bool {
        let is_remote = |tree: &BackupFolder| Ok(kontiki_backup::destination::is_remote(&tree.0));

        !blocking(&BackupFolder(self.0.clone()), is_remote)
            .await
            .unwrap_or(false)
    }
}

impl VolumeRepository {
    /// The directory or URL that restic takes as `--repo`.
    pub fn path(&self) -> &Path {
        &self.tree.0
    }

    /// The last part of its path.
    pub fn name(&self) -> String {
        folder_name(&self.volume, self.key_id.as_deref())
    }

    /// Whether the passwords include the one that its name asks for. That may still be the password of another cluster.
    pub fn is_covered_by(&self, password: &RepositoryPassword) -> bool {
        password.find(self.key_id.as_deref()).is_some()
    }

    /// Derives the key that opens only this repository. A node gets this key instead of the password.
    pub(super) fn key(&self, password: &RepositoryPassword) -> Result<RepositoryKey, Failure> {
        Ok(RepositoryKey::derive(self.own_password(password)?, &self.volume))
    }

    fn own_password<'a>(&self, password: &'a RepositoryPassword) -> Result<&'a str, Failure> {
        password.find(self.key_id.as_deref()).ok_or_else(|| {
            Failure::new(
                FailureCode::Permission,
                format!("cannot open {}", self.path().display()),
            )
            .why("it was written after the key of the backups was replaced")
            .fix("pass the newest file of `kontiki backup export-keys` with --keys")
        })
    }

    pub(super) async fn has_snapshot(&self, id: &SnapshotId) -> Result<bool, Failure> {
        let files = self.backup_files().await?;
        Ok(files.iter().any(|file| file.path.ends_with(id.as_str())))
    }

    /// Whether it has been created. Some object stores keep listing a folder that has no files.
    pub(super) async fn exists(&self) -> Result<bool, Failure> {
        Ok(self.files().await?.iter().any(|file| file.path == "config"))
    }

    /// Lists the backups, the oldest first. A repository that does not exist has none.
    pub async fn snapshots(&self, password: &RepositoryPassword) -> Result<Vec<ResticSnapshot>, Failure> {
        if self.backup_files().await?.is_empty() {
            return Ok(Vec::new());
        }

        Ok(self.execute(password, RepositoryTask::Snapshots).await?.snapshots)
    }

    /// The file of each backup, which can be listed without the password.
    pub async fn backup_files(&self) -> Result<Vec<BackupFile>, Failure> {
        self.with_tree(|tree| tree.list(SNAPSHOTS)).await
    }

    /// Lists the files of all kinds, which needs no password.
    pub async fn files(&self) -> Result<Vec<BackupFile>, Failure> {
        self.with_tree(|tree| tree.list("")).await
    }

    /// The paths of the files that a verification has found damaged since the last backup.
    pub(super) async fn suspects(&self) -> Result<Vec<String>, Failure> {
        let notes = self.with_tree(|tree| tree.list(DAMAGED)).await?;
        let path = |note: BackupFile| Some(note.path.split_once('/')?.1.to_owned());

        Ok(notes.into_iter().filter_map(path).collect())
    }

    /// Makes the repository ready for a backup: creates it, or repairs it so that the backup uploads what the destination has lost.
    /// Returns the warnings about that.
    pub(super) async fn prepare(
        &self,
        password: &RepositoryPassword,
        cache: Option<Arc<CachedStorage>>,
    ) -> Result<Vec<String>, Failure> {
        self.with_tree(remove_unfinished).await?;
        let suspects = self.suspects().await?;

        // The cache may have a good copy of a damaged file.
        let storage: Arc<dyn RepositoryStorage> = match cache {
            Some(cache) if suspects.is_empty() => cache,
            _ => self.storage_without_reserve(),
        };

        let task = RepositoryTask::Prepare {
            password: self.own_password(password)?.to_owned(),
            suspects: suspects.clone(),
        };

        let outcome = self.execute_in(storage, password, task).await?;

        for path in suspects {
            self.with_tree(move |tree| tree.remove(&format!("{DAMAGED}/{path}")))
                .await?;
        }

        Ok(outcome.warnings)
    }

    /// The storage that answers the requests of a node. Writes through it leave the reserve of the disk free.
    pub(super) fn storage(&self) -> Arc<dyn RepositoryStorage> {
        Arc::new(RepositoryFiles {
            tree: self.tree.clone(),
            keeps_reserve: true,
        })
    }

    /// Executes a task in a worker on this host.
    pub(super) async fn execute(
        &self,
        password: &RepositoryPassword,
        task: RepositoryTask,
    ) -> Result<VolumeCommandOutcome, Failure> {
        self.execute_in(self.storage_without_reserve(), password, task)
            .await
    }

    /// The storage for what must also work on a full disk, such as a removal and its lock.
    pub(super) fn storage_without_reserve(&self) -> Arc<dyn RepositoryStorage> {
        Arc::new(RepositoryFiles {
            tree: self.tree.clone(),
            keeps_reserve: false,
        })
    }

    async fn execute_in(
        &self,
        files: Arc<dyn RepositoryStorage>,
        password: &RepositoryPassword,
        task: RepositoryTask,
    ) -> Result<VolumeCommandOutcome, Failure> {
        let verb = match task {
            RepositoryTask::Prepare { .. } => "prepare",
            RepositoryTask::Prune { .. } => "remove backups from",
            RepositoryTask::Snapshots | RepositoryTask::Verify(_) => "read",
        };

        let outcome = server::run(files, &self.key(password)?, task, |_| {}).await;
        let what = format!("cannot {verb} {}", self.path().display());

        match outcome {
            Err(server::SessionError::Damaged(why)) => Err(Failure::new(FailureCode::Damaged, what).why(why)),
            outcome => outcome.step(&what),
        }
    }

    /// Removes all files. After an interruption, the password still opens the rest, and no backup lacks its data.
    pub(super) async fn remove(&self) -> Result<(), Failure> {
        self.with_tree(|tree| {
            for folder in [
                SNAPSHOTS, "index", "data", "locks", DAMAGED, UNFINISHED, NAMESPACE, "keys",
            ] {
                tree.list(folder)?
                    .iter()
                    .try_for_each(|file| tree.remove(&file.path))?;
            }

            tree.remove("config")?;

            tree.list(DELETED)?
                .iter()
                .try_for_each(|file| tree.remove(&file.path))?;

            tree.remove_empty()
        })
        .await
    }

    /// Works on its files in a thread that may block.
    pub(super) async fn with_tree<T: Send + 'static>(
        &self,
        work: impl FnOnce(&BackupFolder) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        blocking(&self.tree, work).await
    }
}

impl RepositoryStorage for RepositoryFiles {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        Ok(self
            .tree
            .list(directory)?
            .into_iter()
            .map(|file| (file.path, file.bytes))
            .collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.tree.read(path, range)
    }

    fn put(&self, path: &str, content: Bytes) -> io::Result<()> {
        if self.keeps_reserve {
            self.tree.put_leaving_room(path, &content)
        } else {
            self.tree.put(path, &content)
        }
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.tree.remove(path)
    }
}

fn folder_name(volume: &VolumeName, key_id: Option<&str>) -> String {
    match key_id {
        Some(key_id) => format!("{volume}.{key_id}"),
        None => volume.to_string(),
    }
}

async fn blocking<T: Send + 'static>(
    tree: &BackupFolder,
    work: impl FnOnce(&BackupFolder) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let own = tree.clone();
    let done = tasks::spawn_blocking(move || work(&own)).await;

    done.unwrap_or_else(|error| Err(io::Error::other(error)))
        .map_err(|error| failed(&tree.0, &error))
}

fn remove_unfinished(tree: &BackupFolder) -> io::Result<()> {
    if is_url(&tree.0) {
        return Ok(());
    }

    let is_left = |file: &&BackupFile| Timestamp::now().duration_since(file.modified) > WRITE_MAX;

    tree.list(UNFINISHED)?
        .iter()
        .filter(is_left)
        .try_for_each(|file| tree.remove(&file.path))
}

#[cfg(test)]
mod tests {
    use kontiki_backup::passwords::DataPasswords;

    use super::*;

    #[tokio::test]
    async fn a_later_password_has_a_repository_with_another_key() {
        let dir = tempfile::tempdir().unwrap();
        let destination = VolumeBackupDestination::new(dir.path());
        let volume = VolumeName::new("pvc-a");
        let leaked = RepositoryPassword::new(DataPasswords::parse("first"));
        let replaced = RepositoryPassword::new(DataPasswords::parse("first\nbackup2x00 second"));

        let earlier = destination.current_repository(&volume, &leaked).unwrap();
        let later = destination.current_repository(&volume, &replaced).unwrap();
        earlier.tree.put("snapshots/aa", b"x").unwrap();
        later.tree.put("snapshots/bb", b"x").unwrap();

        assert_eq!(
            earlier.key(&replaced).unwrap(),
            RepositoryKey::derive("first", "pvc-a")
        );
        assert_eq!(
            later.key(&replaced).unwrap(),
            RepositoryKey::derive("second", "pvc-a")
        );
        assert!(later.key(&leaked).is_err());

        let listed = destination.repositories().await.unwrap();
        assert_eq!(listed.len(), 2);
        assert!(listed.iter().all(|repository| repository.volume == volume));

        for (id, name) in [("aa", "pvc-a"), ("bb", "pvc-a.backup2x00")] {
            let id = SnapshotId::new(id);
            let found = destination.repository_with(&volume, &id, &replaced).await;
            assert_eq!(found.unwrap().name(), name);
        }
    }

    #[tokio::test]
    async fn only_what_a_killed_write_has_left_and_the_files_of_restic_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let destination = VolumeBackupDestination::new(dir.path());
        assert!(
            destination
                .repository(&VolumeName::new("../pvc-a"), None)
                .is_err()
        );
        let repository = destination.repository(&VolumeName::new("pvc-a"), None).unwrap();

        for path in [
            "config",
            "data/ab/abc",
            "snapshots/d",
            "unfinished/new",
            "unfinished/old",
            "notes",
        ] {
            repository.tree.put(path, b"x").unwrap();
        }

        let old = std::fs::File::open(repository.path().join("unfinished/old")).unwrap();
        old.set_modified(std::time::UNIX_EPOCH).unwrap();
        let paths = |files: Vec<BackupFile>| files.into_iter().map(|file| file.path).collect::<Vec<_>>();
        remove_unfinished(&repository.tree).unwrap();

        assert_eq!(
            paths(repository.tree.list(UNFINISHED).unwrap()),
            ["unfinished/new"]
        );

        assert!(repository.remove().await.is_err());
        assert_eq!(paths(repository.files().await.unwrap()), ["notes"]);
        repository.tree.remove("notes").unwrap();
        repository.remove().await.unwrap();
        assert!(destination.repositories().await.unwrap().is_empty());
    }
}
