//! The multi-mount protection of ext4, with which the kernel refuses a writable mount while another host has one.
//!
//! The controllers keep a disk on one node only if they recognize it, and only until they give a silent node up. This protection is
//! on the disk itself, so it also holds for a disk that a pod names inline, or that has several names.

use std::path::Path;

use tokio::io::AsyncReadExt as _;

/// The arguments of mkfs.ext4 that enable it.
pub(super) const FORMAT_FLAGS: [&str; 2] = ["-O", "mmp"];

/// The offsets of `s_magic`, `s_state` and `s_feature_incompat` in the device.
const MAGIC_AT: usize = 1024 + 0x38;
const STATE_AT: usize = 1024 + 0x3a;
const FEATURES_AT: usize = 1024 + 0x60;
const MAGIC: u16 = 0xef53;
/// The state without errors and orphans.
const STATE_CLEAN: u16 = 1;
const FEATURE_NEEDS_RECOVERY: u16 = 0x4;
const FEATURE_MMP: u16 = 0x100;

/// What the superblock of a device says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MountProtection {
    /// The device has another file system, lacks the feature, or cannot be read.
    Absent,
    /// The last host has unmounted it. fsck would wait 11 seconds for other hosts, and then find nothing to do.
    Released,
    /// A host has mounted it, or has crashed, or has found errors.
    NotReleased,
}

impl MountProtection {
    pub(super) async fn of(device: &Path) -> Self {
        let mut start = [0; 2048];

        let reading = async { tokio::fs::File::open(device).await?.read_exact(&mut start).await };

        if reading.await.is_err() {
            return Self::Absent;
        }

        let field = |at: usize| u16::from_le_bytes([start[at], start[at + 1]]);
        let features = field(FEATURES_AT);

        if field(MAGIC_AT) != MAGIC || features & FEATURE_MMP == 0 {
            Self::Absent
        } else if field(STATE_AT) == STATE_CLEAN && features & FEATURE_NEEDS_RECOVERY == 0 {
            Self::Released
        } else {
            Self::NotReleased
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt as _;

    use super::*;

    #[tokio::test]
    async fn only_a_protected_file_system_that_was_unmounted_cleanly_is_released() {
        for (magic, state, features, expected) in [
            (MAGIC, 1, 0x3c2, MountProtection::Released),
            (MAGIC, 1, 0x3c6, MountProtection::NotReleased),
            (MAGIC, 3, 0x3c2, MountProtection::NotReleased),
            (MAGIC, 1, 0x2c2, MountProtection::Absent),
            (0, 1, 0x3c2, MountProtection::Absent),
        ] {
            let device = tempfile::NamedTempFile::new().expect("a file");
            device.as_file().set_len(4096).expect("grows");

            for (at, value) in [(MAGIC_AT, magic), (STATE_AT, state), (FEATURES_AT, features)] {
                let written = device.as_file().write_all_at(&u16::to_le_bytes(value), at as u64);
                written.expect("writes");
            }

            assert_eq!(MountProtection::of(device.path()).await, expected);
        }
    }
}
