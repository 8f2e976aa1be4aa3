//! Gives each volume a folder for [`CachedStorage`] in the directory of the server, and removes those that are no longer needed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kontiki_backup::free_space::{BackupContent, check_room};
use volume_data::cache::CachedStorage;

use super::repository::{VolumeRepository, destination, is_shared};
use crate::context::VolumeOpsContext;
use crate::inventory::VOLUMES;

const FOLDER: &str = "backup-cache";
const SWEEP_EVERY: Duration = Duration::from_hours(1);

/// The repository with its cache, for one backup. A directory needs none.
pub(super) fn of(context: &VolumeOpsContext, repository: &VolumeRepository) -> Option<Arc<CachedStorage>> {
    let own = context.server_dir.clone();

    let has_room = move |bytes| {
        rustix::fs::statfs(&*own).is_ok_and(|disk| check_room(&disk, bytes, BackupContent::Data).is_ok())
    };

    let folder = context.server_dir.join(FOLDER).join(repository.volume.as_str());

    is_shared(repository.path()).then(|| {
        Arc::new(CachedStorage::new(
            repository.storage(),
            folder,
            Box::new(has_room),
        ))
    })
}

/// Runs for as long as it is polled.
pub(super) async fn sweep(context: &VolumeOpsContext) {
    loop {
        tokio::time::sleep(SWEEP_EVERY).await;
        let state = context.state();
        let top = context.server_dir.join(FOLDER);

        let removing = move || {
            let has_bucket = destination(&state).as_deref().is_some_and(is_shared);

            let is_needed = |folder: &Path| {
                let name = folder.file_name().unwrap_or_default().to_string_lossy();
                has_bucket && state.find(VOLUMES, "", &name).is_some()
            };

            let folders: Vec<PathBuf> = top
                .read_dir()
                .into_iter()
                .flatten()
                .flatten()
                .map(|entry| entry.path())
                .collect();

            // The next sweep repeats a removal that fails.
            folders
                .iter()
                .filter(|folder| !is_needed(folder))
                .for_each(|folder| drop(std::fs::remove_dir_all(folder)));
        };

        drop(tasks::spawn_blocking(removing).await);
    }
}
