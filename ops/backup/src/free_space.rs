//! No backup may fill a disk that the node or the store needs.
//!
//! A directory of backups may share such a disk. When that is full, the node evicts pods and the store refuses writes. A failed
//! backup does less harm, so a backup is refused before the disk gets that full.

use std::io::{self, ErrorKind};
use std::sync::OnceLock;

use rustix::fs::StatFs;

/// Backups of volumes and pushed images leave a twentieth of any file system free, and at most this. The store and the backups of
/// its objects may be on the same disk, and the removal of old backups needs room too.
const RESERVE_BYTES_MAX: u64 = 2 << 30;

/// A process has at most one node, and every writer of backups must respect it.
static OF_NODE: OnceLock<NodeReserve> = OnceLock::new();

/// Given the capacity of a disk, the threshold for eviction and the free space that volumes leave, if the node uses that disk.
pub type NodeReserve = Box<dyn Fn(u64) -> Option<(u64, u64)> + Send + Sync>;

/// What is about to be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupContent {
    /// A snapshot of the objects, or their changes. They are small, and may use half of the margin that data leaves.
    Objects,
    /// The data of volumes and pushed images, or what is cached of it.
    Data,
}

/// Makes all later backups of this process leave room for its node.
pub fn share_disks_with_node(reserve: NodeReserve) {
    OF_NODE.get_or_init(|| reserve);
}

/// Fails if a file system cannot spare this many bytes.
pub fn check_room(disk: &StatFs, bytes: u64, writing: BackupContent) -> io::Result<()> {
    if shortage(disk, bytes, writing) == 0 {
        return Ok(());
    }

    let text = format!(
        "the destination is full: backups leave {} MiB of its disk free",
        reserve_on(disk, writing).div_ceil(1 << 20)
    );

    Err(io::Error::new(ErrorKind::StorageFull, text))
}

/// How much more free space a file system needs to spare this many bytes.
pub(crate) fn shortage(disk: &StatFs, bytes: u64, writing: BackupContent) -> u64 {
    // Some file systems report no size.
    if capacity(disk) == 0 {
        return 0;
    }

    reserve_on(disk, writing)
        .saturating_add(bytes)
        .saturating_sub(free(disk))
}

/// How many bytes a file system can spare.
pub(crate) fn spare(disk: &StatFs, writing: BackupContent) -> u64 {
    if capacity(disk) == 0 {
        return u64::MAX;
    }

    free(disk).saturating_sub(reserve_on(disk, writing))
}

pub(crate) fn capacity(disk: &StatFs) -> u64 {
    disk.f_blocks.saturating_mul(block_bytes(disk))
}

fn free(disk: &StatFs) -> u64 {
    disk.f_bavail.saturating_mul(block_bytes(disk))
}

fn block_bytes(disk: &StatFs) -> u64 {
    u64::try_from(disk.f_frsize).unwrap_or(0)
}

fn reserve_on(disk: &StatFs, writing: BackupContent) -> u64 {
    let total = capacity(disk);
    reserve(total, OF_NODE.get().and_then(|of_node| of_node(total)), writing)
}

fn reserve(total: u64, of_node: Option<(u64, u64)>, writing: BackupContent) -> u64 {
    let (threshold, kept) = of_node.unwrap_or_default();
    let of_any_disk = RESERVE_BYTES_MAX.min(total / 20);

    match writing {
        BackupContent::Objects => threshold.midpoint(kept).max(of_any_disk / 2),
        BackupContent::Data => kept.max(of_any_disk),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_leave_a_part_of_each_disk_free_and_stay_above_the_threshold_of_the_node() {
        for (total, of_node, of_objects, of_data) in [
            (100, None, 2, 5),
            (1 << 20, None, 1024, 2048),
            (1000, Some((150, 278)), 214, 278),
            (10_000, Some((0, 128)), 250, 500),
        ] {
            let of_node = of_node.map(|(threshold, kept): (u64, u64)| (threshold << 20, kept << 20));

            let reserves = [BackupContent::Objects, BackupContent::Data]
                .map(|writing| reserve(total << 20, of_node, writing) >> 20);

            assert_eq!(reserves, [of_objects, of_data], "{total}");
        }
    }
}
