//! Decides how large a volume must be to take a backup. The claim that gets the data may be smaller than the one that had it.

use serde::{Deserialize, Serialize};
use volume_data::volume_commands::{ResticSnapshot, SIZE_TAG};

use super::tags::tag;

/// What an empty file system takes of a small volume, at most.
const FILE_SYSTEM_BYTES: u64 = 32 << 20;

/// What a backup says about the room that it needs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupSize {
    /// The length of all files, with their holes.
    pub data_bytes: u64,
    /// The capacity of the volume that had them. Earlier versions do not record it.
    pub volume_bytes: Option<u64>,
}

impl BackupSize {
    /// Reads the summary and the tags of a snapshot.
    pub fn of(snapshot: &ResticSnapshot) -> Self {
        Self {
            data_bytes: snapshot.bytes,
            volume_bytes: tag(snapshot, SIZE_TAG).and_then(|bytes| bytes.parse().ok()),
        }
    }

    /// The size of the volume for a claim: its own, unless the data would fill more than four fifths of it. A larger size leaves
    /// room for the metadata of small files, and never exceeds that of the volume which had the data.
    pub fn needed(self, claim_bytes: u64) -> u64 {
        if self.data_bytes <= claim_bytes / 5 * 4 {
            return claim_bytes;
        }

        let roomy = self
            .data_bytes
            .saturating_mul(2)
            .saturating_add(FILE_SYSTEM_BYTES);
        let roomy = roomy.div_ceil(1 << 20).saturating_mul(1 << 20);

        match self.volume_bytes {
            Some(volume_bytes) => roomy.min(volume_bytes).max(claim_bytes),
            // The claim may have the size of that volume, which was nearly full.
            None if self.data_bytes <= claim_bytes => claim_bytes,
            None => roomy,
        }
    }
}

#[cfg(test)]
mod tests {
    use volume_data::volume_commands::BackupSource;

    use super::*;

    /// The claim was enlarged from 200 to 400 MiB, and its objects were then restored to the time before.
    #[test]
    fn the_backup_of_a_volume_that_is_larger_than_its_claim_gets_the_room_of_the_volume() {
        let place = serde_json::json!({"volume": "pvc-a"});
        let source = serde_json::json!({"place": place, "key": "", "tags": [format!("size={}", 200 << 20)]});
        let mut source: BackupSource = serde_json::from_value(source).unwrap();
        source.raise_size(0);
        source.raise_size(400 << 20);

        let snapshot = ResticSnapshot {
            id: api_objects::ids::SnapshotId::new("s"),
            time: jiff::Timestamp::UNIX_EPOCH,
            bytes: 340 << 20,
            tags: source.tags,
        };

        assert_eq!(BackupSize::of(&snapshot).needed(200 << 20), 400 << 20);
    }

    #[test]
    fn a_claim_grows_only_if_the_data_needs_it() {
        for (case, data, volume, claim, needed) in [
            ("little data of a large volume", 10, Some(1000), 100, 100),
            ("more data than the claim", 200, Some(1000), 100, 432),
            ("a full volume", 190, Some(200), 100, 200),
            ("a full volume of the same size", 95, Some(100), 100, 100),
            ("sparse files", 9000, Some(100), 100, 100),
            ("an earlier version, nearly full", 95, None, 100, 100),
            ("an earlier version, too much data", 200, None, 100, 432),
        ] {
            let size = BackupSize {
                data_bytes: data << 20,
                volume_bytes: volume.map(|mebibytes: u64| mebibytes << 20),
            };

            assert_eq!(size.needed(claim << 20) >> 20, needed, "{case}");
        }
    }
}
