//! The disk of the data directory: free space, and how long it takes to write safely.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

use raft_store::{FREE_BYTES_MIN, MountedFileSystem};

use crate::finding::HostFinding;

const NAME: &str = "disk";
const GIBIBYTE: u64 = 1 << 30;
/// Free space below which a node soon has no room for images and logs.
const FREE_BYTES_WARNING: u64 = 5 * GIBIBYTE;
/// Each write of the cluster waits for a sync on a majority of the servers. Beyond this time, elections become likely under
/// load.
const SYNC_WARNING: Duration = Duration::from_millis(50);
/// Number of measured syncs. On a slow disk, fewer are measured.
const SYNCS: usize = 100;
const MEASURE_MAX: Duration = Duration::from_secs(2);
/// The size of a usual entry of the log.
const ENTRY_BYTES: usize = 2048;

/// `is_new` says whether the directory has no data yet. A server with data starts on a full disk.
pub(super) fn check(data_dir: &Path, is_new: bool) -> Vec<HostFinding> {
    // The directory is created later.
    let dir = data_dir
        .ancestors()
        .find(|dir| dir.is_dir())
        .unwrap_or(Path::new("/"));

    let volume = MountedFileSystem::of(dir);
    let place = format!("{} ({volume})", data_dir.display());

    let space = match MountedFileSystem::free_bytes(dir) {
        Ok(free) if free < FREE_BYTES_MIN && is_new => HostFinding::fail(
            NAME,
            format!(
                "{place} has {} free; a new server needs {}",
                human(free),
                human(FREE_BYTES_MIN)
            ),
            "delete files, or choose a directory on another disk with --data-dir",
        ),
        Ok(free) if free < FREE_BYTES_WARNING => HostFinding::warn(
            NAME,
            format!("{place} has only {} free for data, images and logs", human(free)),
            "delete files, or choose a directory on another disk with --data-dir",
        ),
        Ok(free) => HostFinding::ok(NAME, format!("{place} has {} free", human(free))),
        Err(error) => HostFinding::fail(
            NAME,
            format!("cannot read the free space of {place}: {error}"),
            "mount it",
        ),
    };

    vec![space, sync(dir)]
}

fn sync(dir: &Path) -> HostFinding {
    const NAME: &str = "fsync";

    match measure(dir) {
        Ok(times) => {
            let slowest = times.get(times.len() * 99 / 100).copied().unwrap_or_default();

            let text = format!(
                "a synced write takes up to {slowest:.1?} (99 % of {})",
                times.len()
            );

            match slowest > SYNC_WARNING {
                true => HostFinding::warn(
                    NAME,
                    text,
                    "use a local SSD for --data-dir; each write of the cluster waits for it",
                ),
                false => HostFinding::ok(NAME, text),
            }
        }
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            HostFinding::ok(NAME, "synced writes are measured for root only")
        }
        Err(error) => HostFinding::fail(
            NAME,
            format!("cannot write to {}: {error}", dir.display()),
            "make the directory writable, or choose another one with --data-dir",
        ),
    }
}

/// The durations of synced writes to a new file, the shortest first.
fn measure(dir: &Path) -> io::Result<Vec<Duration>> {
    let path = dir.join(format!(".kontiki-check-{}", std::process::id()));
    let began = Instant::now();

    let written = || -> io::Result<Vec<Duration>> {
        let mut file = File::create_new(&path)?;
        let mut times = Vec::with_capacity(SYNCS);

        while times.len() < SYNCS && began.elapsed() < MEASURE_MAX {
            let began = Instant::now();
            file.write_all(&[7; ENTRY_BYTES])?;
            file.sync_data()?;
            times.push(began.elapsed());
        }

        times.sort_unstable();
        Ok(times)
    };

    let times = written();

    // Missing if it could not be created.
    let _ = std::fs::remove_file(&path);
    times
}

fn human(bytes: u64) -> String {
    match bytes / GIBIBYTE {
        0 => format!("{} MiB", bytes >> 20),
        gibibytes => format!("{gibibytes} GiB"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::HostCheckResult;

    #[test]
    fn a_missing_directory_is_measured_at_its_parent() {
        let dir = std::env::temp_dir().join("kontiki-no-such-directory/data");
        let findings = check(&dir, true);
        assert_eq!(findings.len(), 2);

        assert!(
            findings[0].message.contains("kontiki-no-such-directory"),
            "{findings:?}"
        );

        assert!(findings[1].message.contains("synced write"), "{findings:?}");
        assert!(!dir.exists());
        let refused = check(Path::new("/proc/1"), true);
        assert_ne!(refused[1].result, HostCheckResult::Ok, "{refused:?}");
    }
}
