//! Tells the node and the backups which disks are theirs, and how much of a shared one the other needs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use access::seal::Keyring;
use api_objects::directories::ROOT;
use command::disk_identity::GuardedDirectory;
use kontiki_backup::destination::KnownDirectory;
use kontiki_backup::free_space::share_disks_with_node;
use kontiki_backup::schedule::BackupRunner;
use kontiki_host::role::ServiceRole;
use nodeagent::VolumeDisk;
use raft_store::Store;

use super::{AdminPermissions, ServerConfig};

/// The folder of the backups without a schedule. It is in that of the server, where no user has backups of their own.
const LOCAL_BACKUPS: &str = "backups";

/// The backups of a server.
pub(super) fn backups(config: &ServerConfig, store: &Store, keyring: Arc<Keyring>) -> BackupRunner {
    if let Some(node) = &config.node {
        let settings = node.profile.kubelet.clone();
        let pods_dir = node.pods_dir.clone();

        share_disks_with_node(Box::new(move |capacity| {
            nodeagent::reserve_on(capacity, &settings, &pods_dir)
        }));
    }

    let known = KnownDirectory::new(config.data_dir.as_deref());
    BackupRunner::new(store.clone(), known, keyring, local_backups(config))
}

/// Local clusters and servers for tests write no backups by themselves.
fn local_backups(config: &ServerConfig) -> Option<PathBuf> {
    if config.administrator != AdminPermissions::ByRole
        || ServiceRole::installed() != Some(ServiceRole::Server)
    {
        return None;
    }

    let server_dir = std::path::absolute(config.data_dir.as_ref()?).ok()?;
    Some(server_dir.join(LOCAL_BACKUPS))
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
