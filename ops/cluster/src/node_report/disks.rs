//! Reduces the measurements of a node's disks to problems that change rarely.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use node_problems::NodeProblem;
use tokio::sync::oneshot;

use crate::disk_space::{FreeSpaceTrend, lacks_bytes, lacks_inodes};

/// A network file system without its server never responds.
const MEASURE_MAX: Duration = Duration::from_secs(10);

/// The disks, by what the node uses them for.
#[derive(Default)]
pub(super) struct DiskMonitor(BTreeMap<&'static str, WatchedDisk>);

#[derive(Default)]
struct WatchedDisk {
    trend: FreeSpaceTrend,
    state: Option<NodeProblem>,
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
    pub(super) async fn sample(&mut self, purpose: &'static str, path: PathBuf) -> Option<NodeProblem> {
        let watched = self.0.entry(purpose).or_default();

        let (device, levels) = match watched.run(MEASURE_MAX, move || measure(&path)).await {
            // The directory of the volumes is created with the first one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(_) => return Some(NodeProblem::DiskUnmeasured),
            Ok(measured) => measured,
        };

        let WatchedDisk { trend, state, .. } = watched;

        let is_filling = trend
            .extend(device, [levels.bytes.0, levels.inodes.0], Instant::now())
            .is_some();

        *state = shortage(levels, *state).or(is_filling.then_some(NodeProblem::DiskFillingUp));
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

/// Adds the purpose of a disk to the detail of its problem.
pub(super) fn add(problems: &mut BTreeMap<NodeProblem, String>, problem: NodeProblem, purpose: &str) {
    problems
        .entry(problem)
        .and_modify(|detail| *detail = format!("{detail}, {purpose}"))
        .or_insert_with(|| purpose.to_owned());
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
fn shortage(DiskLevels { bytes, inodes }: DiskLevels, before: Option<NodeProblem>) -> Option<NodeProblem> {
    let counted = |free: u64, state| {
        if before == Some(state) {
            free - free / 10
        } else {
            free
        }
    };

    match () {
        () if lacks_bytes(counted(bytes.0, NodeProblem::DiskFull), bytes.1) => Some(NodeProblem::DiskFull),
        () if lacks_inodes(counted(inodes.0, NodeProblem::DiskWithoutInodes), inodes.1) => {
            Some(NodeProblem::DiskWithoutInodes)
        }
        () => None,
    }
}

#[test]
fn a_disk_near_the_limit_keeps_its_state() {
    use NodeProblem::{DiskFull, DiskWithoutInodes};
    let mut state = None;

    for (bytes, inodes, expected) in [
        (101, 500, None),
        (99, 500, Some(DiskFull)),
        (105, 500, Some(DiskFull)),
        (120, 500, None),
        (120, 49, Some(DiskWithoutInodes)),
        (120, 52, Some(DiskWithoutInodes)),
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
