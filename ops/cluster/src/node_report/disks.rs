//! Reduces the measurements of a node's disks to states that change rarely.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

use crate::disk_space::{FreeSpaceTrend, lacks_bytes, lacks_inodes};

/// A network file system without its server never responds.
const MEASURE_MAX: Duration = Duration::from_secs(10);

/// What a node uses a disk for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskPurpose {
    /// The files of pods.
    Pods,
    /// The images of containers.
    Images,
    /// The built-in volumes.
    Volumes,
}

/// What is wrong with a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskState {
    /// It is short of space.
    Full,
    /// It is short of inodes.
    WithoutInodes,
    /// It will be full within a day.
    FillingUp,
    /// The disk cannot be measured, or a later version has reported its state.
    #[serde(other)]
    Unknown,
}

#[derive(Default)]
pub(super) struct DiskMonitor(BTreeMap<DiskPurpose, WatchedDisk>);

#[derive(Default)]
struct WatchedDisk {
    trend: FreeSpaceTrend,
    state: Option<DiskState>,
    hanging: Option<oneshot::Receiver<DiskMeasurement>>,
}

/// The device and its levels.
type DiskMeasurement = io::Result<(u64, DiskLevels)>;

/// What is free, and the capacity.
#[derive(Clone, Copy)]
struct DiskLevels {
    bytes: (u64, u64),
    inodes: (u64, u64),
}

impl DiskMonitor {
    /// Measures the disk of a directory. `None` if it needs no attention.
    pub(super) async fn sample(&mut self, disk: DiskPurpose, path: PathBuf) -> Option<DiskState> {
        let watched = self.0.entry(disk).or_default();

        let (device, levels) = match watched.run(MEASURE_MAX, move || measure(&path)).await {
            // The directory of the volumes is created with the first one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(_) => return Some(DiskState::Unknown),
            Ok(measured) => measured,
        };

        let WatchedDisk { trend, state, .. } = watched;

        let is_filling = trend
            .extend(device, [levels.bytes.0, levels.inodes.0], Instant::now())
            .is_some();

        *state = shortage(levels, *state).or(is_filling.then_some(DiskState::FillingUp));
        *state
    }
}

impl WatchedDisk {
    /// Runs a measurement, unless an earlier one still hangs. It gets a thread of its own, because the process would wait for
    /// a blocking task when it stops.
    async fn run(
        &mut self,
        limit: Duration,
        measure: impl FnOnce() -> DiskMeasurement + Send + 'static,
    ) -> DiskMeasurement {
        let (mut result, limit) = if let Some(hanging) = self.hanging.take() {
            (hanging, Duration::ZERO)
        } else {
            let (sender, result) = oneshot::channel();

            std::thread::Builder::new()
                .name("disk".to_owned())
                .spawn(move || drop(sender.send(measure())))?;

            (result, limit)
        };

        if let Ok(ended) = tokio::time::timeout(limit, &mut result).await {
            return ended.map_err(io::Error::other)?;
        }

        self.hanging = Some(result);
        Err(io::ErrorKind::TimedOut.into())
    }
}

fn measure(path: &Path) -> DiskMeasurement {
    let stat = nix::sys::statvfs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());

    let levels = DiskLevels {
        bytes: (bytes(stat.blocks_available()), bytes(stat.blocks())),
        inodes: (stat.files_free(), stat.files()),
    };

    Ok((path.metadata()?.dev(), levels))
}

/// A shortage ends a little above the limit at which it begins, so that a disk near the limit does not cause writes.
fn shortage(DiskLevels { bytes, inodes }: DiskLevels, before: Option<DiskState>) -> Option<DiskState> {
    let counted = |free: u64, state| {
        if before == Some(state) {
            free - free / 10
        } else {
            free
        }
    };

    match () {
        () if lacks_bytes(counted(bytes.0, DiskState::Full), bytes.1) => Some(DiskState::Full),
        () if lacks_inodes(counted(inodes.0, DiskState::WithoutInodes), inodes.1) => {
            Some(DiskState::WithoutInodes)
        }
        () => None,
    }
}

#[test]
fn a_disk_near_the_limit_keeps_its_state() {
    use DiskState::{Full, WithoutInodes};
    let mut state = None;

    for (bytes, inodes, expected) in [
        (101, 500, None),
        (99, 500, Some(Full)),
        (105, 500, Some(Full)),
        (120, 500, None),
        (120, 49, Some(WithoutInodes)),
        (120, 52, Some(WithoutInodes)),
        (120, 60, None),
    ] {
        state = shortage(
            DiskLevels {
                bytes: (bytes, 1000),
                inodes: (inodes, 1000),
            },
            state,
        );

        assert_eq!(state, expected, "{bytes} {inodes}");
    }
}

#[cfg(test)]
#[tokio::test]
async fn a_measurement_that_hangs_fails_and_is_not_started_twice() {
    let of_device = |device: u64| -> DiskMeasurement {
        Ok((
            device,
            DiskLevels {
                bytes: (1, 1),
                inodes: (1, 1),
            },
        ))
    };

    let (release, released) = std::sync::mpsc::channel::<()>();
    let hangs = move || released.recv().map_err(io::Error::other).and(of_device(1));
    let mut watched = WatchedDisk::default();
    let long = Duration::from_secs(600);
    assert!(watched.run(Duration::ZERO, hangs).await.is_err());
    assert!(watched.run(long, move || of_device(2)).await.is_err());
    release.send(()).expect("the thread waits");
    let mut devices = Vec::new();

    while devices.len() < 2 {
        devices.extend(
            watched
                .run(long, move || of_device(2))
                .await
                .ok()
                .map(|(device, _)| device),
        );
    }

    assert_eq!(devices, [1, 2]);
}
