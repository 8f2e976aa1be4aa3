//! The repositories in the folder `volumes` of a directory or an object store.
//!
//! Each volume has its own repository with its own key, so that a node cannot read the backups of other volumes. Equal data
//! in two volumes is therefore stored twice. docs/decisions/0014-volume-backups.md gives the alternatives.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use api_objects::directories;
use api_objects::ids::VolumeName;
use bytes::Bytes;
use command::failure::{Failure, FailureCode, FailureContext as _};
use jiff::{SignedDuration, Timestamp};
use kontiki_backup::files::is_url;
use kontiki_backup::folder::failed;
use kontiki_backup::schedule::BackupSchedule;
use kontiki_backup::tree::{BackupFile, BackupFolder, UNFINISHED};
use volume_data::cache::CachedStorage;
use volume_data::jobs::RepositoryTask;
use volume_data::server;
use volume_data::storage::RepositoryStorage;
use volume_data::volume_commands::{ResticSnapshot, VolumeCommandOutcome};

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

        Ok(names
            .iter()
            .filter_map(|name| self.repository(&VolumeName::new(name)).ok())
            .collect())
    }

    /// The repository of a volume, which need not exist. The name becomes a path, so only that of a built-in volume is
    /// valid.
    pub fn repository(&self, volume: &VolumeName) -> Result<VolumeRepository, Failure> {
        if !directories::is_name(volume) {
            return Err(Failure::new(
                FailureCode::Usage,
                format!("{volume} is not the name of a built-in volume"),
            ));
        }

        Ok(VolumeRepository {
            volume: volume.clone(),
            tree: BackupFolder(self.0.join(FOLDER).join(volume.as_str())),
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
            password: password.text().to_owned(),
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

        let outcome = server::run(files, &password.key(&self.volume), task, |_| {}).await;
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
    use super::*;

    #[tokio::test]
    async fn only_what_a_killed_write_has_left_and_the_files_of_restic_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let destination = VolumeBackupDestination::new(dir.path());
        assert!(destination.repository(&VolumeName::new("../pvc-a")).is_err());
        let repository = destination.repository(&VolumeName::new("pvc-a")).unwrap();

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
