//! Keeps one namespace from filling a directory of backups: it may hold four times what stays free there. The others therefore
//! always find room, and a namespace is refused only after those that hold more.
//!
//! A bucket does not tell its size, and is not divided.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use command::failure::{Failure, FailureContext as _};
use kontiki_backup::folder::failed;
use kontiki_backup::free_space::{BackupContent, check_room};
use kontiki_backup::tree::file_system;
use rustix::fs::StatFs;
use volume_data::storage::RepositoryStorage;

use super::repository::{NAMESPACE, VolumeBackupDestination, VolumeRepository};

/// A namespace may hold this multiple of the free space.
const FREE_MULTIPLE: u64 = 4;

/// What a namespace holds in a directory, while one of its backups runs.
pub(super) struct NamespaceShare {
    destination: PathBuf,
    namespace: String,
    held_bytes: AtomicU64,
}

/// A repository that takes files only within the share of its namespace.
struct LimitedStorage {
    share: Arc<NamespaceShare>,
    files: Arc<dyn RepositoryStorage>,
}

impl NamespaceShare {
    /// Counts the repositories of a backup for their namespace, also after their volumes are deleted. `capacity` is that of these
    /// volumes together. `None` for a bucket.
    pub(super) async fn measure(
        destination: &Path,
        namespace: &str,
        repositories: &[VolumeRepository],
        capacity: u64,
    ) -> Result<Option<Arc<Self>>, Failure> {
        let dir = destination.to_owned();
        let disk = tasks::spawn_blocking(move || file_system(&dir)).await;
        let disk = disk.step("cannot measure the destination")?;

        let Some(disk) = disk.map_err(|error| failed(destination, &error))? else {
            return Ok(None);
        };

        let note = note_of(namespace);

        for repository in repositories {
            if !has_note(repository, &note).await? {
                let note = note.clone();
                repository.with_tree(move |tree| tree.put(&note, b"")).await?;
            }
        }

        // On a disk with ample room, the namespace may as well hold all that is used, and no files need to be listed.
        let unit = u64::try_from(disk.f_frsize).unwrap_or(0);
        let mut held_bytes = disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(unit);

        if !has_room(&disk, held_bytes, capacity.saturating_mul(2)) {
            held_bytes = held(destination, &note).await?;
        }

        Ok(Some(Arc::new(Self {
            destination: destination.to_owned(),
            namespace: namespace.to_owned(),
            held_bytes: held_bytes.into(),
        })))
    }

    pub(super) fn limit(self: &Arc<Self>, files: Arc<dyn RepositoryStorage>) -> Arc<dyn RepositoryStorage> {
        Arc::new(LimitedStorage {
            share: self.clone(),
            files,
        })
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        let held_bytes = self.held_bytes.fetch_add(bytes, Ordering::Relaxed);

        let Some(disk) = file_system(&self.destination)? else {
            return Ok(());
        };

        check_room(&disk, bytes, BackupContent::Data)?;

        if has_room(&disk, held_bytes, bytes) {
            return Ok(());
        }

        let text = format!(
            "the destination is full for namespace {}: its backups may take {FREE_MULTIPLE} times what stays free for others",
            self.namespace
        );

        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }
}

impl RepositoryStorage for LimitedStorage {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.files.list(directory)
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.files.read(path, range)
    }

    fn put(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.share.take(content.len() as u64)?;
        self.files.put(path, content)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.files.remove(path)
    }
}

fn has_room(disk: &StatFs, held_bytes: u64, bytes: u64) -> bool {
    let for_others = held_bytes.saturating_add(bytes) / FREE_MULTIPLE;
    check_room(disk, bytes.saturating_add(for_others), BackupContent::Data).is_ok()
}

/// The size of the repositories that have a note.
async fn held(destination: &Path, note: &str) -> Result<u64, Failure> {
    let mut bytes = 0;

    for repository in VolumeBackupDestination::new(destination).repositories().await? {
        if has_note(&repository, note).await? {
            bytes += repository
                .files()
                .await?
                .iter()
                .map(|file| file.bytes)
                .sum::<u64>();
        }
    }

    Ok(bytes)
}

async fn has_note(repository: &VolumeRepository, note: &str) -> Result<bool, Failure> {
    let notes = repository.with_tree(|tree| tree.list(NAMESPACE)).await?;
    Ok(notes.iter().any(|file| file.path == note))
}

/// The path of the empty file that stands for a namespace. The files of a backup show no names.
fn note_of(namespace: &str) -> String {
    let hash = digest(&SHA256, namespace.as_bytes());
    let start = hash.as_ref().first_chunk().expect("a hash has 32 bytes");
    format!("{NAMESPACE}/{:032x}", u128::from_be_bytes(*start))
}

#[cfg(test)]
mod tests {
    use api_objects::ids::VolumeName;

    use super::*;

    #[tokio::test]
    async fn a_namespace_that_holds_too_much_is_refused_and_the_others_go_on() {
        let dir = tempfile::tempdir().unwrap();
        let destination = VolumeBackupDestination::new(dir.path());
        let repository = |volume| destination.repository(&VolumeName::new(volume), None).unwrap();

        let put = async |namespace, volume| {
            let repositories = [repository(volume)];
            let share = NamespaceShare::measure(dir.path(), namespace, &repositories, u64::MAX).await;
            let storage = share.unwrap().unwrap().limit(repositories[0].storage());
            storage.put("data/ab/pack", Bytes::from_static(b"data"))
        };

        // A file with a hole takes no space, but counts with its length. Its volume is deleted afterwards.
        put("noisy", "pvc-a").await.unwrap();
        let disk = file_system(dir.path()).unwrap().unwrap();
        let total = disk.f_blocks * u64::try_from(disk.f_frsize).unwrap();

        for part in 0..FREE_MULTIPLE {
            let file = std::fs::File::create(repository("pvc-a").path().join(format!("data/ab/{part}")));
            file.unwrap().set_len(total).unwrap();
        }

        let refusal = put("noisy", "pvc-b").await.unwrap_err().to_string();
        assert!(
            refusal.contains("the destination is full for namespace noisy"),
            "{refusal}"
        );
        put("shop", "pvc-c").await.unwrap();

        repository("pvc-a").remove().await.unwrap();
        put("noisy", "pvc-b").await.unwrap();
    }
}
