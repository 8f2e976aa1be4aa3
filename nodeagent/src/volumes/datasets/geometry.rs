//! Chooses the file system of a volume file, and computes how large the file must be. All functions are pure.
//!
//! The terms for metadata were measured with the options in this file. They err on the side of more room.
//!
//! Large volumes get xfs because its reflinks keep the pause of a backup short. Small ones get ext4, because the log of xfs takes
//! 64 MiB.

use crate::volumes::error::DatasetError;

pub(super) const MIB: u64 = 1 << 20;
/// Below this size, the log of xfs (64 MiB) costs too much.
const XFS_FROM: u64 = 1024 * MIB;
/// mkfs.xfs refuses volume files below 300 MiB.
const XFS_MIN: u64 = 200 * MIB;
/// Below this size, mkfs.ext4 creates no journal.
const EXT4_FILE_MIN: u64 = 9 * MIB;
const BLOCK_BYTES: u64 = 4096;
/// No disk is larger. It keeps the sums below from overflowing.
const BYTES_MAX: u64 = 1 << 60;

/// The file system of a volume file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VolumeFileFormat {
    Ext4,
    Xfs,
}

/// What the programs, the kernel and the disk of a node permit.
#[derive(Clone, Copy, Debug)]
pub(super) struct VolumeFileSupport {
    /// Why the node cannot have volume files.
    pub(super) obstacle: Option<&'static str>,
    pub(super) has_xfs: bool,
}

/// The file system of a new dataset, or `None` for a directory. `wanted` is the parameter of its class.
pub(super) fn choose(
    wanted: Option<&str>,
    bytes: u64,
    support: VolumeFileSupport,
) -> Result<Option<VolumeFileFormat>, DatasetError> {
    match (wanted, support.obstacle) {
        (Some("directory"), _) | (None, Some(_)) => Ok(None),
        (None, None) if support.has_xfs && bytes >= XFS_FROM => Ok(Some(VolumeFileFormat::Xfs)),
        (Some("xfs"), None) if bytes >= XFS_MIN => Ok(Some(VolumeFileFormat::Xfs)),
        (None | Some("ext4" | "xfs"), None) => Ok(Some(VolumeFileFormat::Ext4)),
        (Some("ext4" | "xfs"), Some(obstacle)) => Err(DatasetError::NoVolumeFiles { obstacle }),
        (Some(name), _) => Err(DatasetError::UnknownFileSystem {
            name: name.to_owned(),
        }),
    }
}

impl VolumeFileFormat {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }

    /// The length of a volume file in which files can take `bytes`.
    pub(super) fn file_bytes(self, bytes: u64) -> u64 {
        let bytes = bytes.min(BYTES_MAX);

        let length = match self {
            Self::Ext4 => {
                // The kernel keeps 2 % for itself, and mkfs drops a last group of blocks that is smaller than its inodes.
                let kept = (bytes / 48).min(16 * MIB);
                let dropped = (bytes / 24).clamp(MIB, 9 * MIB);
                let blocks = bytes + journal_bytes(bytes) + kept;
                (blocks + blocks / 14 + dropped).max(EXT4_FILE_MIN)
            }
            // About 2 % remain for the files that a backup holds while they change.
            Self::Xfs => bytes + bytes / 32 + 104 * MIB,
        };

        length.next_multiple_of(MIB)
    }

    /// The additional size of a volume file that gets the files of another one.
    ///
    /// The files of a full volume do not fit into an equal volume file, because they arrive in another order. And an ext4 that
    /// was enlarged from a small one has files where a new one has its journal, the reserve of the kernel and its inodes.
    pub(super) fn headroom(self, bytes: u64) -> u64 {
        let inodes = match self {
            Self::Ext4 => bytes / 14,
            // Its room for backups takes the rest.
            Self::Xfs => bytes / 100,
        };

        ((bytes / 32).min(128 * MIB) + (bytes / 48).min(16 * MIB) + inodes).max(MIB)
    }

    /// The program that formats a volume file, and its arguments. A discard would give the blocks back to the host. A new
    /// volume file reads as zeros, so nothing has to be cleared.
    pub(super) fn mkfs(self, bytes: u64) -> (&'static str, String) {
        match self {
            Self::Ext4 => {
                let lazy = "nodiscard,lazy_itable_init=1,lazy_journal_init=1";
                let journal = journal_bytes(bytes) / MIB;
                let (group, inodes) = groups(self.file_bytes(bytes) / BLOCK_BYTES);

                // With meta_bg, the number of groups can grow without a limit.
                let layout =
                    format!("-b {BLOCK_BYTES} -I 256 -g {group} -N {inodes} -O meta_bg,^resize_inode");

                (
                    "mkfs.ext4",
                    format!("-q -F -m 0 -T default {layout} -J size={journal} -E {lazy}"),
                )
            }
            Self::Xfs => ("mkfs.xfs", "-q -K -s size=4096 -m reflink=1,rmapbt=0".to_owned()),
        }
    }

    /// ext4 would clear its tables of inodes in the background, which a loop device does by punching holes.
    pub(super) fn mount_options(self) -> &'static str {
        match self {
            Self::Ext4 => "nodev,noinit_itable,errors=remount-ro",
            Self::Xfs => "nodev",
        }
    }
}

