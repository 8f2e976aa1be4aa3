//! Reduces the measurements of a node's disks to states that change rarely.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::disk_space::{Trend, lacks_bytes, lacks_inodes};

/// What a node uses a disk for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Disk {
    Pods,
    Images,
    Volumes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum DiskState {
    Full,
    WithoutInodes,
    FillingUp,
    /// The disk cannot be measured, or a later version has reported its state.
    #[serde(other)]
    Unknown,
}

#[derive(Default)]
pub(super) struct Disks(BTreeMap<Disk, (Trend, Option<DiskState>)>);

/// What is free, and the capacity.
#[derive(Clone, Copy)]
struct Levels {
    bytes: (u64, u64),
    inodes: (u64, u64),
}

impl Disks {
    /// Measures the disk of a directory. `None` if it needs no attention. It blocks.
    pub(super) fn sample(&mut self, disk: Disk, path: &Path) -> Option<DiskState> {
        let (device, levels) = match measure(path) {
            // The directory of the volumes is created with the first one.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(_) => return Some(DiskState::Unknown),
            Ok(measured) => measured,
        };
        let (trend, state) = self.0.entry(disk).or_default();
        let is_filling = trend.extend(device, [levels.bytes.0, levels.inodes.0], Instant::now()).is_some();
        *state = shortage(levels, *state).or(is_filling.then_some(DiskState::FillingUp));
        *state
    }
}

fn measure(path: &Path) -> io::Result<(u64, Levels)> {
    let stat = nix::sys::statvfs::statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.fragment_size());
    let levels = Levels {
        bytes: (bytes(stat.blocks_available()), bytes(stat.blocks())),
        inodes: (stat.files_free(), stat.files()),
    };
    Ok((path.metadata()?.dev(), levels))
}

/// A shortage ends a little above the limit at which it begins, so that a disk near the limit does not cause writes.
fn shortage(Levels { bytes, inodes }: Levels, before: Option<DiskState>) -> Option<DiskState> {
    let counted = |free: u64, state| if before == Some(state) { free - free / 10 } else { free };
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
        state = shortage(Levels { bytes: (bytes, 1000), inodes: (inodes, 1000) }, state);
        assert_eq!(state, expected, "{bytes} {inodes}");
    }
}
