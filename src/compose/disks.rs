//! Tells the node and the backups which disks are theirs, and how much of a shared one the other needs.

use std::path::Path;
use std::sync::Arc;

use api_objects::directories::ROOT;
use command::disk_identity::GuardedDirectory;
use kontiki_backup::destination::KnownDirectory;
use kontiki_backup::free_space::share_disks_with_node;
use kontiki_backup::schedule::BackupRunner;
use nodeagent::VolumeDisk;
use raft_store::Store;

use super::ServerConfig;

/// The backups of a server.
pub(super) fn backups(config: &ServerConfig, store: &Store) -> BackupRunner {
    if let Some(node) = &config.node {
        let settings = node.profile.kubelet.clone();
        let pods_dir = node.pods_dir.clone();

        share_disks_with_node(Box::new(move |capacity| {
            nodeagent::reserve_on(capacity, &settings, &pods_dir)
        }));
    }

    BackupRunner::new(store.clone(), KnownDirectory::new(config.data_dir.as_deref()))
}

/// The check of the directory of volumes. Its record is in the folder of the server or the agent, and ends with that.
pub(super) fn of_volumes(own_dir: &Path) -> VolumeDisk {
    let record = own_dir.join("volume-disk.json");

    let guarded = GuardedDirectory {
        purpose: "the directory of volumes",
        directory: ROOT.into(),
        record,
        is_of_machine: false,
    };

    VolumeDisk(Arc::new(move || {
        guarded
            .check()
            .map_err(|failure| format!("{}; {}", failure.summary(), failure.advice().unwrap_or_default()))?;

        // The first volume creates the directory. A full disk must not keep the others from their pods.
        if Path::new(ROOT).exists()
            && let Err(error) = guarded.adopt()
        {
            tracing::debug!(%error, "cannot record the disk of the volumes");
        }

        Ok(())
    }))
}