/// The sum of sizes of the volumes whose volume files fit into `bytes`, unless the volumes are small. A volume of 1 GiB takes 13
/// % more.
pub(super) fn sizes_within(bytes: u64) -> u64 {
    bytes / 114 * 100
}

/// The blocks in a group of an ext4 with this many blocks, and the number of its inodes: one for each block.
///
/// ext4 gets further inodes only with further groups, and as many in each as in the first. The usual groups have 128 MiB, so a small
/// volume would get none from an enlargement.
fn groups(blocks: u64) -> (u64, u64) {
    let group = (1 << (blocks / 8).ilog2()).clamp(1024, 8 * BLOCK_BYTES);
    let has_last = blocks % group >= group / 16 + 64;

    // Inodes have numbers of 32 bits.
    (
        group,
        ((blocks / group + u64::from(has_last)) * group).min(u64::from(u32::MAX) - group),
    )
}

fn journal_bytes(bytes: u64) -> u64 {
    (bytes / 32 / MIB).clamp(4, 128) * MIB
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_the_size_and_the_node_decide_about_the_file_system() {
        let all = VolumeFileSupport {
            obstacle: None,
            has_xfs: true,
        };

        let no_xfs = VolumeFileSupport {
            has_xfs: false,
            ..all
        };

        let none = VolumeFileSupport {
            obstacle: Some("no loops"),
            ..all
        };

        for (wanted, mib, support, expected) in [
            (None, 1023, all, "ext4"),
            (None, 1024, all, "xfs"),
            (None, 1024, no_xfs, "ext4"),
            (None, 1024, none, "directory"),
            (Some("ext4"), 4096, all, "ext4"),
            (Some("xfs"), 200, all, "xfs"),
            (Some("xfs"), 199, all, "ext4"),
            (Some("directory"), 1, all, "directory"),
            (Some("ext4"), 1, none, "error"),
            (Some("btrfs"), 1, all, "error"),
        ] {
            let chosen = choose(wanted, mib * MIB, support);

            let name = chosen.map_or("error", |format| {
                format.map_or("directory", VolumeFileFormat::name)
            });

            assert_eq!(name, expected, "{wanted:?} {mib}");
        }
    }

    #[test]
    fn ext4_has_an_inode_for_each_block_of_the_volume() {
        for bytes in (0..20).map(|power| (3 * MIB) << power) {
            assert!(
                groups(VolumeFileFormat::Ext4.file_bytes(bytes) / BLOCK_BYTES).1 > bytes / BLOCK_BYTES,
                "{bytes}"
            );
        }
    }

    #[test]
    fn images_are_large_enough_for_mkfs_and_no_size_overflows() {
        assert_eq!(VolumeFileFormat::Ext4.file_bytes(0), 9 * MIB);
        assert!(VolumeFileFormat::Xfs.file_bytes(XFS_MIN) >= 300 * MIB);

        for format in [VolumeFileFormat::Ext4, VolumeFileFormat::Xfs] {
            assert!(format.file_bytes(u64::MAX) > BYTES_MAX);
            assert!(format.file_bytes(sizes_within(10 << 30)) <= 10 << 30);
        }
    }
}
