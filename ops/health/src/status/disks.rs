//! The space on a disk of this server, its trend, and the time that the disk takes to sync.

use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raft_store::MountedFileSystem;
use serde::{Deserialize, Serialize};

use super::advice::{ServerSelector, span};
use super::cached::{CachedValue, on_thread};
use super::catalog::FindingName;
use super::error::FactError;
use super::finding::HealthFinding;
use kontiki_cluster::disk_space::{FreeSpaceTrend, lacks_bytes, lacks_inodes};
use values::command_line;

/// The uses of a disk.
pub(super) const DATA: &str = "data";
pub(super) const BACKUPS: &str = "backups";
/// Every write waits for a sync, and a leader loses its role after a second.
const SLOW_SYNC: Duration = Duration::from_millis(200);
const SYNC_PROBES: usize = 3;
const MEASURING_MAX: Duration = Duration::from_secs(2);

/// A file system that a server writes to.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct ServerDisk {
    #[serde(rename = "use")]
    usage: String,
    path: PathBuf,
    free_bytes: u64,
    pub(super) total_bytes: u64,
    free_inodes: u64,
    /// 0 on a file system that creates inodes as it needs them.
    total_inodes: u64,
    /// When the space or the inodes are used up, if they decline steadily.
    full_in_seconds: Option<u64>,
    #[serde(skip)]
    pub(super) device: u64,
    #[serde(skip)]
    mount: PathBuf,
}

/// Follows one directory. Clones share the samples.
#[derive(Clone, Default)]
pub(super) struct DiskGauge {
    trend: Arc<Mutex<FreeSpaceTrend>>,
    measured: CachedValue<Result<ServerDisk, FactError>>,
}

impl DiskGauge {
    /// Measures the file system of a directory, which need not exist yet, and keeps a sample if one is due.
    pub(super) async fn measure(&self, usage: &'static str, dir: &Path) -> Result<ServerDisk, FactError> {
        let compute = || {
            let trend = self.trend.clone();
            let dir = dir.to_owned();

            on_thread(move || {
                let mut disk = measured(usage, &dir)?;
                let mut trend = trend.lock();

                disk.full_in_seconds =
                    trend.extend(disk.device, [disk.free_bytes, disk.free_inodes], Instant::now());

                Ok(disk)
            })
        };

        let measuring = tokio::time::timeout(MEASURING_MAX, self.measured.get(Duration::ZERO, compute));

        match measuring.await {
            Ok(Some(measured)) => measured,
            Ok(None) | Err(_) => Err(FactError::DiskTimedOut(MEASURING_MAX)),
        }
    }
}

fn measured(usage: &str, dir: &Path) -> io::Result<ServerDisk> {
    // The backups of a local cluster are on the machine, and its data is in the mounts of a host.
    let path = if usage == BACKUPS {
        command::machine::path(dir)?
    } else {
        dir.into()
    };

    let existing = path.ancestors().find(|path| path.exists()).unwrap_or(&path);
    let found = nix::sys::statvfs::statvfs(existing)?;

    Ok(ServerDisk {
        usage: usage.to_owned(),
        path: dir.to_owned(),
        free_bytes: MountedFileSystem::free_bytes(existing)?,
        total_bytes: found.blocks().saturating_mul(found.fragment_size()),
        free_inodes: found.files_free(),
        total_inodes: found.files(),
        device: existing.metadata()?.dev(),
        mount: MountedFileSystem::of(existing).mount,
        full_in_seconds: None,
    })
}

impl ServerDisk {
    /// The findings about little space and about the trend, with these names.
    pub(super) fn findings(
        &self,
        server: &ServerSelector,
        [low, filling]: [FindingName; 2],
    ) -> Vec<HealthFinding> {
        let free = self.free_bytes;
        let path = self.path.display();
        let disk = format!("the disk of {server} for {path}");
        let mut found = Vec::new();

        if lacks_bytes(free, self.total_bytes) {
            let what = format!(
                "{disk} has only {} of {} MiB free",
                free >> 20,
                self.total_bytes >> 20
            );

            found.push(server.finding(low, what, self.advice(server)));
        }

        if lacks_inodes(self.free_inodes, self.total_inodes) {
            let what = format!(
                "{disk} has only {} of {} inodes free",
                self.free_inodes, self.total_inodes
            );

            let listing = command_line!("sudo du -xd2 --inodes {} | sort -n | tail", self.mount);

            let fix = format!(
                "delete other files; list the directories with the most {}",
                server.run(listing)
            );

            found.push(server.finding(low, what, fix));
        }

        if let Some(seconds) = self.full_in_seconds {
            let what = format!(
                "{disk} is filling up, and is full in {} at this rate",
                span(seconds)
            );

            found.push(server.finding(filling, what, self.advice(server)));
        }

        found
    }

    pub(super) fn advice(&self, server: &ServerSelector) -> String {
        let listing = command_line!("sudo du -xhd2 {} | sort -h | tail", self.mount);

        format!(
            "delete other files, or enlarge the disk; list the largest directories {}",
            server.run(listing)
        )
    }
}

/// Writes and syncs a file in a directory. Returns the shortest time if all of several syncs were slow. It blocks.
pub(super) fn slow_sync(dir: &Path) -> io::Result<Option<Duration>> {
    let path = dir.join("sync-probe");

    let mut file = std::fs::File::options()
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(&path)?;

    std::fs::remove_file(&path)?;
    let mut shortest = Duration::MAX;

    for _ in 0..SYNC_PROBES {
        let began = Instant::now();
        file.write_all(b"\n")?;
        file.sync_data()?;
        shortest = shortest.min(began.elapsed());

        if !is_slow(shortest) {
            return Ok(None);
        }
    }

    Ok(Some(shortest))
}

pub(super) fn is_slow(sync: Duration) -> bool {
    sync >= SLOW_SYNC
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_space_is_a_small_share_and_a_small_amount() {
        for (free_gib, total_gib, free_inodes, total_inodes, count) in [
            (4, 50, 50, 100, 1),
            (4, 20, 50, 100, 0),
            (6, 900, 0, 0, 0),
            (9, 10, 4, 100, 1),
            (0, 0, 0, 0, 0),
        ] {
            let free_bytes = free_gib << 30;
            let total_bytes = total_gib << 30;

            let disk = ServerDisk {
                free_bytes,
                total_bytes,
                free_inodes,
                total_inodes,
                ..ServerDisk::default()
            };

            let found = disk.findings(
                &ServerSelector::named("a".into()),
                [FindingName::DiskSpaceLow, FindingName::DiskFillingUp],
            );

            assert_eq!(found.len(), count, "{disk:?}");
        }
    }
}
